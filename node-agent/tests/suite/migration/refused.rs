//! Targets that cannot take a VM: they say why, and it runs on where it is.

use async_trait::async_trait;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use node_agent::migration::{CommitOutcome, TargetPeer, run_source};
use proto::Generation;
use proto::v1::{
    AbortMigrationRequest, FinishMigrationRequest, FinishMigrationResponse,
    PrepareMigrationRequest, PrepareMigrationResponse,
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Pair, Target, options};
use crate::common::{Node, config, lacks_kvm_or_root};

type Change = fn(&mut PrepareMigrationRequest);

/// The target, as it is asked by the source of a VM that is another one: first whether it could take that. It says the same
/// then.
struct Asked<'a>(&'a Target, &'static str, Change);

#[async_trait]
impl TargetPeer for Asked<'_> {
    async fn prepare(
        &self,
        mut request: PrepareMigrationRequest,
    ) -> Result<PrepareMigrationResponse, Status> {
        let Self(target, words, change) = self;
        change(&mut request);
        let checked = target.incoming().check(&request, &target.pools, &[]).await;
        let refused = checked.unwrap_err().to_string();
        assert!(refused.contains(words), "{refused}");
        target.prepare(request).await
    }

    async fn finish(
        &self,
        request: FinishMigrationRequest,
    ) -> Result<FinishMigrationResponse, Status> {
        self.0.finish(request).await
    }

    async fn abort(&self, request: AbortMigrationRequest) -> Result<(), Status> {
        self.0.abort(request).await
    }
}

/// Changes what the source says of its VM.
fn say(request: &mut PrepareMigrationRequest, change: impl FnOnce(&mut Value)) {
    let mut said = serde_json::from_slice(&request.launch).unwrap();
    change(&mut said);
    request.launch = serde_json::to_vec(&said).unwrap();
}

fn leaf(function: u32, [eax, ebx, ecx, edx]: [u32; 4]) -> Value {
    json!({ "function": function, "index": 0, "flags": 0, "eax": eax, "ebx": ebx, "ecx": ecx, "edx": edx })
}

fn say_baseline(request: &mut PrepareMigrationRequest, leaves: &[Value], arch_capabilities: u64) {
    say(request, |said| {
        said["spec"]["cpu"] = json!("baseline");
        said["cpuid"] = json!(leaves);
        said["arch_capabilities"] = json!(arch_capabilities);
    });
}

