//! What the support bundle asks the cluster. All calls only read, and run at the same time.

use proto::documents::DocumentPath;
use proto::v1::backups_client::BackupsClient;
use proto::v1::firewall_client::FirewallClient;
use proto::v1::ha_client::HaClient;
use proto::v1::ha_operations_client::HaOperationsClient;
use proto::v1::membership_client::MembershipClient;
use proto::v1::nodes_client::NodesClient;
use proto::v1::storage_client::StorageClient;
use proto::v1::tasks_client::TasksClient;
use proto::v1::upgrades_client::UpgradesClient;
use proto::v1::vms_client::VmsClient;
use proto::v1::volumes_client::VolumesClient;
use proto::{keys, v1};
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::bundle::Bundle;
use super::filter;
use crate::args::Global;
use crate::connect::Session;
use crate::failure::Failure;
use crate::files::{Files, Read};

const EVENTS: u32 = 500;
const TASKS: u32 = 200;
/// The most failed tasks whose logs are collected.
const TASK_LOGS: usize = 20;

const DOCUMENTS: [&str; 10] = [
    keys::CLUSTER_DOCUMENT,
    keys::STORAGE_DOCUMENT,
    keys::NETWORKS_DOCUMENT,
    keys::MAPPINGS_DOCUMENT,
    keys::BACKUPS_DOCUMENT,
    keys::RULES_DOCUMENT,
    keys::NODE_DOCUMENTS,
    keys::VMS,
    keys::FIREWALL,
    keys::ACCESS,
];

/// A future that makes one call, saves the answer as `$file`, and returns it. It borrows nothing.
macro_rules! save {
    ($bundle:expr, $channel:expr, $file:expr, $client:ident.$method:ident($request:expr)) => {{
        let mut client = $client::new($channel.clone()).max_decoding_message_size(usize::MAX);
        let request = $request;
        save($bundle.clone(), $file.to_string(), async move { client.$method(request).await })
    }};
}

