//! Keeps `exit(3)` from destroying RocksDB's global objects while other threads use them.
//!
//! `exit` runs C++ static destructors without stopping other threads. RocksDB's destroy its thread
//! pools and a global mutex that every database locks when it closes. A thread that closes a
//! database after that aborts the process with "pthread lock: Invalid argument". Such threads
//! exist by design: the agent waits only a few seconds for a slow disk before it exits.
//!
//! The destructors write nothing, and the databases survive a crash at any point, so the process
//! ends before they run.

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::sync::Once;

unsafe extern "C" {
    /// glibc's `atexit` that passes the exit status to the handler.
    fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
}

/// Makes `exit` end the process, with the same status, before the exit handlers registered so far.
///
/// Call it after opening a database: handlers run in reverse order, and RocksDB registers some of
/// its destructors on first use.
pub(super) fn skip_static_destructors() {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        // SAFETY: the handler has the signature of on_exit(3) and ignores its argument.
        if unsafe { on_exit(exit_now, null_mut()) } != 0 {
            tracing::warn!("no memory for an exit handler: the process may abort when it exits");
        }
    });
}

extern "C" fn exit_now(status: c_int, _: *mut c_void) {
    // SAFETY: an exit handler may call _exit(2). Rust has flushed its standard output by now.
    unsafe { libc::_exit(status) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;
    use std::sync::{Arc, OnceLock};

    use crate::host::ThisHost;
    use crate::storage::{Cf, Db, FolderLock};

    type Outcome = Result<(), Box<dyn std::error::Error>>;

    /// Set in the child process: the directory for its database.
    const DIRECTORY_VARIABLE: &str = "HOLDFAST_TEST_EXIT_DIRECTORY";
    const STATUS: i32 = 3;

    static STILL_OPEN: OnceLock<Db> = OnceLock::new();

    /// Plays the thread that is late: `.fini_array` runs after all static destructors.
    #[used]
    // SAFETY: the section holds pointers to functions without arguments.
    #[unsafe(link_section = ".fini_array")]
    static CLOSE_LATE: extern "C" fn() = close_late;

    extern "C" fn close_late() {
        if let Some(db) = STILL_OPEN.get() {
            drop(std::thread::spawn(|| db.close()).join());
        }
    }

    fn exit_with_an_open_database(directory: &Path) -> Outcome {
        let db = Db::create(directory, FolderLock::take(directory)?, Arc::new(ThisHost))?;
        db.write_log(|batch| batch.put(Cf::Log, b"entry", b"1"))?;
        db.flush()?;
        STILL_OPEN.get_or_init(|| db);
        std::process::exit(STATUS)
    }

    #[test]
    fn a_database_that_closes_during_exit_does_not_abort_the_process() -> Outcome {
        if let Some(directory) = std::env::var_os(DIRECTORY_VARIABLE) {
            return exit_with_an_open_database(directory.as_ref());
        }
        let directory = tempfile::tempdir()?;
        let path = directory.path();
        let thread = std::thread::current();
        let child = Command::new(std::env::current_exe()?)
            .args(["--exact", thread.name().ok_or("the test has no name")?])
            .env(DIRECTORY_VARIABLE, path)
            .output()?;
        let stderr = String::from_utf8_lossy(&child.stderr);
        assert_eq!(child.status.code(), Some(STATUS), "{}: {stderr}", child.status);
        let db = Db::open(path, FolderLock::take(path)?, Arc::new(ThisHost))?;
        assert_eq!(db.log(|log| log.get(Cf::Log, b"entry"))?, Some(b"1".to_vec()));
        Ok(())
    }
}
