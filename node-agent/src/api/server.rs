//! The listeners: mTLS for nodes and clients, enrolment, and the local socket.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use proto::v1::audit_server::AuditServer;
use proto::v1::backup_files_server::BackupFilesServer;
use proto::v1::backups_server::BackupsServer;
use proto::v1::cluster_shutdown_server::ClusterShutdownServer;
use proto::v1::config_server::ConfigServer;
use proto::v1::container_images_server::ContainerImagesServer;
use proto::v1::containers_server::ContainersServer;
use proto::v1::displays_server::DisplaysServer;
use proto::v1::firewall_server::FirewallServer;
use proto::v1::guests_server::GuestsServer;
use proto::v1::ha_operations_server::HaOperationsServer;
use proto::v1::ha_server::HaServer;
use proto::v1::host_imports_server::HostImportsServer;
use proto::v1::host_networks_server::HostNetworksServer;
use proto::v1::imports_server::ImportsServer;
use proto::v1::mappings_server::MappingsServer;
use proto::v1::membership_server::MembershipServer;
use proto::v1::migration_source_server::MigrationSourceServer;
use proto::v1::monitoring_server::MonitoringServer;
use proto::v1::networks_server::NetworksServer;
use proto::v1::node_disks_server::NodeDisksServer;
use proto::v1::nodes_server::NodesServer;
use proto::v1::notifications_server::NotificationsServer;
use proto::v1::peer_server::PeerServer;
use proto::v1::pool_peer_server::PoolPeerServer;
use proto::v1::sessions_server::SessionsServer;
use proto::v1::storage_server::StorageServer;
use proto::v1::tasks_server::TasksServer;
use proto::v1::updates_server::UpdatesServer;
use proto::v1::upgrades_server::UpgradesServer;
use proto::v1::users_server::UsersServer;
use proto::v1::vms_server::VmsServer;
use proto::v1::volumes_server::VolumesServer;
use proto::v1::web_server::WebServer;
use tokio::net::{TcpListener, UnixListener};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::Request;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use tower::{Layer as _, Service as _};

use super::membership::MembershipService;
use super::{Api, Former};
use crate::access::logins::Logins;
use crate::access::{Guard, identify};
use crate::audit::Recorder;
use crate::node::Node;

/// Streams of one connection, beside a client's watches; what would be more waits.
const STREAMS_MAX: u32 = 256;

/// How long a connection to the enrolment port lasts, and what it has left then for a request under way.
const STRANGER_LIMIT: Duration = Duration::from_secs(15);

/// `watches`: how many all clients may have. Who opens one more is told so; where HTTP/2 had it wait, all else on its
/// connection would wait behind it without a word.
fn server(watches: usize) -> Server {
    let streams = u32::try_from(watches).unwrap_or(u32::MAX).saturating_add(STREAMS_MAX);
    Server::builder()
        .max_concurrent_streams(streams)
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .http2_keepalive_timeout(Some(Duration::from_secs(10)))
}

/// The services that clients use; a [`Guard`] stands before them.
fn client_routes(api: &Api, former: Option<Arc<dyn Former>>) -> Routes {
    Routes::new(MembershipServer::new(MembershipService { api: api.clone(), former }))
        .add_service(AuditServer::new(api.clone()))
        .add_service(BackupFilesServer::new(api.clone()))
        .add_service(BackupsServer::new(api.clone()))
        .add_service(ClusterShutdownServer::new(api.clone()))
        .add_service(ConfigServer::new(api.clone()))
        .add_service(NodesServer::new(api.clone()))
        .add_service(VmsServer::new(api.clone()))
        .add_service(DisplaysServer::new(api.clone()))
        .add_service(FirewallServer::new(api.clone()))
        .add_service(GuestsServer::new(api.clone()))
        .add_service(ContainersServer::new(api.clone()))
        .add_service(NodeDisksServer::new(api.clone()))
        .add_service(MappingsServer::new(api.clone()))
        .add_service(NetworksServer::new(api.clone()))
        .add_service(HostNetworksServer::new(api.clone()))
        .add_service(HaServer::new(api.clone()))
        .add_service(HaOperationsServer::new(api.clone()))
        .add_service(UpgradesServer::new(api.clone()))
        .add_service(UpdatesServer::new(api.clone()))
        .add_service(SessionsServer::new(api.clone()))
        .add_service(UsersServer::new(api.clone()))
        .add_service(TasksServer::new(api.clone()))
        .add_service(MonitoringServer::new(api.clone()))
        .add_service(NotificationsServer::new(api.clone()))
        .add_service(StorageServer::new(api.clone()))
        .add_service(ImportsServer::new(api.clone()))
        .add_service(HostImportsServer::new(api.clone()))
        .add_service(ContainerImagesServer::new(api.clone()))
        .add_service(VolumesServer::new(api.clone()))
        .add_service(WebServer::new(api.clone()))
}

/// Records calls in the node's audit log, once it belongs to a cluster.
fn recorder(api: &Api) -> Recorder {
    let (api, downloads) = (api.clone(), api.audit.clone());
    Recorder::new(move |entry| {
        if let (Ok(_), Some(log)) = (api.node(), &api.audit) {
            log.record(entry);
        }
    })
    .with_downloads_in(downloads)
}

