//! The engine on a real store. A second `Operations` plays the agent after a restart.

use cluster::{Consistency, Retention, Txn};
use proto::{Reason, keys};
use tokio::task::JoinSet;

use super::record::Record;
use super::takeover::{Nodes, Wait, executor};
use super::*;
use crate::failure::Failure;
use crate::store::json;
use crate::store::test_store::TestStore;
use crate::task::{TaskError, TaskResult};

/// Notes the images that it cleans, and fails for `pool/stuck` and `pool/cut-off`.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<String>>);

#[tonic::async_trait]
impl Cleaner for Recorder {
    async fn clean(&self, _: &Cleanup, resource: &Resource) -> Result<Cleaned, Failure> {
        if resource.images() == ["pool/stuck"] {
            return Err(Failure::new(Reason::StorageUnavailable, "not mounted"));
        }
        if resource.images() == ["pool/cut-off"] {
            return Err(Failure::new(Reason::NoQuorum, "no quorum"));
        }
        lock(&self.0).extend_from_slice(resource.images());
        Ok(Cleaned::Done)
    }
}

struct Fixture {
    test: TestStore,
    recorder: Arc<Recorder>,
}

fn images(names: &[&str]) -> Vec<Resource> {
    names.iter().map(|name| Resource::NewImage { image: format!("pool/{name}") }).collect()
}

impl Fixture {
    async fn new() -> Self {
        Self { test: TestStore::start(Retention::default()).await, recorder: Arc::default() }
    }

    fn agent(&self) -> Operations {
        let cluster = self.test.store.cluster();
        let mark = cluster.data_dir().join("tasks");
        let tasks = TaskStore::open(cluster.node_id(), "n1".parse().unwrap(), mark).unwrap();
        let operations = Operations::new(self.test.store.clone(), tasks, Jobs::default());
        operations.set_cleaner(self.recorder.clone());
        operations
    }

    /// An operation that makes `a` and `b`, and replaces `old`.
    async fn begin(&self) -> Operation {
        let begin = Begin::new(Kind::Clone, &"web".parse().unwrap(), "ann").unlocked();
        let (operation, mut running) = self.agent().begin(begin).await.unwrap();
        running.0.take();
        operation.edit(|record| record.resources.afterwards = images(&["old"]));
        operation.making("copy", images(&["a", "b"])).await.unwrap();
        operation
    }

    /// Runs one recovery pass, and returns what was cleaned since the last one.
    async fn recover(&self) -> Vec<String> {
        let mut running = JoinSet::new();
        self.agent().poll(&mut BTreeMap::new(), &mut running).await.unwrap();
        while running.join_next().await.is_some() {}
        std::mem::take(&mut *lock(&self.recorder.0))
    }

    async fn rewrite(&self, record: Record) {
        self.test.commit(Txn::new().put(keys::operation(record.id), json(&record))).await;
    }

    async fn state(&self, operation: &Operation) -> String {
        self.agent().stored_task(operation.task().id()).await.unwrap().unwrap().task.state
    }

    async fn stop(self) {
        let left = self.test.store.cluster().range(keys::OPERATIONS, "", 0, Consistency::Stale);
        assert!(left.await.unwrap().kvs.is_empty());
        self.test.stop().await;
    }
}

fn unknown() -> TaskResult {
    Err(Failure::new(Reason::OutcomeUnknown, "no answer").into())
}

#[tokio::test]
async fn the_source_of_a_copy_is_known_until_its_task_ends() {
    let fixture = Fixture::new().await;
    let (operation, other) = (fixture.begin().await, fixture.agent());
    let source = Resource::CloneSnapshot { image: "pool/source".to_owned() };
    operation.making("copy", vec![source]).await.unwrap();
    let task = other.copying_from("pool/source").await.unwrap();
    assert_eq!(task.as_deref(), Some(operation.task().id()));
    assert_eq!(other.copying_from("pool/a").await.unwrap(), None);
    fixture.recover().await;
    assert_eq!(other.copying_from("pool/source").await.unwrap(), None);
    fixture.stop().await;
}

