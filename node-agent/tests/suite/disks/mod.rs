//! `vm disk move` and `vm disk resize` between directory pools, under a guest that keeps writing.

mod convert;
mod full;
mod guest;

use std::fs::{self, File};
use std::path::Path;

use cluster::{Consistency, Txn};
use proto::record::DiskClaim;
use proto::v1::vm_process_client::VmProcessClient;
use proto::v1::volumes_client::VolumesClient;
use proto::v1::{
    MoveDiskRequest, MoveDisksRequest, MovedImage, ResizeDiskRequest, SnapshotRequest, TaskRef,
    VmProcessStatusRequest,
};
use proto::{DiskFormat, Reason, keys};
use tonic::Status;
use tonic::transport::Channel;
use vm_process::{Folder, handover};

use crate::common::{name, wait_for};
use crate::rig::{Rig, connect};
use crate::vm::{first, kvm_is_here, request};

/// The pools `shared`, `other` and `local`, and the stopped VM `web`. `more` follows the image of its disk.
async fn with_web(dir: &Path, more: &str) -> Rig {
    let rig = first(dir).await;
    rig.pool("other", "shared-dir", &dir.join("other")).await;
    rig.pool("local", "local-dir", &dir.join("local")).await;
    rig.image("shared", "writer", "firmware", guest::firmware()).await;
    let document = format!(
        "name = 'web'\nmemory = '64MiB'\nboot.firmware = 'shared/writer'\n\
         [[disks]]\nimage = 'shared/web'\niops = 200\n{more}"
    );
    rig.create(&document).await.unwrap();
    rig
}

async fn start(rig: &Rig) {
    rig.done(rig.vm_client().start(request("web")).await.unwrap().into_inner()).await;
}

async fn stop(rig: &Rig) {
    rig.done(rig.vm_client().stop(request("web")).await.unwrap().into_inner()).await;
}

/// Waits until the guest has written more to this file.
async fn writes_on(path: &Path) {
    let before = guest::progress(path);
    let what = format!("writes to {}", path.display());
    wait_for(&what, || (guest::progress(path) > before + 10).then_some(())).await;
}

pub(crate) async fn move_to(rig: &Rig, pool: &str, delete_source: bool) -> Result<TaskRef, Status> {
    let (vm, disk, pool) = ("web".into(), "0".into(), pool.into());
    let wanted = MoveDiskRequest { vm, disk, pool, name: String::new(), delete_source };
    Ok(VolumesClient::new(rig.channel.clone()).move_disk(wanted).await?.into_inner())
}

async fn resize(rig: &Rig, size_bytes: u64, relative: bool) -> Result<TaskRef, Status> {
    let wanted = ResizeDiskRequest { vm: "web".into(), disk: "web".into(), size_bytes, relative };
    Ok(VolumesClient::new(rig.channel.clone()).resize_disk(wanted).await?.into_inner())
}

async fn document(rig: &Rig) -> String {
    let node = rig.agent.node().unwrap();
    node.store.document(&name("web"), Consistency::Linearizable).await.unwrap().unwrap().value
}

async fn claimed(rig: &Rig) -> Vec<String> {
    let node = rig.agent.node().unwrap();
    node.store.claims(Consistency::Linearizable).await.unwrap().into_keys().collect()
}

