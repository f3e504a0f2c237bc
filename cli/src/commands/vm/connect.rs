//! `clusterctl vm connect`: standard input and output at a port of a guest's.

use proto::v1;
use proto::v1::vms_client::VmsClient;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output;

const CHUNK_BYTES: usize = 64 << 10;

/// Connects until neither side has more to say.
pub(super) async fn run(
    session: &Session,
    client: &mut VmsClient<Channel>,
    vm: String,
    port: u32,
) -> Result<(), Failure> {
    let place = format!("port {port} of vm {vm}");
    let (sender, messages) = mpsc::channel(4);
    // The channel is new and has room: this cannot fail.
    let _ = sender.try_send(v1::PortInput { vm, port, data: Vec::new() });
    let connected = client.connect_port(ReceiverStream::new(messages));
    let mut said = session.call(&format!("connect to {place}"), connected).await?;
    tokio::spawn(send(sender));
    let what = format!("stay connected to {place}");
    session
        .within(&what, async {
            loop {
                match said.message().await {
                    Ok(Some(more)) => output::bytes(&more.data)?,
                    Ok(None) => return Ok(()),
                    Err(status) => return Err(Failure::status(&what, &status)),
                }
            }
        })
        .await
}

/// Sends what comes in. When that ends, so does what is sent, and the guest is told.
async fn send(sender: mpsc::Sender<v1::PortInput>) {
    let mut stdin = tokio::io::stdin();
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(count @ 1..) = stdin.read(&mut buffer).await {
        let data = buffer[..count].to_vec();
        if sender.send(v1::PortInput { data, ..v1::PortInput::default() }).await.is_err() {
            return;
        }
    }
}
