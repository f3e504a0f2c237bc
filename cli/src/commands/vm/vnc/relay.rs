//! One RFB session with the cluster, and the copying between it and a viewer.

use std::time::{Duration, Instant};

use proto::v1;
use proto::v1::displays_client::DisplaysClient;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

use crate::connect::Session;
use crate::failure::Failure;

/// A viewer that reconnects at the end of a migration can be ahead of the nodes.
const RETRY_LIMIT: Duration = Duration::from_secs(10);
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// For the last input of a viewer that has left to reach the VM.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);
/// A client's version, and its choice of the security type None.
const CLIENT_SECURITY: &[u8] = b"RFB 003.008\n\x01";
/// The server's version, its list of one security type, and the result.
const SERVER_SECURITY_BYTES: usize = 12 + 2 + 4;

#[derive(Debug)]
pub(super) struct Display {
    what: String,
    input: mpsc::Sender<v1::DisplayInput>,
    output: Streaming<v1::DisplayOutput>,
    /// Bytes of the output that the viewer must not see.
    skipped: usize,
}

impl Display {
    pub(super) async fn open(session: &Session, vm: &str) -> Result<Self, Failure> {
        let what = format!("show the display of vm {vm}");
        let mut client = DisplaysClient::new(session.channel.clone());
        let begin = Instant::now();
        loop {
            let (input, messages) = mpsc::channel(16);
            // The channel is new and has room: this cannot fail.
            let _ = input.try_send(v1::DisplayInput { vm: vm.to_owned(), data: Vec::new() });
            let opened = client.connect_display(ReceiverStream::new(messages));
            let failure = match session.call(&what, opened).await {
                Ok(output) => return Ok(Self { what, input, output, skipped: 0 }),
                Err(failure) => failure,
            };
            if failure.code != Some(Code::Unavailable) || begin.elapsed() > RETRY_LIMIT {
                return Err(failure);
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    /// Does the security handshake for a viewer that has done its own with this program.
    pub(super) async fn skip_security(&mut self) {
        self.skipped = SERVER_SECURITY_BYTES;
        // If the call has ended, its output says why.
        let _ = self.input.send(message(CLIENT_SECURITY)).await;
    }

    /// Copies in both directions until either side closes.
    pub(super) async fn relay(self, viewer: impl AsyncRead + AsyncWrite) -> Result<(), Failure> {
        let Self { what, input, mut output, mut skipped } = self;
        let (mut reader, mut writer) = tokio::io::split(viewer);
        let sending = async move {
            let mut buffer = vec![0; 16 << 10];
            while let Ok(count @ 1..) = reader.read(&mut buffer).await {
                if input.send(message(&buffer[..count])).await.is_err() {
                    break;
                }
            }
            // The VM ends the output after it has read all input. Cancelling could lose keys.
            drop(input);
            tokio::time::sleep(DRAIN_LIMIT).await;
        };
        let receiving = async move {
            loop {
                let data = match output.message().await {
                    Ok(Some(received)) => received.data,
                    Ok(None) => return Ok(()),
                    Err(status) => return Err(Failure::status(&what, &status)),
                };
                let hidden = skipped.min(data.len());
                skipped -= hidden;
                // The reader notices a viewer that has left.
                let _ = writer.write_all(&data[hidden..]).await;
            }
        };
        tokio::select! {
            () = sending => Ok(()),
            outcome = receiving => outcome,
        }
    }
}

fn message(data: &[u8]) -> v1::DisplayInput {
    v1::DisplayInput { vm: String::new(), data: data.to_vec() }
}