/// A snapshot of a running VM fails unless its process and its launch file have the disks of its document.
async fn snapshot(rig: &Rig) {
    let wanted = SnapshotRequest {
        vm: "web".into(),
        snapshot: "then".into(),
        memory: false,
        ..Default::default()
    };
    rig.done(rig.vm_client().create_snapshot(wanted).await.unwrap().into_inner()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_moves_under_a_writing_guest_and_no_write_is_lost() {
    if !kvm_is_here() {
        return;
    }
    for (word, format) in [("raw", DiskFormat::Raw), ("qcow2", DiskFormat::Qcow2)] {
        let dir = tempfile::tempdir().unwrap();
        let [shared, other, local] =
            ["shared", "other", "local"].map(|it| dir.path().join(it).join("web"));
        let rig = with_web(dir.path(), &format!("size = '16MiB'\nformat = '{word}'\n")).await;
        start(&rig).await;
        writes_on(&shared).await;

        rig.done(move_to(&rig, "other", false).await.unwrap()).await;
        let kept = guest::last_written(&shared, format);
        writes_on(&other).await;
        rig.done(move_to(&rig, "local", true).await.unwrap()).await;
        assert!(!other.exists());
        writes_on(&local).await;
        assert!(document(&rig).await.contains("local/web"));
        assert_eq!(claimed(&rig).await, ["local/web"]);
        snapshot(&rig).await;

        stop(&rig).await;
        assert!(guest::last_written(&local, format) > kept + 20);
        assert_eq!(
            guest::last_written(&shared, format),
            kept,
            "the source was written after the move"
        );
        rig.agent.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_vms_disk_moves_unless_something_is_in_the_way() {
    if !kvm_is_here() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let rig = with_web(dir.path(), "size = '1MiB'\n[ha]\nenabled = true\n").await;
    let [shared, other] = ["shared", "other"].map(|pool| dir.path().join(pool).join("web"));
    let content: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
    fs::write(&shared, &content).unwrap();
    let refused = async |pool: &str| Reason::of(&move_to(&rig, pool, true).await.unwrap_err());
    assert_eq!(refused("nowhere").await, Reason::PoolNotFound);
    assert_eq!(refused("shared").await, Reason::InvalidArgument);
    assert_eq!(refused("local").await, Reason::SharedStorageRequired);
    fs::write(&other, "precious").unwrap();
    assert_eq!(refused("other").await, Reason::ImageExists);
    assert_eq!(fs::read(&other).unwrap(), b"precious");
    fs::remove_file(&other).unwrap();

    rig.done(move_to(&rig, "other", true).await.unwrap()).await;
    assert!(fs::read(&other).unwrap() == content && !shared.exists());
    assert_eq!(claimed(&rig).await, ["other/web"]);

    snapshot(&rig).await;
    let status = move_to(&rig, "shared", false).await.unwrap_err();
    assert!(status.message().contains("has snapshots"), "{status:?}");
    rig.agent.end().await;
}

/// Creates the empty image `to`, and hands it to the VM's process.
async fn prepare_move(
    dir: &Path,
    from: &Path,
    to: &Path,
) -> (VmProcessClient<Channel>, MoveDisksRequest) {
    File::create(to).unwrap().set_len(fs::metadata(from).unwrap().len()).unwrap();
    let open = |write: bool| File::options().read(true).write(write).open(to).unwrap();
    let folder = Folder::new(dir.join("run/vms/web"));
    handover::send(&folder.device_socket(), &[open(true), open(false)]).unwrap();
    let moved = MovedImage {
        from_image: "shared/web".into(),
        from_path: from.display().to_string(),
        to_image: "other/web".into(),
        to_path: to.display().to_string(),
        qcow2: false,
    };
    let process = VmProcessClient::new(connect(folder.control_socket()).await);
    let request = MoveDisksRequest { id: "move".into(), images: vec![moved], ..Default::default() };
    (process, request)
}

/// Takes a move as far as its task does before the commit: the VM is paused, with a complete copy at `to`.
async fn pause_with_copy(dir: &Path, from: &Path, to: &Path) {
    let (mut process, request) = prepare_move(dir, from, to).await;
    process.move_disks(request).await.unwrap();
    let status = process.status(VmProcessStatusRequest {}).await.unwrap().into_inner();
    assert!(status.awaits_disk_move && status.state == "paused", "{status:?}");
}

/// The transaction that commits that move.
async fn commit_of_move(rig: &Rig) -> Txn {
    let (node, vm) = (rig.agent.node().unwrap(), name("web"));
    let placement = node.store.placement(&vm).await.unwrap().unwrap();
    let claim = DiskClaim { vm_id: placement.value.vm_id, vm: vm.clone() };
    Txn::new()
        .if_revision(keys::placement(&vm), placement.revision)
        .put(keys::placement(&vm), serde_json::to_vec(&placement.value).unwrap())
        .put(keys::vm_document(&vm), document(rig).await.replace("shared/web", "other/web"))
        .delete(keys::disk_claim("shared/web"))
        .put(keys::disk_claim("other/web"), serde_json::to_vec(&claim).unwrap())
}

async fn commits(rig: &Rig, txn: Txn) -> bool {
    let node = rig.agent.node().unwrap();
    node.store.cluster().txn(txn).await.unwrap().committed()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_agent_resumes_a_vm_on_the_disk_that_its_document_names() {
    if !kvm_is_here() {
        return;
    }
    for committed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let [shared, other] = ["shared", "other"].map(|pool| dir.path().join(pool).join("web"));
        let rig = with_web(dir.path(), "size = '16MiB'\n").await;
        start(&rig).await;
        writes_on(&shared).await;
        // As the move's task does, so that this agent leaves the VM paused.
        let _task = rig.agent.node().unwrap().copies.begin(&name("web")).await;
        pause_with_copy(dir.path(), &shared, &other).await;
        assert!(fs::read(&shared).unwrap() == fs::read(&other).unwrap());
        let txn = commit_of_move(&rig).await;
        if committed {
            assert!(commits(&rig, txn.clone()).await);
        }
        let config = rig.config.clone();
        rig.agent.end().await;
        drop(rig);

        let rig = Rig::with(config).await;
        rig.online(1).await;
        let (used, unused) = if committed { (&other, &shared) } else { (&shared, &other) };
        writes_on(used).await;
        assert!(!commits(&rig, txn).await, "a late commit took effect");
        assert_eq!(document(&rig).await.contains("other/web"), committed);
        let node = rig.agent.node().unwrap();
        // Free once the move is settled.
        drop(node.copies.begin(&name("web")).await);
        snapshot(&rig).await;
        stop(&rig).await;
        let [used, unused] = [used, unused].map(|path| guest::last_written(path, DiskFormat::Raw));
        assert!(used > unused, "{used} and {unused}");
        rig.agent.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_writes_beyond_the_old_end_of_a_disk_that_has_grown() {
    if !kvm_is_here() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("shared/web");
    let rig = with_web(dir.path(), "size = '8KiB'\n").await;
    // It never ran, so its image is created first.
    rig.done(resize(&rig, 16 << 10, false).await.unwrap()).await;
    start(&rig).await;
    wait_for("the last sector", || (guest::progress(&disk) == 31).then_some(())).await;

    rig.done(resize(&rig, 16 << 10, true).await.unwrap()).await;
    wait_for("the new last sector", || (guest::progress(&disk) == 63).then_some(())).await;
    assert!(document(&rig).await.contains("32KiB"));
    let shrunk = rig.ended(resize(&rig, 4096, false).await.unwrap()).await;
    assert_eq!(shrunk.reason, Reason::InvalidArgument.as_str(), "{shrunk:?}");
    stop(&rig).await;
    assert_eq!(guest::last_written(&disk, DiskFormat::Raw), 63);
    rig.agent.end().await;
}
