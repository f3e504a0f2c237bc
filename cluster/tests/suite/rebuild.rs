//! A member whose database is damaged, or wrong, gets another copy from the others and stays who it
//! is; and who may ask for that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::{Consistency, Member, RebuildError, Txn};
use proto_internal::v1::RaftMessage;
use proto_internal::v1::raft_client::RaftClient;
use tonic::Code;

use crate::common::{Lab, Outcome, TestNode};
use crate::joining::{Papers, dial, papers};
use crate::recover::{answering, recover};

fn rebuild(node: &TestNode, force: bool) -> Outcome<Result<PathBuf, RebuildError>> {
    node.wait_closed();
    let runtime = tokio::runtime::Runtime::new()?;
    Ok(runtime.block_on(cluster::rebuild(&node.config, None, force)))
}

/// Changes a byte in each table file of a stopped member's database, as a fault of its disk would.
fn damage(folder: &Path) -> Outcome {
    let mut damaged = 0;
    for entry in std::fs::read_dir(folder.join("db"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            let mut bytes = std::fs::read(&path)?;
            bytes[10] ^= 1;
            std::fs::write(&path, bytes)?;
            damaged += 1;
        }
    }
    if damaged == 0 { Err("there is no table file".into()) } else { Ok(()) }
}

fn put(lab: &Lab, on: usize, key: &'static str) -> Outcome<bool> {
    lab.nodes[on].run(move |c| async move { c.txn(Txn::new().put(key, "1")).await.is_ok() })
}

fn knows_the_others(lab: &Lab, place: usize) -> Outcome {
    let (note, count) = (lab.nodes[place].folder.join("members"), lab.nodes.len() - 1);
    lab.wait("it has noted where the others are", |_| {
        Ok(std::fs::read_to_string(&note).is_ok_and(|others| others.lines().count() == count))
    })
}

/// Starts a member of three that was rebuilt. It must be as good as before.
fn comes_back(lab: &mut Lab, place: usize, id: u64, keys: &[&str]) -> Outcome {
    lab.nodes[place].start()?;
    assert_eq!(lab.nodes[place].cluster()?.node_id().0, id);
    let leader = lab.leader()?;
    lab.wait("it votes again", |lab| {
        Ok(lab.members(leader)?.iter().any(|member| member.node_id.0 == id && member.voter))
    })?;
    let found = lab.nodes[place]
        .run(|c| async move { c.range("vms/", "", 0, Consistency::Linearizable).await })??;
    let found: Vec<_> = found.kvs.iter().map(|kv| kv.key.as_str()).collect();
    assert_eq!(found, keys);
    let verified = lab.nodes[place].run(|c| async move { c.verify().await })??;
    assert!(verified.members.iter().all(|member| member.outcome == "same"), "{verified:?}");
    // The others count on it: without the third, two are a majority.
    let third = (0..3).find(|other| ![place, leader].contains(other)).ok_or("no third")?;
    lab.nodes[third].kill();
    lab.wait("two write on", |lab| put(lab, place, "after"))
}

#[test]
fn a_damaged_member_is_rebuilt_from_the_others_and_votes_again() -> Outcome {
    let mut lab = Lab::new(3)?;
    // The first one: its log begins when it was the only member.
    let (id, folder) = (lab.nodes[0].cluster()?.node_id().0, lab.nodes[0].folder.clone());
    assert!(put(&lab, 0, "vms/a.toml")?);
    knows_the_others(&lab, 0)?;
    lab.nodes[0].stop();
    let whole = rebuild(&lab.nodes[0], false)?;
    assert!(matches!(whole, Err(RebuildError::Whole(_))), "{whole:?}");
    damage(&folder)?;
    let refused = lab.nodes[0].start().err().ok_or("a damaged database was opened")?.to_string();
    assert!(refused.contains("is damaged") && refused.contains("node-agent rebuild"), "{refused}");
    lab.wait("the others write on", |lab| put(lab, 1, "vms/b.toml"))?;
    // An earlier attempt was interrupted while it moved the old database away.
    lab.nodes[0].wait_closed();
    std::fs::rename(folder.join("log"), folder.join("moved"))?;
    let refused = lab.nodes[0].start().err().ok_or("half a database was opened")?.to_string();
    assert!(refused.contains("node-agent rebuild"), "{refused}");
    let kept = rebuild(&lab.nodes[0], false)??;
    assert!(kept.join("db").exists(), "{}", kept.display());
    let again = rebuild(&lab.nodes[0], false)?;
    assert!(matches!(again, Err(RebuildError::Whole(_))), "it only has to be started: {again:?}");
    comes_back(&mut lab, 0, id, &["vms/a.toml", "vms/b.toml"])
}

