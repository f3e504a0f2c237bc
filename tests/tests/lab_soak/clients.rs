//! Clients of the configuration that write down what they ask and hear, from this machine, by the API of whichever node
//! they like; and a watch on each node. What comes of it has to be linearizable, as under the simulation
//! (`tests/tests/consistency/check.rs`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::{KeyValue, WatchBatch, WatchEvent};
use proto::v1::config_client::ConfigClient;
use proto::{Revision, v1};
use tests::lab::{Lab, state};
use tests::violation;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::check::anomalies;
use crate::history::{Answer, Call, Change, Operation, Order, Record, State, change_of, state_of};
use crate::rng::Rng;
use crate::tls::Tls;
use crate::wishes::{PREFIX, Wishes};

/// What their context and their certificate are called.
const NAME: &str = "recorder";
const CLIENTS: usize = 3;
/// Between two operations of one, milliseconds: an emulated node has more to do.
const PAUSE_MS: (u64, u64) = (100, 700);
/// Nor does one go on sooner than after so many times of what operations take, up to [`SPARED_MOST`]: else they take all
/// that a slow node has, and its guest never gets through its boot. Of the last two the shorter one counts: after one that
/// has waited for an election, the new leader is to be asked at once.
const SPARED: u32 = 3;
const SPARED_MOST: Duration = Duration::from_secs(5);
/// A node that does not answer for so long is off, or hangs.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// A transaction is asked for at most so often, until somebody knows what became of it.
const ATTEMPTS: u32 = 10;
const AGAIN: Duration = Duration::from_millis(300);
/// A watch that has ended is begun anew after so long: each time is a TLS handshake, and none misses anything.
const WATCH_AGAIN: Duration = Duration::from_secs(1);
/// A watch that says nothing for so long may be of a node that was reset.
const SILENCE: Duration = Duration::from_secs(30);
/// For whatever is asked when all nodes are well again.
const WELL_LIMIT: Duration = Duration::from_secs(120);

type Watched = Arc<Mutex<Vec<(u64, Change)>>>;

/// The running clients.
pub(crate) struct Clients {
    runtime: Runtime,
    nodes: Nodes,
    order: Order,
    is_over: Arc<AtomicBool>,
    asking: Vec<JoinHandle<Vec<Operation>>>,
    /// What the watch on each node has seen.
    watched: Vec<Watched>,
}

impl Clients {
    /// Starts them; `seed`: what they ask for.
    pub(crate) fn start(lab: &Lab, seed: u64) -> anyhow::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let nodes = Nodes::of(lab)?;
        let (order, is_over) = (Order::default(), Arc::new(AtomicBool::new(false)));
        let mut rng = Rng::new(seed);
        let ask = |client| {
            let wishes = Wishes::new(client, rng.fork());
            let asking = ask(client, wishes, nodes.clone(), order.clone(), is_over.clone());
            runtime.spawn(asking)
        };
        let asking = (0..CLIENTS).map(ask).collect();
        let watch = |node| {
            let watched = Watched::default();
            runtime.spawn(watch(nodes.clone(), node, watched.clone()));
            watched
        };
        let watched = (0..nodes.count()).map(watch).collect();
        Ok(Self { runtime, nodes, order, is_over, asking, watched })
    }

    /// Ends them; all nodes are well again. Whether what they saw can have been; how many operations it were.
    pub(crate) fn check(self) -> anyhow::Result<usize> {
        self.is_over.store(true, Ordering::Relaxed);
        let Self { runtime, nodes, order, asking, watched, .. } = self;
        let record = runtime.block_on(record(&nodes, &order, asking, &watched));
        runtime.shutdown_background();
        let record = record?;
        let found = anomalies(&record);
        if !found.is_empty() {
            violation::report(&format!("the configuration is not linearizable: {}", found[0]));
            // Nobody will see the same once more.
            let logs = state::cache().join("lab-logs");
            std::fs::create_dir_all(&logs)?;
            let kept = logs.join("operations.json");
            std::fs::write(&kept, serde_json::to_vec(&record)?)?;
            anyhow::bail!("{} shows what cannot have been: {found:#?}", kept.display());
        }
        let operations = &record.operations;
        let written =
            operations.iter().filter(|one| matches!(one.answer, Answer::Committed { .. }));
        ensure!(written.count() > CLIENTS, "hardly anything was written: {operations:?}");
        Ok(operations.len())
    }
}