async fn save<T: Serialize>(
    bundle: Bundle,
    file: String,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Option<T> {
    let answer = bundle.attempt(&file, async { call.await.map_err(refusal) }).await?.into_inner();
    bundle.add(&file, filter::answer(&answer));
    Some(answer)
}

fn cause(failure: Failure) -> String {
    failure.why.unwrap_or(failure.what)
}

fn refusal(status: Status) -> String {
    cause(Failure::status("", &status))
}

pub(super) async fn collect(bundle: &Bundle, global: &Global) {
    let open = async { Session::open(global).await.map_err(cause) };
    let Some(session) = bundle.attempt("cluster/", open).await else { return };
    let channel = &session.channel;
    let events = v1::ListHaEventsRequest { subject: None, limit: EVENTS };
    tokio::join!(
        nodes(bundle, channel),
        pools(bundle, channel),
        tasks(bundle, channel),
        documents(bundle, &session),
        save!(
            bundle,
            channel,
            "cluster/versions.json",
            UpgradesClient.status(v1::UpgradeStatusRequest {})
        ),
        save!(
            bundle,
            channel,
            "cluster/certificates.json",
            MembershipClient.list_certificates(v1::ListCertificatesRequest {})
        ),
        save!(bundle, channel, "cluster/nodes.json", NodesClient.list(v1::ListNodesRequest {})),
        save!(bundle, channel, "cluster/vms.json", VmsClient.list(v1::ListVmsRequest {})),
        save!(
            bundle,
            channel,
            "cluster/networks.json",
            StorageClient.list_networks(v1::ListNetworksRequest {})
        ),
        save!(
            bundle,
            channel,
            "cluster/firewall.json",
            FirewallClient.status(v1::FirewallStatusRequest {})
        ),
        save!(bundle, channel, "cluster/ha.json", HaClient.status(v1::HaStatusRequest {})),
        save!(bundle, channel, "cluster/events.json", HaOperationsClient.list_events(events)),
        save!(
            bundle,
            channel,
            "cluster/backup-jobs.json",
            BackupsClient.list_jobs(v1::ListBackupJobsRequest {})
        ),
        save!(
            bundle,
            channel,
            "cluster/unfinished.json",
            TasksClient.list_unfinished(v1::ListUnfinishedRequest {})
        ),
    );
}

/// The cluster's status, and `node check` of each member. A node outside a cluster checks itself.
async fn nodes(bundle: &Bundle, channel: &Channel) {
    let request = v1::ClusterStatusRequest {};
    let status = save!(bundle, channel, "cluster/status.json", MembershipClient.status(request));
    let members = status.await.unwrap_or_default().members;
    let mut names: Vec<String> =
        members.into_iter().filter_map(|status| Some(status.member?.name)).collect();
    if names.is_empty() {
        names.push(String::new());
    }
    let mut calls = JoinSet::new();
    for node in names {
        let file = format!("cluster/checks/{}.json", if node.is_empty() { "local" } else { &node });
        let request = v1::CheckNodeRequest { node };
        calls.spawn(save!(bundle, channel, file, NodesClient.check(request)));
    }
    calls.join_all().await;
}

async fn pools(bundle: &Bundle, channel: &Channel) {
    let request = v1::ListPoolsRequest {};
    let list = save!(bundle, channel, "cluster/pools.json", StorageClient.list_pools(request));
    let mut calls = JoinSet::new();
    for pool in list.await.unwrap_or_default().pools {
        let file = format!("cluster/pools/{}.json", pool.name);
        let request = v1::ShowPoolRequest { name: pool.name };
        calls.spawn(save!(bundle, channel, file, VolumesClient.show_pool(request)));
    }
    calls.join_all().await;
}

async fn tasks(bundle: &Bundle, channel: &Channel) {
    let request = v1::ListTasksRequest { limit: TASKS };
    let list = save!(bundle, channel, "cluster/tasks.json", TasksClient.list(request));
    let mut tasks = list.await.unwrap_or_default().tasks;
    tasks.retain(|task| task.state == "failed");
    tasks.sort_by_key(|task| std::cmp::Reverse(task.started_unix_ms));
    let mut calls = JoinSet::new();
    for task in tasks.into_iter().take(TASK_LOGS) {
        let (bundle, channel) = (bundle.clone(), channel.clone());
        calls.spawn(async move {
            let file = format!("cluster/tasks/{}.log", task.task_id);
            if let Some(log) = bundle.attempt(&file, task_log(channel, task.task_id)).await {
                bundle.add(&file, filter::log(&log));
            }
        });
    }
    calls.join_all().await;
}

async fn task_log(channel: Channel, task_id: String) -> Result<String, String> {
    let mut client = TasksClient::new(channel);
    let answer = client.follow(v1::GetTaskRequest { task_id }).await;
    let (mut updates, mut log) = (answer.map_err(refusal)?.into_inner(), String::new());
    while let Some(message) = updates.message().await.map_err(refusal)? {
        match message.update {
            Some(v1::task_update::Update::Log(line)) => log += &format!("{line}\n"),
            Some(v1::task_update::Update::Ended(task)) => return Ok(log + &task.error),
            _ => {}
        }
    }
    Ok(log)
}

/// The asked node's copy of each document, which needs no quorum.
async fn documents(bundle: &Bundle, session: &Session) {
    let mut files = Files::new(session);
    for prefix in DOCUMENTS {
        let list = async { files.list(prefix, Read::Stale).await.map_err(cause) };
        let listed = bundle.attempt(&format!("config/{prefix}"), list).await;
        for file in listed.unwrap_or_default().0 {
            let Some(document) = DocumentPath::of(&file.key) else { continue };
            let name = format!("config/{}", file.key);
            match filter::document(document.kind(), &String::from_utf8_lossy(&file.content)) {
                Ok(text) => bundle.add(&name, text),
                Err(why) => bundle.miss(&name, &why),
            }
        }
    }
}