#[test]
fn a_follower_is_rebuilt_by_force_and_for_nobody_else() -> Outcome {
    let mut lab = Lab::new(3)?;
    let leader = lab.leader()?;
    let (place, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = lab.nodes[place].cluster()?.node_id().0;
    assert!(put(&lab, place, "vms/a.toml")?);
    knows_the_others(&lab, place)?;
    // `Forward::BeginAnew`, as members say it.
    let asked = vec![12, u8::try_from(id)?];
    let pem = std::fs::read_to_string(lab.nodes[other].folder.join("node.pem"))?;
    let node = Papers { key: pem.clone(), certificate: pem };
    let (client, ca) = papers(&lab, "ann")?;
    let name = format!("{}.holdfast", lab.nodes[leader].cluster()?.cluster_id());
    let address = lab.nodes[leader].config.api_address.clone();
    let refused = tokio::runtime::Runtime::new()?.block_on(async {
        let mut refused = Vec::new();
        for papers in [node, client] {
            let mut member = RaftClient::new(dial(&address, &ca, &name, Some(papers))?);
            let answer = member.forward(RaftMessage { payload: asked.clone(), version: 0 }).await;
            refused.push(answer.err().ok_or("it was done")?);
        }
        Outcome::Ok(refused)
    })?;
    assert!(refused.iter().all(|status| status.code() == Code::PermissionDenied), "{refused:?}");
    assert!(refused[0].message().contains("only for itself"), "{refused:?}");

    lab.nodes[place].stop();
    rebuild(&lab.nodes[place], true)??;
    comes_back(&mut lab, place, id, &["vms/a.toml"])
}

/// Who is being rebuilt by the cluster's status, and how they are.
fn rebuilding(lab: &Lab, on: usize) -> Outcome<Vec<(String, String)>> {
    let status = lab.nodes[on].run(|c| async move { c.status().await })?;
    let members = status.members.into_iter().filter(|member| member.rebuilding);
    Ok(members.map(|of| (of.member.unwrap_or_default().name, of.health)).collect())
}

#[test]
fn one_member_is_rebuilt_after_the_other() -> Outcome {
    let mut lab = Lab::new(3)?;
    let leader = lab.leader()?;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = lab.nodes[second].cluster()?.node_id().0;
    assert!(put(&lab, leader, "vms/a.toml")?);
    knows_the_others(&lab, first)?;
    knows_the_others(&lab, second)?;
    lab.nodes[first].stop();
    rebuild(&lab.nodes[first], true)??;
    assert_eq!(rebuilding(&lab, leader)?, [(lab.nodes[first].name.clone(), "silent".to_owned())]);
    // Its agent is not started yet, or ended at once.
    lab.nodes[second].stop();
    let refused = rebuild(&lab.nodes[second], true)?.err().ok_or("two at a time")?.to_string();
    let name = &lab.nodes[first].name;
    assert!(refused.contains(&format!("node `{name}` is being rebuilt")), "{refused}");
    assert!(!lab.nodes[second].folder.join("before-rebuild").exists(), "it was given up");
    lab.nodes[second].start()?;
    lab.nodes[first].start()?;
    lab.wait("the first one votes again", |lab| {
        Ok(lab.members(second)?.iter().filter(|member| member.voter).count() == 3)
    })?;
    assert!(rebuilding(&lab, second)?.is_empty());
    lab.nodes[second].stop();
    rebuild(&lab.nodes[second], true)??;
    comes_back(&mut lab, second, id, &["vms/a.toml"])
}

/// The places of the members that vote, by one of them.
fn voters(lab: &Lab, on: usize) -> Outcome<BTreeSet<usize>> {
    let members = lab.members(on)?;
    let place = |member: &Member| lab.nodes.iter().position(|node| node.name == member.name);
    Ok(members.iter().filter(|member| member.voter).filter_map(place).collect())
}

#[test]
fn a_member_that_forgot_all_elects_nobody_who_was_away() -> Outcome {
    let mut lab = Lab::with(4, |config| config.voter_patience = Duration::from_secs(4))?;
    let leader = lab.leader()?;
    let old = voters(&lab, leader)?;
    let mut others = old.iter().copied().filter(|place| *place != leader);
    let (Some(place), Some(away)) = (others.next(), others.next()) else {
        return Err("there are no three voters".into());
    };
    lab.nodes[away].kill();
    lab.wait("another one votes instead", |lab| {
        let now = voters(lab, leader)?;
        Ok(now.len() == 3 && !now.contains(&away))
    })?;
    knows_the_others(&lab, place)?;
    lab.nodes[place].stop();
    rebuild(&lab.nodes[place], true)??;
    assert!(put(&lab, leader, "vms/a.toml")?);
    let rest: Vec<usize> = (0..4).filter(|node| ![place, away].contains(node)).collect();
    rest.iter().for_each(|node| lab.nodes[*node].kill());
    // A majority of the voters that the one knows, and the other knows nothing: a leader elected by
    // these two would not have the write.
    lab.nodes[place].start()?;
    lab.nodes[away].start()?;
    assert!(!put(&lab, away, "vms/b.toml")?, "a second history began");
    for node in rest {
        lab.nodes[node].start()?;
    }
    lab.wait("all have the same copy, with the write", |lab| {
        lab.nodes[place].run(|c| async move {
            let Ok((written, _)) = c.get("vms/a.toml", Consistency::Linearizable).await else {
                return false;
            };
            assert!(written.is_some(), "an acknowledged write is lost");
            let verified = c.verify().await;
            verified.is_ok_and(|them| them.members.iter().all(|member| member.outcome == "same"))
        })
    })
}

/// The new copy of the first member begins when it was alone: to recover that would be another
/// cluster of nothing, beside one that lives.
#[test]
fn a_member_that_has_not_caught_up_is_recovered_from_what_it_had() -> Outcome {
    let mut lab = Lab::new(3)?;
    assert!(put(&lab, 0, "vms/a.toml")?);
    knows_the_others(&lab, 0)?;
    lab.nodes[0].stop();
    rebuild(&lab.nodes[0], true)??;
    lab.nodes[1].kill();
    lab.nodes[2].kill();
    lab.nodes[0].start()?;
    lab.nodes[0].stop();
    lab.nodes[1].start()?;
    lab.nodes[2].start()?;
    assert_eq!(answering(&lab.nodes[0])?, [("n2".to_owned(), true), ("n3".to_owned(), true)]);
    lab.nodes[1].kill();
    lab.nodes[2].kill();
    recover(&lab.nodes[0])?;
    lab.nodes[0].start()?;
    let (kept, members) = lab.nodes[0].run(|c| async move {
        let kept = c.get("vms/a.toml", Consistency::Linearizable).await;
        kept.map(|(kept, _)| (kept.map(|kv| kv.value), c.members().len()))
    })??;
    assert_eq!((kept, members), (Some(b"1".to_vec()), 1));
    Ok(())
}

#[test]
fn a_member_that_is_alone_has_no_other_copy() -> Outcome {
    let mut lab = Lab::new(1)?;
    lab.nodes[0].stop();
    lab.nodes[0].wait_closed();
    damage(&lab.nodes[0].folder)?;
    let refused = rebuild(&lab.nodes[0], false)?.err().ok_or("it was done")?;
    assert!(matches!(refused, RebuildError::Alone(_)), "{refused}");
    assert!(refused.to_string().contains("clusterctl cluster restore"), "{refused}");
    Ok(())
}