/// The nodes' APIs, as this machine reaches them whatever the nodes' own network does.
#[derive(Clone)]
struct Nodes {
    tls: Tls,
    ports: Vec<u16>,
}

impl Nodes {
    fn of(lab: &Lab) -> anyhow::Result<Self> {
        lab.ctl(1, &["context", "create-admin", NAME, "--client-name", NAME])?;
        let file = |file: &str| {
            lab.exec(1, &["cat", &format!("/root/.config/holdfast/{NAME}/{file}.pem")])
        };
        let status: v1::ClusterStatus = lab.ctl_json(1, &["cluster", "status"])?;
        let server = format!("{}.holdfast", status.cluster_id);
        let tls = Tls::new(&file("ca")?, &file("cert")?, &file("key")?, &server)?;
        let ports = lab.numbers().into_iter().map(|node| Ok(lab.state().node(node)?.api.port()));
        Ok(Self { tls, ports: ports.collect::<anyhow::Result<_>>()? })
    }

    fn count(&self) -> usize {
        self.ports.len()
    }

    /// A connection of its own, made at its first use.
    fn connect(&self, node: usize) -> ConfigClient<Channel> {
        ConfigClient::new(self.tls.channel(self.ports[node]))
    }
}

/// A client's connections, one to each node.
struct Connections {
    nodes: Nodes,
    open: Vec<ConfigClient<Channel>>,
}

impl Connections {
    fn new(nodes: &Nodes) -> Self {
        let open = (0..nodes.count()).map(|node| nodes.connect(node)).collect();
        Self { nodes: nodes.clone(), open }
    }

    async fn ask(&mut self, node: usize, call: &Call, name: &str, sequence: u64) -> Answer {
        let asked =
            timeout(ANSWER_LIMIT, perform(&mut self.open[node], call, name, sequence)).await;
        let answer = asked.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")));
        answer.unwrap_or_else(|status| {
            let answer = refusal(&status);
            if matches!(answer, Answer::Unknown(_)) {
                // A node that was reset knows nothing of it, and does not say so.
                self.open[node] = self.nodes.connect(node);
            }
            answer
        })
    }
}

/// One client: does one operation after the other, on any node.
async fn ask(
    client: usize,
    mut wishes: Wishes,
    nodes: Nodes,
    order: Order,
    is_over: Arc<AtomicBool>,
) -> Vec<Operation> {
    let (mut connections, name) = (Connections::new(&nodes), format!("client-{client}"));
    let (mut operations, mut last_took) = (Vec::new(), Duration::ZERO);
    for sequence in 1.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let begin = Instant::now();
        let mut operation = Operation {
            client,
            call: wishes.next(sequence, nodes.count()),
            called: order.next(),
            answered: None,
            answer: Answer::Unknown("not answered".to_owned()),
            attempts: 0,
        };
        loop {
            operation.attempts += 1;
            let node = wishes.node(&operation.call, nodes.count());
            let answer = connections.ask(node, &operation.call, &name, sequence).await;
            operation.hear(order.next(), answer);
            let is_open = matches!(operation.answer, Answer::Unknown(_));
            let is_txn = matches!(operation.call, Call::Txn { .. });
            if !(is_open && is_txn) || operation.attempts >= ATTEMPTS {
                break;
            }
            sleep(AGAIN).await;
        }
        wishes.learn(&operation);
        operations.push(operation);
        let pause_ms = wishes.rng.between(PAUSE_MS.0, PAUSE_MS.1);
        let took = begin.elapsed();
        let spared = (took.min(last_took) * SPARED).min(SPARED_MOST);
        last_took = took;
        sleep(Duration::from_millis(pause_ms).max(spared)).await;
    }
    operations
}

