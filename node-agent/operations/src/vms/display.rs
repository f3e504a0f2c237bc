//! The graphical console of a VM that runs on this node: RFB sessions, screenshots and typed keys.

use cluster::Consistency;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use proto::record::Phase;
use proto::v1::{ScreenPart, ScreenshotResponse, SendKeysRequest};
use proto::{GuestOs, KeyboardLayout, Level, Name, Reason};

use super::Vms;
use crate::failure::Failure;
use crate::peers::is_transport_error;
use crate::store::lenient;
use crate::supervisor::VmError;

/// Starts an RFB session, and returns the server's bytes.
pub async fn connect(
    vms: &Vms,
    vm: &Name,
    input: impl Stream<Item = Vec<u8>> + Send + 'static,
) -> Result<BoxStream<'static, Result<Vec<u8>, Failure>>, Failure> {
    let layout = layout_for_vmm(vms, vm, None, Consistency::Stale).await?;
    let output = vms.supervisor.connect_display_with_layout(vm, &layout, input).await;
    let output = output.map_err(|error| explain(vms, vm, error))?;
    let (vms, vm) = (vms.clone(), vm.clone());
    Ok(output.map(move |data| data.map_err(|error| explain(&vms, &vm, error))).boxed())
}

/// The current screen as a PNG image.
pub async fn screenshot(vms: &Vms, vm: &Name) -> Result<ScreenshotResponse, Failure> {
    let screen = vms.supervisor.read_screen(vm).await.map_err(|error| explain(vms, vm, error))?;
    let (width, height) = (screen.width, screen.height);
    let encoded = tokio::task::spawn_blocking(move || encode(&screen)).await;
    let png = encoded.map_err(Failure::internal)?.map_err(|cause| {
        Failure::new(Reason::VmProcessFailed, format!("VM `{vm}` sent an invalid screen: {cause}"))
    })?;
    Ok(ScreenshotResponse { png, width, height })
}

/// The layout that a request asks for. Check it before forwarding: an older node would ignore it.
pub fn requested_layout(
    vms: &Vms,
    request: &SendKeysRequest,
) -> Result<Option<KeyboardLayout>, Failure> {
    let word = request.keyboard.as_str();
    if word.is_empty() {
        return Ok(None);
    }
    let layout = KeyboardLayout::from_word(word).ok_or_else(|| {
        Failure::new(Reason::InvalidArgument, format!("unknown keyboard layout `{word:.32}`"))
            .with_remedy(format!("use one of {}", KeyboardLayout::WORDS.join(", ")))
    })?;
    if vms.store.cluster().level() < Level::TWO {
        let cause = "keyboard layouts need feature level 2";
        return Err(Failure::new(Reason::FeatureLevelTooLow, cause)
            .with_remedy("see `clusterctl cluster upgrade status`"));
    }
    Ok(Some(layout))
}

/// The VMM's name of the requested layout, or else of the document's.
async fn layout_for_vmm(
    vms: &Vms,
    vm: &Name,
    requested: Option<KeyboardLayout>,
    consistency: Consistency,
) -> Result<String, Failure> {
    let document = vms.store.document(vm, consistency).await?;
    let spec = document.and_then(|document| lenient::vm_spec(&document.value).ok());
    let (stated, os) = spec.map_or((None, None), |spec| (spec.keyboard, spec.os));
    let layout = requested.or(stated).unwrap_or(KeyboardLayout::Us);
    let has_variant = layout != KeyboardLayout::Us && os == Some(GuestOs::Windows);
    Ok(format!("{}{}", layout.word(), if has_variant { ":windows" } else { "" }))
}

