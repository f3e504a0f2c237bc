//! The graphical console, for the agent: RFB sessions, screenshots and typed keys.

use std::io;
use std::sync::{Arc, Weak};

use futures::stream::{BoxStream, StreamExt as _, iter, unfold};
use proto_internal::v1::vm_display_server::VmDisplay;
use proto_internal::v1::{
    DisplayInput, DisplayOutput, ScreenPart, ScreenshotRequest, SendKeysRequest, SendKeysResponse,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::task::JoinSet;
use tonic::{Request, Response, Status, Streaming};
use vmm_core::rfb::{self, Chord, Display, DisplayError, KeyError, Layout};

use super::control::{Control, Phase, internal};

/// The request header of `ConnectDisplay` that names the layout for the viewer's clipboard.
pub const KEYBOARD_HEADER: &str = "holdfast-keyboard";

const CHUNK_BYTES: usize = 64 << 10;
const PART_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Service(pub(super) Arc<Control>);

impl Service {
    /// Runs `action` on a blocking thread, if the VM has a display and runs in this process.
    async fn with_display<T: Send + 'static>(
        &self,
        action: impl FnOnce(&Control, &Display) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let control = Arc::clone(&self.0);
        let done = tokio::task::spawn_blocking(move || {
            let display = control.machine.display().ok_or_else(|| {
                Status::failed_precondition(
                    "the VM was started without a display: set `machine = \"q35\"` and `display = \
                     \"vga\"`, then stop and start it",
                )
            })?;
            // Reading video memory before it has arrived would hide it from post-copy.
            let runs_here = matches!(
                control.state().phase,
                Phase::Live | Phase::MovingOut { .. } | Phase::AwaitingCommit { .. }
            );
            if !runs_here {
                return Err(Status::unavailable("the VM is migrating or stopping: try again"));
            }
            action(&control, &display)
        });
        done.await.map_err(|error| internal(&error))?
    }
}

#[tonic::async_trait]
impl VmDisplay for Service {
    type ConnectDisplayStream = BoxStream<'static, Result<DisplayOutput, Status>>;

    async fn connect_display(
        &self,
        request: Request<Streaming<DisplayInput>>,
    ) -> Result<Response<Self::ConnectDisplayStream>, Status> {
        let named = request.metadata().get(KEYBOARD_HEADER).and_then(|name| name.to_str().ok());
        let layout = named.and_then(Layout::from_name).unwrap_or(Layout::US);
        let failed = |error: io::Error| internal(&error);
        let (ours, theirs) = std::os::unix::net::UnixStream::pair().map_err(failed)?;
        ours.set_nonblocking(true).map_err(failed)?;
        let (reader, writer) = UnixStream::from_std(ours).map_err(failed)?.into_split();
        self.with_display(move |control, display| {
            display.serve_with_layout(theirs, control.name.as_ref(), layout).map_err(refused)
        })
        .await?;
        // Ends when the output is dropped, which closes the socket.
        let mut input = JoinSet::new();
        input.spawn(forward(request.into_inner(), writer));
        let output = unfold((reader, input), |(mut reader, input)| async move {
            let mut data = Vec::with_capacity(CHUNK_BYTES);
            let count = reader.read_buf(&mut data).await.ok()?;
            (count > 0).then_some((Ok::<_, Status>(DisplayOutput { data }), (reader, input)))
        });
        Ok(Response::new(output.boxed()))
    }

    type ReadScreenStream = BoxStream<'static, Result<ScreenPart, Status>>;

    async fn read_screen(
        &self,
        _: Request<ScreenshotRequest>,
    ) -> Result<Response<Self::ReadScreenStream>, Status> {
        let parts = self.with_display(|_, display| {
            let frame = display.screenshot();
            let (width, height) = (u32::from(frame.width), u32::from(frame.height));
            let part = |rgb: &[u8]| ScreenPart { width, height, rgb: rgb.to_vec() };
            Ok(frame.rgb().chunks(PART_BYTES).map(part).collect::<Vec<_>>())
        });
        let parts = parts.await?;
        Ok(Response::new(iter(parts).map(Ok::<ScreenPart, Status>).boxed()))
    }

    async fn send_keys(
        &self,
        request: Request<SendKeysRequest>,
    ) -> Result<Response<SendKeysResponse>, Status> {
        let request = request.into_inner();
        let layout = match request.keyboard.as_str() {
            "" => Layout::US,
            name => Layout::from_name(name).ok_or_else(|| {
                Status::failed_precondition(
                    "its VMM lacks this layout: use `clusterctl vm refresh`",
                )
            })?,
        };
        let chords = chords(&request, layout);
        let chords = chords.map_err(|error| Status::invalid_argument(error.to_string()))?;
        // Dropped with this future if the caller goes away.
        let caller = Arc::new(());
        let present: Weak<()> = Arc::downgrade(&caller);
        self.with_display(move |control, display| {
            control.must_have_space()?;
            if control.state().paused {
                return Err(Status::failed_precondition("the VM is paused: resume it first"));
            }
            display.send_keys(&chords, rfb::HOLD, &|| present.strong_count() == 0).map_err(refused)
        })
        .await?;
        drop(caller);
        Ok(Response::new(SendKeysResponse { keyboard: request.keyboard }))
    }
}

/// Passes on what the viewer sends. Its end ends the session.
async fn forward(mut input: Streaming<DisplayInput>, mut writer: OwnedWriteHalf) {
    while let Ok(Some(message)) = input.message().await {
        if writer.write_all(&message.data).await.is_err() {
            return;
        }
    }
}

/// The text, then the keys. Nothing is typed unless all of it is valid.
fn chords(request: &SendKeysRequest, layout: Layout) -> Result<Vec<Chord>, KeyError> {
    let mut chords = layout.chords_of_text(&request.text)?;
    for key in &request.keys {
        chords.extend(layout.chords_of_key(key)?);
    }
    Ok(chords)
}

fn refused(error: DisplayError) -> Status {
    match error {
        DisplayError::TooManyViewers => Status::resource_exhausted(error.to_string()),
        DisplayError::TooManyKeys(_) => Status::invalid_argument(error.to_string()),
        DisplayError::Closed => Status::unavailable(error.to_string()),
        // Not `unavailable`: a client that retries would type the first keys twice.
        DisplayError::Busy | DisplayError::NotRead { .. } => {
            Status::failed_precondition(error.to_string())
        }
        _ => internal(&error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_vmm_has_each_layout_that_a_document_can_name() {
        for word in proto_types::KeyboardLayout::WORDS {
            assert_eq!(Layout::from_name(word).map(Layout::name), Some(*word));
        }
    }
}