async fn perform(
    client: &mut ConfigClient<Channel>,
    call: &Call,
    name: &str,
    sequence: u64,
) -> Result<Answer, Status> {
    match call {
        Call::Txn { compares, writes } => {
            let answer = client.txn(txn(compares, writes, name, sequence)).await?.into_inner();
            let revision = answer.revision;
            if answer.succeeded {
                return Ok(Answer::Committed { revision });
            }
            Ok(Answer::Conflict { revision, conflicts: shown(answer.conflicts) })
        }
        Call::Get { key } => get(client, key, v1::Consistency::Linearizable).await,
        Call::StaleGet { key, .. } => get(client, key, v1::Consistency::Stale).await,
        Call::Range { prefix } => {
            let request = v1::RangeRequest { prefix: prefix.clone(), ..Default::default() };
            let answer = client.range(request).await?.into_inner();
            Ok(Answer::Read { revision: answer.revision, found: shown(answer.kvs) })
        }
    }
}

async fn get(
    client: &mut ConfigClient<Channel>,
    key: &str,
    consistency: v1::Consistency,
) -> Result<Answer, Status> {
    let consistency = consistency.into();
    let request = v1::GetRequest { key: key.to_owned(), consistency, ..v1::GetRequest::default() };
    let answer = client.get(request).await?.into_inner();
    Ok(Answer::Read { revision: answer.revision, found: shown(answer.kv) })
}

fn txn(
    compares: &[(String, u64)],
    writes: &[(String, Option<Vec<u8>>)],
    name: &str,
    sequence: u64,
) -> v1::TxnRequest {
    let compare =
        |(key, revision): &(String, u64)| v1::Compare { key: key.clone(), mod_revision: *revision };
    let write = |(key, value): &(String, Option<Vec<u8>>)| {
        let key = key.clone();
        let op = match value.clone() {
            Some(value) => v1::write_op::Op::Put(v1::Put { key, value }),
            None => v1::write_op::Op::Delete(v1::Delete { key }),
        };
        v1::WriteOp { op: Some(op) }
    };
    v1::TxnRequest {
        compares: compares.iter().map(compare).collect(),
        writes: writes.iter().map(write).collect(),
        client: name.to_owned(),
        sequence,
    }
}

/// What a refusal says of the outcome. One with a cause is a broken connection, and no answer.
fn refusal(status: &Status) -> Answer {
    let is_answer = std::error::Error::source(status).is_none();
    // No quorum, no room, or judged by roles that have changed: nothing was done.
    let is_refused =
        matches!(status.code(), Code::Unavailable | Code::ResourceExhausted | Code::Aborted);
    let text = status.to_string();
    if is_answer && is_refused { Answer::Refused(text) } else { Answer::Unknown(text) }
}

fn known(kv: v1::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: Revision(kv.create_revision),
        mod_revision: Revision(kv.mod_revision),
    }
}

fn shown(kvs: impl IntoIterator<Item = v1::KeyValue>) -> State {
    state_of(kvs.into_iter().map(known))
}

/// Sees each change of the clients' keys on one node, whatever happens to that.
async fn watch(nodes: Nodes, node: usize, watched: Watched) {
    loop {
        let seen = last_of(&watched);
        // Why it ended does not matter: it goes on from there.
        drop(follow(&nodes, node, seen + 1, |change| push(&watched, change)).await);
        sleep(WATCH_AGAIN).await;
    }
}

fn last_of(watched: &Watched) -> u64 {
    let watched = watched.lock().unwrap_or_else(PoisonError::into_inner);
    watched.last().map_or(0, |(revision, _)| *revision)
}

