//! The kernel's same-page merging daemon (Documentation/admin-guide/mm/ksm.rst).
//!
//! The agent stops the daemon only if it has started it. It never unmerges pages: that could exhaust the node's memory.

use std::path::Path;
use std::{fs, io};

pub const SYSFS: &str = "/sys/kernel/mm/ksm";
/// In the run directory while the daemon runs because of an agent.
const MARKER: &str = "ksm-started";

/// Starts or stops the daemon. Writes nothing if nothing changes.
pub fn set(sysfs: &Path, run_dir: &Path, wanted: bool) -> io::Result<()> {
    let (switch, marker) = (sysfs.join("run"), run_dir.join(MARKER));
    if wanted && fs::read_to_string(&switch)?.trim() != "1" {
        fs::write(&switch, "1")?;
        fs::write(&marker, "")?;
    } else if !wanted && marker.exists() {
        fs::write(&switch, "0")?;
        fs::remove_file(&marker)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_daemon_that_the_agent_started_is_stopped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let after = |wanted| {
            set(path, path, wanted).unwrap();
            fs::read_to_string(path.join("run")).unwrap()
        };
        assert!(set(path, path, true).is_err(), "the kernel has no KSM");
        fs::write(path.join("run"), "0\n").unwrap();
        assert_eq!([false, true, true, false].map(after), ["0\n", "1", "1", "0"]);
        fs::write(path.join("run"), "1\n").unwrap();
        assert_eq!([true, false].map(after), ["1\n", "1\n"]);
    }
}