#[tokio::test]
async fn a_superseded_executor_cannot_step_or_commit() {
    let fixture = Fixture::new().await;
    let operation = fixture.begin().await;
    assert_eq!(fixture.recover().await, ["pool/b", "pool/a"]);
    assert_eq!(fixture.state(&operation).await, "failed");
    assert_eq!(operation.step("late").await.unwrap_err().reason(), Reason::Aborted);
    assert!(operation.commit(Txn::new().put("late", "1")).await.is_err());
    assert!(fixture.test.store.text("late", Consistency::Linearizable).await.unwrap().is_none());
    fixture.stop().await;
}

#[tokio::test]
async fn a_crash_after_the_commit_is_finished() {
    let fixture = Fixture::new().await;
    let operation = fixture.begin().await;
    assert!(!operation.commit(Txn::new().if_absent(keys::LEVEL)).await.unwrap());
    assert!(operation.commit(Txn::new()).await.unwrap());
    assert_eq!(fixture.recover().await, ["pool/old"]);
    assert_eq!(fixture.state(&operation).await, "done");
    fixture.stop().await;
}

#[tokio::test]
async fn an_unknown_commit_is_settled_before_any_cleanup() {
    let fixture = Fixture::new().await;
    let arrived = fixture.begin().await;
    fixture.test.commit(arrived.ticket().join(Txn::new())).await;
    arrived.end(unknown()).await.unwrap_err();
    assert_eq!(fixture.recover().await, ["pool/old"]);

    let delayed = fixture.begin().await;
    let late = delayed.ticket().join(Txn::new());
    assert!(!delayed.settle().await.unwrap());
    assert!(!fixture.test.store.cluster().txn(late).await.unwrap().committed());
    delayed.end(unknown()).await.unwrap_err();
    assert_eq!(fixture.recover().await, ["pool/b", "pool/a"]);
    fixture.stop().await;
}

#[tokio::test]
async fn a_failed_cleanup_is_listed_until_it_is_forgotten() {
    let fixture = Fixture::new().await;
    let (operation, agent) = (fixture.begin().await, fixture.agent());
    let id = operation.task().id().to_owned();
    assert_eq!(agent.resolve(&id, true).await.unwrap_err().reason(), Reason::WrongState);
    operation.making("more", images(&["stuck"])).await.unwrap();
    operation.end(unknown()).await.unwrap_err();
    let listed = agent.unfinished().await.unwrap().remove(0);
    assert_eq!((listed.state.as_str(), listed.pending.len()), ("undoing", 3));
    assert!(listed.note.contains("not mounted"), "{listed:?}");
    agent.resolve(&id, true).await.unwrap();
    assert!(fixture.recover().await.is_empty());
    fixture.stop().await;
}

#[tokio::test]
async fn no_error_after_the_commit_says_that_nothing_was_changed() {
    let fixture = Fixture::new().await;
    let reason = |outcome: TaskResult| match outcome {
        Err(TaskError::Failed(failure)) => failure.reason(),
        other => panic!("{other:?}"),
    };
    let no_quorum = || Failure::new(Reason::NoQuorum, "no quorum");
    let refused = fixture.begin().await;
    assert_eq!(reason(refused.end(Err(no_quorum().into())).await), Reason::NoQuorum);

    for is_superseded in [false, true] {
        let operation = fixture.begin().await;
        assert!(operation.commit(Txn::new()).await.unwrap());
        let failure = if is_superseded { operation.record().interrupted() } else { no_quorum() };
        assert_eq!(reason(operation.end(Err(failure.into())).await), Reason::OutcomeUnknown);
    }

    let deleting = fixture.begin().await;
    let id = deleting.task().id().to_owned();
    deleting.afterwards("delete", images(&["cut-off"])).await.unwrap();
    assert!(deleting.commit(Txn::new()).await.unwrap());
    assert_eq!(reason(deleting.end(Ok(None)).await), Reason::OutcomeUnknown);
    let stored = fixture.agent().stored_task(&id).await.unwrap().unwrap();
    assert_eq!(stored.task.reason, "outcome-unknown");
    fixture.agent().resolve(&id, true).await.unwrap();
    fixture.recover().await;
    fixture.stop().await;
}