/// Whether there may be more.
fn push(watched: &Watched, change: (u64, Change)) -> bool {
    watched.lock().unwrap_or_else(PoisonError::into_inner).push(change);
    true
}

/// Gives the changes of the clients' keys from a revision on, until `take` wants no more.
async fn follow(
    nodes: &Nodes,
    node: usize,
    from_revision: u64,
    mut take: impl FnMut((u64, Change)) -> bool,
) -> Result<(), Status> {
    let silent = |_| Status::deadline_exceeded("the watch says nothing");
    let mut client = nodes.connect(node);
    let request = v1::WatchRequest { prefix: PREFIX.to_owned(), from_revision };
    let answer = timeout(ANSWER_LIMIT, client.watch(request)).await.map_err(silent)??;
    let mut changes = answer.into_inner();
    while let Some(batch) = timeout(SILENCE, changes.message()).await.map_err(silent)?? {
        // One without events only says how far it is.
        if !batch.events.is_empty() && !take(change_of(batch_of(batch))) {
            return Ok(());
        }
    }
    Ok(())
}

fn batch_of(said: v1::WatchResponse) -> WatchBatch {
    let event = |event: v1::WatchEvent| {
        Some(match event.event? {
            v1::watch_event::Event::Put(kv) => WatchEvent::Put(known(kv)),
            v1::watch_event::Event::Deleted(deleted) => WatchEvent::Deleted { key: deleted.key },
        })
    };
    let events = said.events.into_iter().filter_map(event).collect();
    WatchBatch { revision: Revision(said.revision), events }
}

/// What everybody saw, and what every node has when all is well again.
async fn record(
    nodes: &Nodes,
    order: &Order,
    asking: Vec<JoinHandle<Vec<Operation>>>,
    watched: &[Watched],
) -> anyhow::Result<Record> {
    let mut record = Record::default();
    for client in asking {
        record.operations.append(&mut client.await.context("a client broke")?);
    }
    let mut connections = Connections::new(nodes);
    let end = Call::Txn {
        compares: Vec::new(),
        writes: vec![(format!("{PREFIX}end"), Some(b"end".to_vec()))],
    };
    let called = order.next();
    let answer = until_answered(&mut connections, 0, &end).await?;
    let Answer::Committed { revision: last } = answer else {
        anyhow::bail!("the last write was not done: {answer:?}");
    };
    let (client, answered) = (CLIENTS, Some(order.next()));
    record.operations.push(Operation { client, call: end, called, answered, answer, attempts: 1 });

    let all = Call::Range { prefix: PREFIX.to_owned() };
    for node in 0..nodes.count() {
        match until_answered(&mut connections, node, &all).await? {
            Answer::Read { revision, found } => record.last.push((revision, found)),
            other => anyhow::bail!("node{} does not say what it has: {other:?}", node + 1),
        }
    }
    let until = Instant::now() + WELL_LIMIT;
    for (node, watched) in (1..).zip(watched) {
        while last_of(watched) < last {
            ensure!(Instant::now() < until, "the watch on node{node} has not seen the last write");
            sleep(AGAIN).await;
        }
        record.watched.push(watched.lock().unwrap_or_else(PoisonError::into_inner).clone());
    }
    let read = follow(nodes, 0, 1, |(revision, change)| {
        record.log.insert(revision, change);
        revision < last
    });
    read.await.context("the history cannot be read")?;
    Ok(record)
}

/// Asks a node for something that may be done twice until it answers.
async fn until_answered(
    connections: &mut Connections,
    node: usize,
    call: &Call,
) -> anyhow::Result<Answer> {
    let until = Instant::now() + WELL_LIMIT;
    loop {
        let answer = connections.ask(node, call, "end", 1).await;
        if !matches!(answer, Answer::Unknown(_) | Answer::Refused(_)) {
            return Ok(answer);
        }
        ensure!(Instant::now() < until, "node{} does not answer: {answer:?}", node + 1);
        sleep(AGAIN).await;
    }
}
