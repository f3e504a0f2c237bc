//! VM processes that need no reset of the machine: quiet ones, and killed ones whose storage fences them.
//!
//! The kernel cannot cancel a request to Ceph, so a killed process stays for as long as Ceph is out of
//! reach. The VM's next owner blocklists this node's clients before it opens the disks. On a
//! replicated pool, it disconnects from this node.

use super::{Entry, Exempt, Files, Live, StartingProcess, Supervisor};
use crate::storage::LateWrites;

/// False in any doubt. The launch file lists a disk before the process writes the guest's data to it.
fn is_fenced_by_storage(files: &Files) -> bool {
    files.read_launch().is_ok_and(|launch| {
        let images = launch.images().map(|(_, file)| file);
        let mut written = images.filter(|file| !file.readonly).peekable();
        // A passed-through device does DMA until the process has closed it.
        launch.passthrough.wanted.is_empty()
            && written.peek().is_some()
            && written
                .all(|file| LateWrites::of_device(&file.image, &file.path) == LateWrites::Fenced)
    })
}

impl Supervisor {
    /// As [`Supervisor::ha_count`], without the processes whose writes cannot reach a disk once another
    /// node has it.
    pub fn ha_count_for_watchdog(&self) -> usize {
        // While the margin lasts, a resume may be on its way.
        let may_resume = self.has_start_margin(None);
        let is_quiet = |live: &Live| !may_resume && Exempt::Quiet.covers(live.isolation_mark());
        let vms = self.vms();
        let counted = vms.iter().filter(|(name, entry)| match entry {
            Entry::Live(live) => {
                let is_killed = live.last().killed_at.is_some();
                live.is_ha() && !(is_quiet(live) || is_killed && is_fenced_by_storage(&live.files))
            }
            Entry::Starting { process: StartingProcess::Cancelled, .. } => false,
            Entry::Starting { ha: true, killed_at: Some(_), .. } => {
                !is_fenced_by_storage(&self.files(name))
            }
            Entry::Starting { ha, .. } => *ha,
        });
        counted.count()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use vm_process::{DiskFile, Folder, ProcessLaunch};

    use super::*;
    use crate::supervisor::test_strangers::Stranger;
    use crate::supervisor::{SupervisorConfig, start_tests};

    #[tokio::test]
    async fn only_a_killed_process_with_all_disks_fenced_is_left_out() {
        let directory = tempfile::tempdir().unwrap();
        let (supervisor, _exits) =
            Supervisor::new(SupervisorConfig::new(directory.path())).unwrap();
        let stranger = Stranger::leave(directory.path(), "web", true);
        supervisor.adopt_all().unwrap();
        let (name, files) = (&stranger.state.name, &stranger.files);
        let count_with = |disks: &[&str], variables: Option<&str>| {
            let file = |path: &str| DiskFile {
                path: path.into(),
                readonly: false,
                image: "p/a".to_owned(),
            };
            let mut launch = start_tests::launch(name, true);
            launch.disks = disks.iter().copied().map(file).collect();
            launch.variables = variables.map(file);
            let folder = Folder::clone(files);
            files.write_launch(&ProcessLaunch { launch, folder, uid: None, cgroup: None }).unwrap();
            supervisor.ha_count_for_watchdog()
        };
        assert_eq!(count_with(&["/dev/rbd0"], None), 1, "it still runs");
        // Without the signal, so that it stays like a process that hangs.
        supervisor.live(name).unwrap().last().killed_at = Some(Instant::now());
        assert_eq!(count_with(&["/dev/rbd0"], Some("/dev/rbd1")), 0);
        assert_eq!(count_with(&["/dev/rbd0", "/srv/nfs/a"], None), 1);
        assert_eq!(count_with(&["/dev/rbd0"], Some("/dev/drbd1000")), 0);
        assert_eq!(count_with(&["/dev/rbd0"], Some("/dev/dm-3")), 1);
        assert_eq!(count_with(&[], None), 1);
    }
}
