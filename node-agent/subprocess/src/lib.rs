//! Runs external programs. [`Child`] starts, awaits, kills and reaps each of them.
//!
//! | To | Use |
//! | --- | --- |
//! | Call an administration tool, blocking, with a time limit and a finished error message | [`Program`] |
//! | Run a command from async code, with a time limit, bounded output and no process left behind | [`run`] |
//! | Stream data to or from a program | [`Child`], [`CancellableReader`] |
//! | Limit a program's rights | [`Confine`] |
//!
//! Secrets go through standard input, which no error or `Debug` output shows.

mod child;
mod confine;
mod pipe;
mod program;
mod run;
mod tail;
#[cfg(test)]
mod tests;

pub use child::{Child, PidFd};
pub use confine::{Confine, NOBODY};
pub use pipe::{CancellableReader, wait_readable};
pub use program::{Error, Finished, Program, Tool, find_in_path, memory_file, modprobe};
pub use run::{Output, run};
pub use tail::{KEPT_BYTES, Tail, is_unprintable, last_bytes};
