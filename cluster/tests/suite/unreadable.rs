//! Placements that this release cannot read, in recovery and in the removal of a node.

use cluster::{Consistency, MembershipError, Txn};
use proto_types::record::{Phase, Placement, Requested};
use proto_types::{Generation, NodeId};
use serde_json::json;

use crate::backup::placement;
use crate::common::{Lab, Outcome};
use crate::recover::recover;

/// A placement in a phase of a newer release.
fn newer(owner: u64, peer: u64) -> Outcome<String> {
    let mut record = serde_json::to_value(placement())?;
    record["owner"] = json!(owner);
    record["phase"] = json!({ "state": "mirroring", "peer": peer });
    record["colour"] = json!("red");
    Ok(record.to_string())
}

#[test]
fn recovery_keeps_unreadable_records_and_stops_their_vms() -> Outcome {
    let mut lab = Lab::new(1)?;
    let txn = Txn::new()
        .put("status/vms/newer", newer(3, 2)?)
        .put("status/vms/damaged", "not JSON")
        .put("status/disks/pool/a", "not JSON");
    let node = &mut lab.nodes[0];
    node.run(|c| async move { c.txn(txn).await })??;
    node.stop();
    assert_eq!(recover(node)?.restored.vms, 2);
    node.start()?;
    let value = |key: &'static str| -> Outcome<Vec<u8>> {
        let found = node.run(|c| async move { c.get(key, Consistency::Stale).await })??;
        Ok(found.0.ok_or(key)?.value)
    };
    assert_eq!(value("status/vms/damaged")?, b"not JSON");
    assert_eq!(value("status/disks/pool/a")?, b"not JSON");
    let kept: Placement = serde_json::from_slice(&value("status/vms/newer")?)?;
    assert_eq!((kept.owner, kept.phase), (NodeId(1), Phase::Stopped));
    assert_eq!(kept.requested, Requested::Stopped);
    assert!(kept.generation > Generation(100_000) && kept.resume.is_none(), "{kept:?}");
    assert_eq!(serde_json::to_value(&kept)?["colour"], "red");
    Ok(())
}

#[test]
fn an_unreadable_placement_blocks_only_the_removal_of_nodes_that_it_may_name() -> Outcome {
    let lab = Lab::new(3)?;
    let remove_with = |record: String| {
        lab.nodes[0].run(|c| async move {
            c.txn(Txn::new().put("status/vms/web", record)).await?;
            c.remove_node("n3").await
        })
    };
    for record in [newer(3, 1)?, newer(1, 3)?, "not JSON".to_owned()] {
        let refusal = remove_with(record)?.err().ok_or("it was removed")?;
        assert!(matches!(refusal, MembershipError::OwnsVms { .. }), "{refusal}");
        assert!(refusal.to_string().contains("`status/vms/web` is unreadable"), "{refusal}");
    }
    Ok(remove_with(newer(1, 2)?)??)
}
