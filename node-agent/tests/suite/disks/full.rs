//! A guest whose pool runs full is paused, sees no error, and resumes by itself.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use proto::v1::{ListVmsRequest, Vm};

use super::*;

/// A tmpfs whose free space the test sets.
struct FileSystem(tempfile::TempDir);

impl FileSystem {
    fn new() -> Option<Self> {
        let new = Self(tempfile::tempdir().unwrap());
        let mounted = new.mount(MsFlags::empty(), 2 << 30);
        mounted.map_err(|_| crate::skip::this_test("it cannot mount a tmpfs")).ok().map(|()| new)
    }

    fn mount(&self, flags: MsFlags, bytes: u64) -> nix::Result<()> {
        let options = format!("size={bytes}");
        mount(Some("tmpfs"), self.0.path(), Some("tmpfs"), flags, Some(options.as_str()))
    }

    fn leave_free(&self, bytes: u64) {
        let now = nix::sys::statvfs::statvfs(self.0.path()).unwrap();
        let used = (now.blocks() - now.blocks_free()) * now.fragment_size();
        self.mount(MsFlags::MS_REMOUNT, used + bytes).unwrap();
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        let _ = umount2(self.0.path(), MntFlags::MNT_DETACH);
    }
}

/// Runs the VM `web`, which stops writing at its first error, with a disk in `pool`.
async fn writing_to(dir: &Path, pool: &Path, format: &str) -> Rig {
    let rig = first(dir).await;
    rig.pool("small", "local-dir", pool).await;
    rig.image("shared", "writer", "firmware", guest::strict_firmware()).await;
    let document = format!(
        "name = 'web'\nmemory = '64MiB'\nboot.firmware = 'shared/writer'\n\
         [[disks]]\nimage = 'small/web'\niops = 200\nsize = '16MiB'\nformat = '{format}'\n"
    );
    rig.create(&document).await.unwrap();
    start(&rig).await;
    writes_on(&pool.join("web")).await;
    rig
}

/// The VM as it is listed once its last event has this text.
async fn after_event(rig: &Rig, text: &str) -> Vm {
    let listed = async {
        loop {
            // Sooner than the agent would ask.
            rig.agent.node().unwrap().supervisor.status(&name("web")).await.unwrap();
            let list = rig.vm_client().list(ListVmsRequest {}).await.unwrap();
            let vm = list.into_inner().vms.remove(0);
            if vm.events.last().is_some_and(|event| event.contains(text)) {
                return vm;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), listed).await.expect(text)
}

async fn resume(rig: &Rig) -> TaskRef {
    rig.vm_client().resume(request("web")).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_on_a_full_pool_is_paused_and_loses_no_write() {
    if !kvm_is_here() {
        return;
    }
    for (word, format) in [("raw", DiskFormat::Raw), ("qcow2", DiskFormat::Qcow2)] {
        let Some(small) = FileSystem::new() else { return };
        let (dir, pool) = (tempfile::tempdir().unwrap(), small.0.path().join("pool"));
        let (rig, disk) = (writing_to(dir.path(), &pool, word).await, pool.join("web"));
        small.leave_free(32 << 10);
        let vm = after_event(&rig, "paused: no space is left").await;
        assert!(vm.paused && vm.pause_reason.contains("pool/web"), "{vm:?}");
        assert_eq!(vm.message, vm.pause_reason);
        let refused = rig.ended(resume(&rig).await).await.error;
        assert!(refused.contains("storage is full"), "{refused}");

        small.leave_free(1 << 30);
        assert!(!after_event(&rig, "no longer waiting").await.paused);
        writes_on(&disk).await;

        small.leave_free(32 << 10);
        after_event(&rig, "paused: no space is left").await;
        stop(&rig).await;
        assert!(guest::last_written(&disk, format) > 128);
        rig.delete("web").await;
        rig.agent.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_is_paused_before_it_fills_the_file_system_of_the_store() {
    if !kvm_is_here() {
        return;
    }
    let Some(root) = FileSystem::new() else { return };
    let (dir, pool) = (root.0.path(), root.0.path().join("pool"));
    // `leave_free` shrinks the file system, and a tiny one has a lower watermark.
    let ballast = std::fs::File::create(dir.join("ballast")).unwrap();
    nix::fcntl::posix_fallocate(&ballast, 0, 768 << 20).unwrap();
    let (rig, disk) = (writing_to(dir, &pool, "raw").await, pool.join("web"));
    // The agent allocates its reserve after a few seconds. That must not overlap with a shrink.
    let reserve = rig.config.data_dir.join("reserve");
    wait_for("the reserve", || reserve.metadata().ok().filter(|it| it.len() > 0)).await;
    root.leave_free(96 << 20);
    assert!(after_event(&rig, "paused: pool `small` is full").await.paused);
    let written = guest::progress(&disk);

    rig.done(rig.vm_client().pause(request("web")).await.unwrap().into_inner()).await;
    root.leave_free(1 << 30);
    let vm = after_event(&rig, "no longer waiting").await;
    assert!(vm.paused && vm.pause_reason.is_empty(), "a user's pause lasts: {vm:?}");
    assert_eq!(guest::progress(&disk), written);
    rig.done(resume(&rig).await).await;
    writes_on(&disk).await;

    root.leave_free(96 << 20);
    after_event(&rig, "paused: pool `small` is full").await;
    let config = rig.config.clone();
    rig.agent.end().await;
    drop(rig);
    root.leave_free(1 << 30);
    let rig = Rig::with(config).await;
    rig.online(1).await;
    writes_on(&disk).await;
    stop(&rig).await;
    assert!(guest::last_written(&disk, DiskFormat::Raw) > u64::from(written));
    rig.agent.end().await;
}
