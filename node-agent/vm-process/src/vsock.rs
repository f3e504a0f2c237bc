//! A connection to a port of the guest's: what comes from the agent goes in, what the guest says comes out.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt as _, unfold};
use proto_internal::v1::{PortInput, PortOutput};
use tokio::task::JoinSet;
use tonic::{Status, Streaming};
use vmm_core::machine::Machine;
use vmm_core::virtio::{VsockError, VsockStream};

/// How long the guest may take to answer: its kernel does, whatever its programs are at.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
const CHUNK_BYTES: usize = 64 << 10;
/// Of sshd.
const SSH_PORT: u32 = 22;

pub(super) type Output = BoxStream<'static, Result<PortOutput, Status>>;

/// Connects; the output ends with the connection, and the connection with the output.
pub(super) async fn connect(
    machine: &Machine,
    mut input: Streaming<PortInput>,
) -> Result<Output, Status> {
    let first = input.message().await?;
    let PortInput { port, data, .. } =
        first.ok_or_else(|| Status::invalid_argument("no port was given"))?;
    let refused = |error| refused(port, error);
    let host = machine.vsock().ok_or_else(|| refused(VsockError::NoDriver))?;
    let stream = Arc::new(host.connect(port).map_err(refused)?);
    let answer = poll_fn(|context| stream.poll_open(context));
    let answer = tokio::time::timeout(ANSWER_LIMIT, answer).await;
    answer.map_err(|_| silent())?.map_err(refused)?;
    // Ends when it is dropped.
    let mut writer = JoinSet::new();
    writer.spawn(write(Arc::clone(&stream), data, input));
    let output = unfold(Some((stream, writer)), |connection| async move {
        let (stream, writer) = connection?;
        let said = poll_fn(|context| stream.poll_read(context, CHUNK_BYTES)).await;
        match said {
            Ok(data) if data.is_empty() => None,
            Ok(data) => Some((Ok(PortOutput { data }), Some((stream, writer)))),
            Err(error) => Some((Err(Status::cancelled(error.to_string())), None)),
        }
    });
    Ok(output.boxed())
}

/// Gives the guest what comes, to the end of it.
async fn write(stream: Arc<VsockStream>, first: Vec<u8>, mut input: Streaming<PortInput>) {
    let mut next = Some(first);
    while let Some(data) = next {
        let mut left = data.as_slice();
        while !left.is_empty() {
            let taken = poll_fn(|context| stream.poll_write(context, left)).await;
            // It takes no more, and may still say something.
            let Ok(taken) = taken else { return };
            left = left.get(taken..).unwrap_or_default();
        }
        next = input.message().await.ok().flatten().map(|message| message.data);
    }
    stream.finish();
}

fn silent() -> Status {
    let seconds = ANSWER_LIMIT.as_secs();
    Status::failed_precondition(format!(
        "the guest has not answered within {seconds} s: it hangs, or the VM is paused (`clusterctl vm resume`)"
    ))
}

/// Why there is no connection, and what to do about it.
fn refused(port: u32, error: VsockError) -> Status {
    match error {
        VsockError::NoDriver => Status::failed_precondition(format!(
            "{error}: wait until it has booted; Linux has the driver as module vmw_vsock_virtio_transport"
        )),
        VsockError::Refused if port == SSH_PORT => Status::failed_precondition(
            "no SSH server in the guest listens on vsock: install one and restart the guest \
             (enough with systemd 256 or newer), or run `socat VSOCK-LISTEN:22,fork,reuseaddr \
             TCP:localhost:22` in the guest",
        ),
        VsockError::Refused => Status::failed_precondition(format!(
            "nothing in the guest listens on vsock port {port}: start a service on it (vsock ports \
             are not TCP ports; `socat VSOCK-LISTEN:{port},fork,reuseaddr TCP:localhost:{port}` \
             forwards one to the other)"
        )),
        VsockError::TooMany => {
            Status::resource_exhausted(format!("{error}: close some of them first"))
        }
        VsockError::Broken => Status::unavailable(format!("{error}: try again")),
    }
}
