//! What is told to processes that run, and in which order: of HA, and of their memory. Nothing else holds that up.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::Stream;
use proto::v1::vm_process_server::{VmProcess, VmProcessServer};
use proto::v1::{
    BindDeadlineRequest, ConsoleInput, ConsoleOutput, DeviceList, Heartbeat, LimitRequest,
    MigrateOutEvent, MigrateOutRequest, MigrationIdentityResponse, PlugRequest, PortInput,
    PortOutput, RecordWritesRequest, ResolveCommitRequest, RunIncomingRequest, SetCpusRequest,
    SetMemoryRequest, SetMemoryResponse, UnplugRequest, VmProcessEmpty, VmProcessStatus,
    VmProcessStatusRequest, WrittenPages,
};
use proto::{Name, Revision};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status, Streaming};

use super::test_strangers::Stranger;
use super::{Files, Supervisor, SupervisorConfig};
use crate::host::clock::boottime_ns;

/// What a process was told of HA and its deadline, and whether the next agent would know of it then.
type Word = (bool, Option<u64>, bool);

/// A VM's process that does nothing but take words about its deadline and its memory.
#[derive(Debug, Clone)]
struct Listener {
    files: Files,
    heard: Arc<Mutex<Vec<Word>>>,
    refuses: Arc<AtomicBool>,
    missing_bytes: Arc<AtomicU64>,
    /// What its guest was to have, MiB.
    memory: Arc<Mutex<Vec<u64>>>,
}

impl Listener {
    /// In the place of a stranger's control socket.
    fn of(stranger: &Stranger) -> Self {
        let files = stranger.files.clone();
        let (heard, refuses, missing_bytes, memory) = Default::default();
        let listener = Self { files, heard, refuses, missing_bytes, memory };
        let socket = UnixListener::bind(listener.files.control_socket()).unwrap();
        let server =
            tonic::transport::Server::builder().add_service(VmProcessServer::new(listener.clone()));
        tokio::spawn(server.serve_with_incoming(UnixListenerStream::new(socket)));
        listener
    }

    fn heard(&self) -> Vec<Word> {
        std::mem::take(&mut *self.heard.lock().unwrap())
    }
}

type Answer<T> = Result<Response<T>, Status>;
type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn not_here<T>() -> Answer<T> {
    Err(Status::unimplemented("only its deadline and its memory are of interest here"))
}

