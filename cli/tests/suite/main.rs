//! The binary against a scripted agent. One program for all of it: the agent takes longest to compile.

mod backup;
mod commands;
mod config;
mod ha;
mod mock;
mod port;
mod reasons;
mod released;
mod storage;
mod terminal;
mod tls;
