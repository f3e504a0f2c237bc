//! The parts of `storage convert` that need no DRBD: its refusals, and a copy of given ranges.

use std::fs;

use proto::Reason;
use proto::v1::volumes_client::VolumesClient;
use proto::v1::{ConvertPoolRequest, DiskMoveRanges, MoveDisksRequest, VmProcessEmpty};

use super::{guest, prepare_move, start, stop, with_web, writes_on};
use crate::common::name;
use crate::vm::{first, kvm_is_here};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_replicated_pool_is_converted() {
    let dir = tempfile::tempdir().unwrap();
    let rig = first(dir.path()).await;
    let mut client = VolumesClient::new(rig.channel.clone());
    for (pool, reason) in [("shared", Reason::UnsupportedByPool), ("nowhere", Reason::PoolNotFound)]
    {
        let status =
            client.convert_pool(ConvertPoolRequest { name: pool.into() }).await.unwrap_err();
        assert_eq!(Reason::of(&status), reason, "{status:?}");
    }
    rig.agent.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_copies_the_given_ranges_and_what_is_written_while_it_awaits_them() {
    if !kvm_is_here() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [shared, other] = ["shared", "other"].map(|pool| dir.path().join(pool).join("web"));
    let rig = with_web(dir.path(), "size = '16MiB'\n").await;
    let mut content = vec![0; 16 << 20];
    content[14 << 20..].fill(7);
    fs::write(&shared, &content).unwrap();
    start(&rig).await;
    writes_on(&shared).await;
    let task = rig.agent.node().unwrap().copies.begin(&name("web")).await;
    let (mut process, request) = prepare_move(dir.path(), &shared, &other).await;
    let (mut mover, request) =
        (process.clone(), MoveDisksRequest { ranges_follow: true, ..request });
    let moving = tokio::spawn(async move { mover.move_disks(request).await });
    while !process.show_disk_move(VmProcessEmpty {}).await.unwrap().into_inner().awaits_ranges {
        assert!(!moving.is_finished(), "the move did not wait for its ranges");
    }
    let bounds = vec![0, u64::from(guest::progress(&shared) + 1) * 512, 14 << 20, 15 << 20];
    writes_on(&shared).await;
    let ranges = DiskMoveRanges { id: "move".into(), bounds, migrated_disk: None };
    process.set_disk_move_ranges(ranges).await.unwrap();
    moving.await.unwrap().unwrap();
    let mut expected = fs::read(&shared).unwrap();
    expected[15 << 20..].fill(0);
    assert!(fs::read(&other).unwrap() == expected);
    drop(task);
    writes_on(&shared).await;
    stop(&rig).await;
    rig.agent.end().await;
}
