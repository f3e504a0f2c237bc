//! A VM's display and keyboard. Each call has its own connection to the VM's process, so that a slow
//! viewer cannot delay the agent's requests.

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use proto::Name;
use proto::v1::vm_display_client::VmDisplayClient;
use proto::v1::{DisplayInput, ScreenPart, ScreenshotRequest, SendKeysRequest};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{Live, Supervisor, VmError, client};

/// For the start of a session, and for a whole screenshot.
const LIMIT: Duration = Duration::from_secs(20);
/// More than the largest mode has. The VM's process is not trusted to stop sending.
const SCREEN_BYTES_MAX: usize = 16 << 20;

fn client_of(live: &Live) -> VmDisplayClient<Channel> {
    VmDisplayClient::new(client::channel(live.files.control_socket()))
}

impl Supervisor {
    /// Starts an RFB session, and returns the server's bytes. `layout` is the VMM's name of the keyboard layout for the
    /// viewer's clipboard.
    pub async fn connect_display_with_layout(
        &self,
        name: &Name,
        layout: &str,
        input: impl Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, VmError>>, VmError> {
        const ACTION: &str = "showing the display";
        let live = self.live(name)?;
        let mut client = client_of(&live);
        let messages = input.map(|data| DisplayInput { vm: String::new(), data });
        let mut request = Request::new(messages);
        if let Ok(layout) = layout.parse::<AsciiMetadataValue>() {
            request.metadata_mut().insert(vm_process::KEYBOARD_HEADER, layout);
        }
        let opened = tokio::time::timeout(LIMIT, client.connect_display(request)).await;
        let opened = opened.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")));
        let output = opened.map_err(|status| live.refused(ACTION, status))?.into_inner();
        let output = output.map(move |message| match message {
            Ok(message) => Ok(message.data),
            Err(status) => Err(live.refused(ACTION, status)),
        });
        Ok(output.boxed())
    }

    /// The whole screen as one part.
    pub async fn read_screen(&self, name: &Name) -> Result<ScreenPart, VmError> {
        let live = self.live(name)?;
        live.answer("reading the screen", LIMIT, join_parts(client_of(&live))).await
    }

    /// Whether the VM's process applies this layout. One of release 0.2.0 would type as on a US keyboard.
    pub async fn knows_layout(&self, name: &Name, layout: &str) -> Result<bool, VmError> {
        let live = self.live(name)?;
        let no_keys = SendKeysRequest { keyboard: layout.to_owned(), ..SendKeysRequest::default() };
        let mut client = client_of(&live);
        let answer = live.answer("typing", LIMIT, client.send_keys(no_keys)).await?;
        Ok(answer.keyboard == layout)
    }

    /// Has no time limit: typing takes as long as the guest needs. Dropping the future stops it.
    pub async fn send_keys(&self, name: &Name, request: SendKeysRequest) -> Result<(), VmError> {
        let live = self.live(name)?;
        let sent = client_of(&live).send_keys(request).await;
        sent.map(drop).map_err(|status| live.refused("typing", status))
    }
}

async fn join_parts(mut client: VmDisplayClient<Channel>) -> Result<Response<ScreenPart>, Status> {
    let mut parts = client.read_screen(ScreenshotRequest::default()).await?.into_inner();
    let mut screen = ScreenPart::default();
    while let Some(part) = parts.message().await? {
        if screen.rgb.len() + part.rgb.len() > SCREEN_BYTES_MAX {
            return Err(Status::internal("the screen is larger than video memory"));
        }
        (screen.width, screen.height) = (part.width, part.height);
        screen.rgb.extend(part.rgb);
    }
    Ok(Response::new(screen))
}