/// What a VM needs, and what the target says to that.
const REFUSED: [(&str, Change); 13] = [
    ("physical address bits", |request| {
        let own = std::arch::x86_64::__cpuid(0);
        let leaves =
            [leaf(0, [1, own.ebx, own.ecx, own.edx]), leaf(0x8000_0008, [0x303f, 0, 0, 0])];
        say_baseline(request, &leaves, 0);
    }),
    ("lacks protections", |request| {
        let own = std::arch::x86_64::__cpuid(0);
        say_baseline(request, &[leaf(0, [1, own.ebx, own.ecx, own.edx])], 1 << 61);
    }),
    ("saved state cannot be used", |request| {
        assert!(request.vcpu_sample.len() > 4096, "the source sends the state of a vCPU");
        request.vcpu_sample.truncate(100);
    }),
    ("different vendors", |request| {
        let [ebx, edx, ecx] = [b"Some", b"body", b"Else"].map(|part| u32::from_le_bytes(*part));
        let maker = json!({
            "function": 0, "index": 0, "flags": 0, "eax": 0, "ebx": ebx, "ecx": ecx, "edx": edx
        });
        say(request, |said| {
            said["spec"]["cpu"] = json!("baseline");
            said["cpuid"] = json!([maker]);
        });
    }),
    ("stop and start the VM to give it a current CPU model", |request| {
        // This processor's maker, and all features that there could be.
        let own = std::arch::x86_64::__cpuid(0);
        let leaves = [leaf(0, [1, own.ebx, own.ecx, own.edx]), leaf(1, [0, 0, u32::MAX, u32::MAX])];
        say(request, |said| {
            said["spec"]["cpu"] = json!("baseline");
            said["cpuid"] = json!(leaves);
        });
    }),
    ("network `lan` does not exist", |request| {
        say(request, |said| said["spec"]["nics"] = json!([{ "network": "lan" }]));
    }),
    ("image `test/none.raw` is missing", |request| {
        say(request, |said| said["spec"]["disks"][0]["image"] = json!("test/none.raw"));
    }),
    ("storage pool `gone`", |request| {
        say(request, |said| said["spec"]["disks"][0]["image"] = json!("gone/web.raw"));
    }),
    ("room for 65 vCPUs", |request| say(request, |said| said["cpus_max"] = json!(65))),
    ("started with 65MiB of memory", |request| {
        say(request, |said| said["memory_start"] = json!("65MiB"));
    }),
    ("9 queue pairs", |request| say(request, |said| said["queues"] = json!([9]))),
    ("supports versions 98 to 99", |request| {
        (request.protocol_min, request.protocol_max) = (98, 99);
    }),
    ("invalid VM description", |request| request.launch.truncate(100)),
];

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_cannot_take_a_vm_says_why() {
    if lacks_kvm_or_root() {
        return;
    }
    let mut pair = Pair::new().await;
    let never = || async { panic!("a migration that was refused asked for its commit") };
    for (words, change) in REFUSED {
        let (source, peer) = (&pair.source.supervisor, Asked(&pair.peer, words, change));
        let cancel = CancellationToken::new();
        let moved = run_source(source, &pair.vm, &peer, options(), never, |_| (), cancel).await;
        let refused = moved.unwrap_err().to_string();
        assert!(refused.contains("cannot take VM `web`") && refused.contains(words), "{refused}");
        pair.still_at_the_source().await;
    }

    let folder = tempfile::tempdir().unwrap();
    let mut small = config(folder.path());
    small.reserve_memory_bytes = u64::MAX;
    let small = Node::with(folder, small);
    pair.peer.become_that_of(&small.supervisor);
    let refused = pair.migrate(never, CancellationToken::new()).await.unwrap_err().to_string();
    assert!(refused.contains("of memory, this node has"), "{refused}");
    assert!(!small.supervisor.is_busy(&pair.vm));
    pair.still_at_the_source().await;
}

/// A file system of its own, of 4 MiB.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = Some("size=4m");
        mount(Some("tmpfs"), folder.path(), Some("tmpfs"), MsFlags::empty(), options).unwrap();
        Self(folder)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A VM may still have its disk there.
        if let Err(errno) = umount2(self.0.path(), MntFlags::MNT_DETACH) {
            eprintln!("{} stays mounted: {errno}", self.0.path().display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fills_up_while_the_vms_disk_comes_is_said_to() {
    if lacks_kvm_or_root() {
        return;
    }
    let mut pair = Pair::new().await;
    let small = SmallDisk::new();
    let folder = small.0.path();
    let content = vec![7; 1 << 20];
    std::fs::write(pair.shared.path().join("web.raw"), &content).unwrap();
    // There was room when it was asked for. Half a MiB of it is left.
    pair.take_disk_to(folder, 0);
    let other = folder.join("other");
    std::fs::write(&other, vec![1; 7 << 19]).unwrap();

    let never = || async { panic!("a migration without its disk asked for its commit") };
    let failed = pair.migrate(never, CancellationToken::new()).await.unwrap_err().to_string();
    let words = ["still running on the source", "web.raw", "No space left on device"];
    assert!(words.iter().all(|words| failed.contains(words)), "{failed}");
    pair.still_at_the_source().await;

    std::fs::remove_file(other).unwrap();
    let committed = pair.peer.committed.clone();
    let commit = || async move {
        *committed.lock().unwrap() = Some(Generation(2));
        CommitOutcome::Committed(Generation(2))
    };
    pair.migrate(commit, CancellationToken::new()).await.unwrap();
    assert!(std::fs::read(folder.join("web.raw")).unwrap() == content, "the disk has changed");
}
