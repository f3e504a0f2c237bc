//! The feature level: new clusters, joins, the database format, backups and recovery.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster::{Cluster, Consistency, StoreError, Txn};
use proto_internal::Reason;
use proto_internal::v1::EnrolRequest;
use proto_internal::v1::enrolment_client::EnrolmentClient;
use proto_types::{Level, keys};
use tokio::runtime::Runtime;
use tonic::Status;

use crate::backup::{restore, taken};
use crate::common::{Lab, Outcome, TestNode, test_config};
use crate::recover::recover;

fn lab_at(level: Level, nodes: usize) -> Outcome<Lab> {
    Lab::at(level, nodes, |_| ())
}

/// The database format of a member, and whether a migration is under way.
fn format_of(directory: &Path) -> Outcome<(String, bool)> {
    let options = rocksdb::Options::default();
    let log = rocksdb::DB::open_for_read_only(&options, directory.join("log"), false)?;
    let format = String::from_utf8(log.get(b"format")?.ok_or("no format")?)?;
    Ok((format, log.get(b"migration")?.is_some()))
}

async fn raise(cluster: Cluster) -> Result<bool, StoreError> {
    let joins = cluster.joins().await?;
    Ok(cluster.raise_level(Level::MAX, joins, Txn::new()).await?.committed())
}

/// Asks to join as release 0.1.0 does: without `max_level`.
async fn join_as_first_release(cluster: &Cluster, token: &str) -> Outcome<Result<u64, Status>> {
    let token = URL_SAFE_NO_PAD.decode(token.strip_prefix("hf1-").ok_or("not a token")?)?;
    let (token_id, token_secret): (String, String) = postcard::take_from_bytes(&token)?.0;
    let key = rcgen::KeyPair::generate()?;
    let request = EnrolRequest {
        token_id,
        token_secret,
        node_name: "old".to_owned(),
        csr_pem: rcgen::CertificateParams::default().serialize_request(&key)?.pem()?,
        api_address: format!("127.0.0.1:{}", crate::ports::free_port()),
        enrol_address: format!("127.0.0.1:{}", crate::ports::free_port()),
        now_unix_s: SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs(),
        ..EnrolRequest::default()
    };
    let answer = EnrolmentClient::new(cluster.enrolment_service()).enrol(request).await;
    Ok(answer.map(|answer| answer.into_inner().node_id))
}

#[test]
fn a_node_that_is_too_old_is_refused_and_its_token_stays_valid() -> Outcome {
    let lab = Lab::new(1)?;
    assert_eq!(lab.nodes[0].cluster()?.level(), Level::MAX);
    let token = lab.token(0)?;
    let sent = token.clone();
    let refusal = lab.nodes[0].run(|c| async move {
        let before = c.joins().await?;
        let refusal = join_as_first_release(&c, &sent).await?.err().ok_or("it was admitted")?;
        assert_eq!(c.joins().await?, before);
        Outcome::Ok(refusal)
    })??;
    assert_eq!(Reason::of(&refusal), Reason::NodeTooOld);
    assert_eq!(refusal.code(), tonic::Code::FailedPrecondition, "release 0.1.0 prints this one");
    assert!(refusal.message().contains("`old` is too old"), "{refusal}");
    let mut upgraded = TestNode::new(lab.folder(), "old")?;
    upgraded.join(&token)?;
    assert_eq!(upgraded.cluster()?.node_id().0, 2);
    Ok(())
}

#[test]
fn an_old_node_joins_at_level_0_and_defeats_a_concurrent_raise() -> Outcome {
    let lab = lab_at(Level::FIRST_RELEASE, 1)?;
    let token = lab.token(0)?;
    lab.nodes[0].run(|c| async move {
        let joins = c.joins().await?;
        assert_eq!(join_as_first_release(&c, &token).await??, 2);
        assert!(!c.raise_level(Level::MAX, joins, Txn::new()).await?.committed());
        assert_eq!(c.get(keys::LEVEL, Consistency::Linearizable).await?.0, None);
        Outcome::Ok(())
    })?
}

#[test]
fn members_migrate_only_after_the_level_is_raised() -> Outcome {
    let mut lab = lab_at(Level::FIRST_RELEASE, 3)?;
    for node in &lab.nodes {
        assert_eq!(node.cluster()?.level(), Level::FIRST_RELEASE);
        assert_eq!(format_of(&node.folder)?, ("8".to_owned(), false));
    }
    lab.nodes[2].stop();
    lab.leader()?;
    assert!(lab.nodes[0].run(raise)??);
    assert!(matches!(lab.nodes[0].run(raise)?, Err(StoreError::Invalid(_))), "it only rises");
    assert_eq!(format_of(&lab.nodes[2].folder)?.0, "8");
    lab.nodes[2].start()?;
    for place in 0..3 {
        let directory = lab.nodes[place].folder.clone();
        lab.wait("it has the level", |lab| Ok(lab.nodes[place].cluster()?.level() == Level::MAX))?;
        assert_eq!(format_of(&directory)?.0, "9");
        lab.wait("its migration is complete", |_| Ok(!format_of(&directory)?.1))?;
    }
    lab.nodes[2].kill();
    lab.nodes[2].start()?;
    lab.wait("it has the level again", |lab| Ok(lab.nodes[2].cluster()?.level() == Level::MAX))
}

#[test]
fn a_member_stops_at_a_level_that_it_does_not_support() -> Outcome {
    let mut lab = Lab::new(1)?;
    let failure = lab.nodes[0].run(|c| async move {
        let record = format!("{{\"level\":{}}}", Level::MAX.0 + 1);
        assert!(c.txn(Txn::new().put(keys::LEVEL, record)).await.is_err());
        c.failed().await.to_string()
    })?;
    assert_eq!(lab.nodes[0].cluster()?.level(), Level::MAX);
    lab.nodes[0].stop();
    let refusal = lab.nodes[0].start().err().ok_or("it started")?.to_string();
    for text in [failure, refusal] {
        assert!(text.contains("install a newer release"), "{text}");
    }
    Ok(())
}

#[test]
fn restore_and_recovery_keep_the_level() -> Outcome {
    for (level, format) in [(Level::FIRST_RELEASE, "8"), (Level::MAX, "9")] {
        let mut lab = lab_at(level, 1)?;
        let bytes =
            lab.nodes[0].run(|c| async move { taken(&c, Consistency::Linearizable).await })??;
        let config = test_config(&lab.folder().join("restored"))?;
        let runtime = Runtime::new()?;
        let (cluster, _) = runtime.block_on(restore(config.clone(), bytes, ""))?;
        assert_eq!(cluster.level(), level);
        runtime.block_on(cluster.shutdown());
        assert_eq!(format_of(&config.data_dir)?.0, format);

        let survivor = &mut lab.nodes[0];
        survivor.stop();
        recover(survivor)?;
        survivor.start()?;
        assert_eq!(survivor.cluster()?.level(), level);
    }
    Ok(())
}