/// The client services for the HTTPS gateway. Only here do a request's headers say who calls.
pub(crate) fn web_backend(api: Api, node: &Arc<Node>) -> web::Backend {
    let guard = Guard::new(node.access.clone(), &node.config.socket_path());
    let guarded = guard.confirming(node.store.clone()).layer(client_routes(&api, None));
    let services = web::Backend::new(recorder(&api).layer(guarded));
    let logins = Logins::new(&node.access, &node.store);
    let store = node.store.clone();
    web::Backend::new(tower::service_fn(move |request: http::Request<tonic::body::Body>| {
        let (logins, mut services, store) = (logins.clone(), services.clone(), store.clone());
        let is_page = request.headers().contains_key(web::PAGE_HEADER);
        let answer = async move {
            let (mut parts, body) = request.into_parts();
            identify(&logins, &mut parts).await;
            std::future::poll_fn(|cx| services.poll_ready(cx)).await?;
            services.call(http::Request::from_parts(parts, body)).await
        };
        async move {
            if !is_page {
                return answer.await;
            }
            // A page reads again by itself, so it is better off with a quick failure.
            let fenced = store.fenced(cluster::Consistency::Stale).await.unwrap_or_default();
            let outage = store.cluster().outage(fenced.into_keys().collect()).await;
            outage.skip(answer).await
        }
    }))
}

/// Why a port is not served (any more).
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// This node's certificate or key cannot be used.
    #[error("TLS: {0}")]
    Tls(String),
    /// The transport.
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
}

/// Serves members and clients on the api port, until `stop`.
///
/// # Errors
/// [`ServeError`].
pub async fn serve_members(
    api: Api,
    node: Arc<Node>,
    listener: TcpListener,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let cluster = node.cluster().clone();
    let recorder = recorder(&api);
    let routes = client_routes(&api, None).add_service(PeerServer::new(api.clone()));
    let routes = routes.add_service(MigrationSourceServer::new(api.clone()));
    let routes = routes.add_service(PoolPeerServer::new(api)).add_service(cluster.raft_service());
    let incoming =
        cluster.incoming(listener).map_err(|error| ServeError::Tls(error.to_string()))?;
    let admit = InterceptorLayer::new(move |request: Request<()>| {
        cluster.admit(&request)?;
        Ok(request)
    });
    let guard = Guard::new(node.access.clone(), &node.config.socket_path());
    let guard = guard.confirming(node.store.clone());
    let watches = node.config.limits.client_watches;
    let serve = server(watches).layer(admit).layer(recorder).layer(guard).add_routes(routes);
    Ok(serve.serve_with_incoming_shutdown(incoming, stop.cancelled()).await?)
}

/// Serves enrolment, until `stop`.
///
/// # Errors
/// [`ServeError`].
pub async fn serve_enrolment(
    node: Arc<Node>,
    listener: TcpListener,
    stop: CancellationToken,
) -> Result<(), ServeError> {
    let cluster = node.cluster().clone();
    let incoming =
        cluster.enrol_incoming(listener).map_err(|error| ServeError::Tls(error.to_string()))?;
    let routes = Routes::new(cluster.enrolment_service());
    // Strangers, who may say nothing for ever: all that one has to do here takes a moment.
    let serve = server(0)
        .max_connection_age(STRANGER_LIMIT)
        .max_connection_age_grace(STRANGER_LIMIT)
        .add_routes(routes);
    Ok(serve.serve_with_incoming_shutdown(incoming, stop.cancelled()).await?)
}

/// Why the local socket cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Another agent serves there.
    #[error("{0} is served by another node-agent: give each agent its own run directory")]
    InUse(std::path::PathBuf),
    /// The system refused.
    #[error("cannot create the local socket {path}: {source}")]
    Io {
        /// Where.
        path: std::path::PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

/// Makes the local socket, for root only.
///
/// # Errors
/// [`SocketError`].
pub async fn bind_local(path: &Path) -> Result<UnixListener, SocketError> {
    let io = |source| SocketError::Io { path: path.to_owned(), source };
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(io)?;
    }
    if tokio::net::UnixStream::connect(path).await.is_ok() {
        return Err(SocketError::InUse(path.to_owned()));
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(io(error)),
        Ok(()) | Err(_) => {}
    }
    // Never open to others, not even between making it and changing its mode.
    let before = nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o177));
    let bound = UnixListener::bind(path);
    nix::sys::stat::umask(before);
    let listener = bound.map_err(io)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map_err(io)?;
    Ok(listener)
}

/// Serves root on this machine, until `stop`. The guard checks the peer credentials with each request. `watches`: how many
/// clients may have.
///
/// # Errors
/// The transport's.
pub async fn serve_local(
    api: Api,
    former: Arc<dyn Former>,
    guard: Guard,
    listener: UnixListener,
    watches: usize,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let routes = client_routes(&api, Some(former));
    let incoming = UnixListenerStream::new(listener);
    let serve = server(watches).layer(recorder(&api)).layer(guard).add_routes(routes);
    serve.serve_with_incoming_shutdown(incoming, stop.cancelled()).await
}