#[tokio::test]
async fn a_commit_that_cannot_be_settled_has_an_unknown_outcome() {
    let fixture = Fixture::new().await;
    let operation = fixture.begin().await;
    let _sent = operation.ticket();
    fixture.test.stop().await;
    let outcome = operation.end(Err(Failure::new(Reason::NoQuorum, "no quorum").into())).await;
    let Err(TaskError::Failed(failure)) = outcome else { panic!("{outcome:?}") };
    assert_eq!(failure.reason(), Reason::OutcomeUnknown, "{failure}");
}

#[tokio::test]
async fn a_superseded_executor_says_undone_only_if_nothing_was_committed() {
    let fixture = Fixture::new().await;
    for (arrives, reason) in [(false, Reason::Aborted), (true, Reason::OutcomeUnknown)] {
        let operation = fixture.begin().await;
        let id = operation.task().id().to_owned();
        operation.afterwards("switch", images(&["stuck"])).await.unwrap();
        let commit = operation.ticket().join(Txn::new());
        if arrives {
            fixture.test.commit(commit).await;
        }
        fixture.recover().await;
        if arrives {
            fixture.agent().resolve(&id, true).await.unwrap();
        }
        let stored = fixture.agent().stored_task(&id).await.unwrap().unwrap();
        assert_eq!(stored.task.reason == "aborted", !arrives, "{stored:?}");
        let outcome = operation.end(unknown()).await;
        let Err(TaskError::Failed(failure)) = outcome else { panic!("{outcome:?}") };
        assert_eq!(failure.reason(), reason, "{failure}");
    }
    fixture.stop().await;
}

#[tokio::test]
async fn a_committed_task_runs_while_its_recovery_is_retried() {
    let fixture = Fixture::new().await;
    let operation = fixture.begin().await;
    operation.afterwards("switch", images(&["stuck"])).await.unwrap();
    assert!(operation.commit(Txn::new()).await.unwrap());
    assert_eq!(fixture.recover().await, ["pool/old"]);
    assert_eq!(fixture.state(&operation).await, "running");
    fixture.agent().resolve(operation.task().id(), true).await.unwrap();
    fixture.stop().await;
}

#[tokio::test]
async fn a_restored_record_waits_for_an_administrator() {
    let fixture = Fixture::new().await;
    let operation = fixture.begin().await;
    fixture.rewrite(Record { cluster: "former".to_owned(), ..operation.record() }).await;
    assert!(fixture.recover().await.is_empty());
    fixture.agent().resolve(operation.task().id(), false).await.unwrap();
    assert_eq!(fixture.recover().await, ["pool/b", "pool/a"]);
    fixture.stop().await;
}

#[tokio::test]
async fn a_record_in_a_file_is_recovered_once() {
    let fixture = Fixture::new().await;
    let operation = fixture.begin().await;
    fixture.test.commit(Txn::new().delete(keys::operation(operation.id()))).await;
    operation.state().place = storing::Place::File;
    operation.step("copy").await.unwrap();
    assert_eq!(fixture.recover().await, ["pool/b", "pool/a"]);
    assert!(fixture.recover().await.is_empty());
    fixture.stop().await;
}

#[tokio::test]
async fn a_change_in_place_moves_only_from_a_node_that_is_off() {
    let fixture = Fixture::new().await;
    let mut record = fixture.begin().await.record();
    let (other, owner) = (NodeId(8), NodeId(9));
    let (members, live) = ([record.node, other, owner].into(), [other, owner].into());
    let mut nodes = Nodes { cluster: record.cluster.clone(), members, live };
    record.resources.afterwards = vec![Resource::Resize { image: "pool/a".into(), size_bytes: 1 }];
    assert_eq!(executor(&record, &nodes, None), Ok(other));
    record.committed = true;
    assert_eq!(executor(&record, &nodes, Some(owner)), Err(Wait::MayWrite));
    record.recovery.off.insert(record.node);
    assert_eq!(executor(&record, &nodes, Some(owner)), Ok(owner));
    assert_eq!(executor(&record, &nodes, Some(record.node)), Err(Wait::Node));
    // The first node returns, and the one that took over is cut off.
    record.executor = owner;
    nodes.live = [record.node, other].into();
    assert_eq!(executor(&record, &nodes, Some(owner)), Err(Wait::MayWrite));
    fixture.test.stop().await;
}
