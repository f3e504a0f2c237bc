//! The simulator, with stored and random scenarios.

mod format;
mod library;
mod locks;
mod random;