#[tonic::async_trait]
impl VmProcess for Listener {
    async fn status(&self, _: Request<VmProcessStatusRequest>) -> Answer<VmProcessStatus> {
        let state = "running".to_owned();
        let missing_bytes = self.missing_bytes.load(Ordering::SeqCst);
        Ok(Response::new(VmProcessStatus { state, missing_bytes, ..VmProcessStatus::default() }))
    }
    async fn bind_deadline(&self, request: Request<BindDeadlineRequest>) -> Answer<VmProcessEmpty> {
        let BindDeadlineRequest { deadline_ns, ha, .. } = request.into_inner();
        if self.refuses.load(Ordering::SeqCst) {
            return Err(Status::unavailable("it stands still for a snapshot"));
        }
        let known = self.files.read_state().unwrap().ha;
        self.heard.lock().unwrap().push((ha, deadline_ns, known));
        Ok(Response::new(VmProcessEmpty {}))
    }
    async fn set_storage(
        &self,
        _: Request<proto::v1::SetStorageRequest>,
    ) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn set_disk_move_ranges(
        &self,
        _: Request<proto::v1::DiskMoveRanges>,
    ) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn set_heartbeat(&self, _: Request<Heartbeat>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn sample_vcpu(&self, _: Request<VmProcessEmpty>) -> Answer<proto::v1::VcpuSample> {
        not_here()
    }
    async fn pause(&self, _: Request<VmProcessEmpty>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn resume(&self, _: Request<VmProcessEmpty>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn reset(&self, _: Request<VmProcessEmpty>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn power_button(&self, _: Request<VmProcessEmpty>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn guest_shutdown(&self, _: Request<VmProcessEmpty>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn stop(&self, _: Request<VmProcessEmpty>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    type ConsoleStream = Answers<ConsoleOutput>;
    async fn console(&self, _: Request<Streaming<ConsoleInput>>) -> Answer<Answers<ConsoleOutput>> {
        not_here()
    }
    type ConnectPortStream = Answers<PortOutput>;
    /// Its guest takes the connection, reads nothing, and says nothing.
    async fn connect_port(
        &self,
        request: Request<Streaming<PortInput>>,
    ) -> Answer<Answers<PortOutput>> {
        let input = request.into_inner();
        let silence = futures::stream::once(async move {
            let _unread = input;
            std::future::pending::<Result<PortOutput, Status>>().await
        });
        Ok(Response::new(Box::pin(silence)))
    }
    type MigrateOutStream = Answers<MigrateOutEvent>;
    async fn migrate_out(&self, _: Request<MigrateOutRequest>) -> Answer<Answers<MigrateOutEvent>> {
        not_here()
    }
    async fn resolve_commit(&self, _: Request<ResolveCommitRequest>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn cancel_migration(&self, _: Request<VmProcessEmpty>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn run_incoming(&self, _: Request<RunIncomingRequest>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    type RecordWritesStream = Answers<WrittenPages>;
    async fn record_writes(
        &self,
        _: Request<Streaming<RecordWritesRequest>>,
    ) -> Answer<Answers<WrittenPages>> {
        not_here()
    }
    async fn devices(&self, _: Request<VmProcessEmpty>) -> Answer<DeviceList> {
        not_here()
    }
    async fn plug(&self, _: Request<PlugRequest>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn unplug(&self, _: Request<UnplugRequest>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn limit(&self, _: Request<LimitRequest>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn set_cpus(&self, _: Request<SetCpusRequest>) -> Answer<VmProcessEmpty> {
        not_here()
    }
    async fn set_memory(&self, request: Request<SetMemoryRequest>) -> Answer<SetMemoryResponse> {
        self.memory.lock().unwrap().push(request.into_inner().bytes >> 20);
        Ok(Response::new(SetMemoryResponse { lacks: "a driver".to_owned() }))
    }
    async fn migration_identity(
        &self,
        _: Request<VmProcessEmpty>,
    ) -> Answer<MigrationIdentityResponse> {
        not_here()
    }
}

fn in_a_minute() -> u64 {
    boottime_ns() + 60_000_000_000
}

#[tokio::test]
async fn a_process_is_bound_once_every_agent_knows_and_known_until_it_is_let_go_of() {
    let folder = tempfile::tempdir().unwrap();
    let (supervisor, _exits) = Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
    let stranger = Stranger::leave(folder.path(), "web", false);
    let (process, web): (_, Name) = (Listener::of(&stranger), "web".parse().unwrap());
    supervisor.adopt_all().unwrap();

    let refused = supervisor.begin_ha(&web, || None).await.unwrap_err().to_string();
    assert!(refused.contains("holds no fresh lease"), "{refused}");
    assert!(process.heard().is_empty() && supervisor.ha_count() == 0, "nothing was changed");

    let deadline_ns = in_a_minute();
    // It would be ended for waiting, before HA starts it again.
    process.missing_bytes.store(1, Ordering::SeqCst);
    let refused = supervisor.begin_ha(&web, || Some(deadline_ns)).await.unwrap_err().to_string();
    assert!(refused.contains("on the node that it came from"), "{refused}");
    assert!(process.heard().is_empty() && supervisor.ha_count() == 0, "nothing was changed");
    process.missing_bytes.store(0, Ordering::SeqCst);

    supervisor.begin_ha(&web, || Some(deadline_ns)).await.unwrap();
    assert_eq!(process.heard(), [(true, None, true), (true, Some(deadline_ns), true)]);
    assert_eq!((supervisor.ha_count(), supervisor.get(&web).unwrap().ha), (1, true));
    // HA was disarmed meanwhile, or is armed again: it is told like any other.
    assert!(supervisor.lift_deadlines(7).await.is_empty());
    assert_eq!(process.heard(), [(true, Some(u64::MAX), true)]);

    supervisor.end_ha(&web).await.unwrap();
    assert_eq!(process.heard(), [(false, None, true)]);
    assert_eq!((supervisor.ha_count(), stranger.files.read_state().unwrap().ha), (0, false));
    assert!(supervisor.lift_deadlines(8).await.is_empty() && process.heard().is_empty());
}

#[tokio::test]
async fn a_process_that_could_not_be_bound_counts_until_it_is_let_go_of() {
    let folder = tempfile::tempdir().unwrap();
    let (first, _exits) = Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
    let stranger = Stranger::leave(folder.path(), "web", false);
    let (process, web): (_, Name) = (Listener::of(&stranger), "web".parse().unwrap());
    first.adopt_all().unwrap();
    process.refuses.store(true, Ordering::SeqCst);
    let refused = first.begin_ha(&web, || Some(in_a_minute())).await.unwrap_err().to_string();
    assert!(refused.contains("stands still for a snapshot"), "{refused}");
    assert_eq!(first.ha_count(), 1, "it may have been bound, for all that is known");
    first.end_ha(&web).await.unwrap_err();
    assert_eq!(first.ha_count(), 1);
    // The next agent finds it so, and lets go of it.
    process.refuses.store(false, Ordering::SeqCst);
    let (next, _exits) = Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
    assert!(next.adopt_all().unwrap()[0].ha);
    next.end_ha(&web).await.unwrap();
    assert_eq!((next.ha_count(), stranger.files.read_state().unwrap().ha), (0, false));
}

#[tokio::test]
async fn what_a_vm_may_take_is_what_its_newest_placement_says() {
    let folder = tempfile::tempdir().unwrap();
    let (supervisor, _exits) = Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
    let stranger = Stranger::leave(folder.path(), "web", false);
    let (process, web): (_, Name) = (Listener::of(&stranger), "web".parse().unwrap());
    supervisor.adopt_all().unwrap();
    let set = |mib: u64, revision| supervisor.set_memory(&web, mib << 20, Revision(revision));
    let told = || std::mem::take(&mut *process.memory.lock().unwrap());
    let counts = || {
        let known = stranger.files.read_state().unwrap().memory_bytes;
        [supervisor.get(&web).unwrap().memory_bytes, known].map(|bytes| bytes >> 20)
    };
    assert_eq!(set(96, 5).await.unwrap(), "a driver");
    assert_eq!((told(), counts()), (vec![96], [96, 96]));
    // Two tell it the same, and a third has not seen that yet.
    assert_eq!(set(96, 5).await.unwrap(), "a driver");
    set(64, 4).await.unwrap();
    assert_eq!((told(), counts()), (vec![], [96, 96]));
    // It has let go of some. That may have been for a document that is not committed.
    supervisor.take_memory(&web, 64 << 20).await.unwrap();
    assert_eq!((told(), counts()), (vec![64], [96, 96]));
    set(96, 5).await.unwrap();
    assert_eq!(told(), [96]);
    set(64, 6).await.unwrap();
    assert_eq!((told(), counts()), (vec![64], [64, 64]));
}

#[tokio::test]
async fn what_a_guest_does_not_read_holds_up_no_word_to_its_process() {
    // As much as hyper lets all streams of a connection have unread.
    const CHUNK_BYTES: usize = 64 << 10;
    const CHUNKS: u64 = 16;
    let folder = tempfile::tempdir().unwrap();
    let (supervisor, _exits) = Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
    let stranger = Stranger::leave(folder.path(), "web", false);
    let (_process, web): (_, Name) = (Listener::of(&stranger), "web".parse().unwrap());
    supervisor.adopt_all().unwrap();

    let sent = Arc::new(AtomicU64::new(0));
    let counted = sent.clone();
    let endless = futures::stream::repeat_with(move || {
        counted.fetch_add(1, Ordering::SeqCst);
        PortInput { data: vec![0; CHUNK_BYTES], ..PortInput::default() }
    });
    let connected = supervisor.own_client(&web).unwrap().connect_port(endless).await;
    let _silence = connected.unwrap();
    let full = async {
        while sent.load(Ordering::SeqCst) < CHUNKS {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), full).await.unwrap();
    assert!(supervisor.live(&web).unwrap().refresh().await.is_some(), "its state is not heard");
}
