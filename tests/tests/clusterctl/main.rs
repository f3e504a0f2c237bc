//! `clusterctl` for real: the built program against built agents on loopback, as people use
//! it. (What goes wrong on the way to an agent is in `cli/tests`, against a scripted one.) Agents and
//! their sockets are root's: without root each test says that it was skipped.

mod apply;
mod bad_input;
mod boot;
mod buses;
mod check;
mod clocks;
mod create;
mod downloads;
mod edit;
mod golden;
mod guards;
mod ha;
mod host_cpu;
mod image_formats;
mod images;
mod ipv6;
mod joining;
mod leader;
mod lifecycle;
mod limits;
mod logs;
mod machines;
mod mappings;
mod moves;
mod networks;
mod past;
mod pc_hardware;
mod pending;
mod policy;
mod previous_release;
mod qcow2;
mod recovery;
mod refresh;
mod resets;
mod rig;
mod running;
mod sick_leader;
mod snapshots;
mod space;
mod tuning;
mod values;
mod vm_import;
mod waits;
mod watch;