/// Types the text, then presses the keys.
pub async fn send_keys(vms: &Vms, vm: &Name, request: SendKeysRequest) -> Result<(), Failure> {
    if request.keys.is_empty() && request.text.is_empty() {
        return Err(Failure::new(Reason::InvalidArgument, "the request has no keys and no text"));
    }
    let requested = requested_layout(vms, &request)?;
    let keyboard = layout_for_vmm(vms, vm, requested, vms.store.freshest()).await?;
    if keyboard != KeyboardLayout::Us.word() {
        let is_known = vms.supervisor.knows_layout(vm, &keyboard).await;
        if !is_known.map_err(|error| explain(vms, vm, error))? {
            let cause = format!("VM `{vm}` runs an old VMM, which types only the US layout");
            return Err(Failure::new(Reason::FailedPrecondition, cause)
                .with_remedy(format!("renew it with `clusterctl vm refresh {vm}`")));
        }
    }
    let request = SendKeysRequest { keyboard, ..request };
    vms.supervisor.send_keys(vm, request).await.map_err(|error| match error {
        // Not `unavailable`: a client that retries would type the first keys twice.
        VmError::Process { status, .. } if is_transport_error(&status) => {
            let cause = format!("VM `{vm}` stopped or migrated while the keys were typed");
            Failure::new(Reason::WrongState, cause)
                .with_remedy("check its screen before you send them again")
        }
        error => explain(vms, vm, error),
    })
}

fn encode(screen: &ScreenPart) -> Result<Vec<u8>, String> {
    let (width, height) = (screen.width, screen.height);
    if u128::from(width) * u128::from(height) * 3 != screen.rgb.len() as u128 {
        return Err(format!("{} bytes for {width}x{height} pixels", screen.rgb.len()));
    }
    let failed = |error: png::EncodingError| error.to_string();
    let mut image = Vec::new();
    let mut encoder = png::Encoder::new(&mut image, width, height);
    encoder.set_color(png::ColorType::Rgb);
    encoder.set_depth(png::BitDepth::Eight);
    encoder.set_compression(png::Compression::Fast);
    let mut writer = encoder.write_header().map_err(failed)?;
    writer.write_image_data(&screen.rgb).map_err(failed)?;
    writer.finish().map_err(failed)?;
    Ok(image)
}

fn explain(vms: &Vms, vm: &Name, error: VmError) -> Failure {
    let phase = vms.board.get(vm).map(|placement| placement.value.phase);
    let moving = || {
        Failure::new(Reason::Unavailable, format!("VM `{vm}` is starting, stopping or migrating"))
            .with_remedy("try again")
    };
    match error {
        VmError::NotRunning(_) if phase.is_some_and(is_active) => moving(),
        VmError::NotRunning(_) => {
            Failure::new(Reason::WrongState, format!("VM `{vm}` is not running"))
                .with_remedy(format!("start it with `clusterctl vm start {vm}`"))
        }
        // Only a VMM without the Q35 machine lacks the service.
        error if error.is_unimplemented() => {
            let cause = format!("VM `{vm}` was started without a display");
            Failure::new(Reason::FailedPrecondition, cause).with_remedy(
                "set `machine = \"q35\"` and `display = \"vga\"`, then stop and start it",
            )
        }
        VmError::Process { status, .. } if is_transport_error(&status) => moving(),
        VmError::Process { status, .. } => {
            Failure::new(Reason::of(&status), format!("VM `{vm}`: {}", status.message()))
        }
        error => error.into(),
    }
}

/// Whether the VM has a process on some node, or is about to.
fn is_active(phase: Phase) -> bool {
    !matches!(phase, Phase::Stopped | Phase::Error | Phase::Unplaceable | Phase::Frozen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_screenshot_decodes_to_the_same_pixels() {
        let screen = ScreenPart { width: 3, height: 2, rgb: (0..18).collect() };
        let image = std::io::Cursor::new(encode(&screen).unwrap());
        let mut pixels = [0; 18];
        let info = png::Decoder::new(image).read_info().unwrap().next_frame(&mut pixels).unwrap();
        assert_eq!((info.width, info.height, pixels.to_vec()), (3, 2, screen.rgb));
    }

    #[test]
    fn a_screen_whose_size_is_wrong_is_refused() {
        for (width, height, bytes) in [(0, 0, 0), (3, 2, 17), (u32::MAX, u32::MAX, 3)] {
            assert!(encode(&ScreenPart { width, height, rgb: vec![0; bytes] }).is_err());
        }
    }
}
