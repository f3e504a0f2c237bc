//! What a helper VM or a container's init sends to its node: frames, or a message on each line.

#![no_main]

mod failure;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/backups/files/page.rs"]
mod page;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/backups/files/paths.rs"]
mod paths;

use libfuzzer_sys::fuzz_target;
use proto_guest::{Decoder, Frame, container, helper};

fuzz_target!(|data: &[u8]| {
    let mut rest = data;
    let frames: Vec<_> = std::iter::from_fn(|| Frame::read(&mut rest).ok().flatten()).collect();
    assert_eq!(decoded(data), frames);

    let lines = data.split(|byte| *byte == b'\n').map(|line| Frame::Message(line.to_vec()));
    for frame in frames.into_iter().chain(lines) {
        let _ = frame.parse::<container::Reply>();
        if let Ok(reply) = frame.parse::<helper::Reply>() {
            check(reply);
        }
    }
});

/// The frames up to the first error, from bytes that arrive in pieces.
fn decoded(data: &[u8]) -> Vec<Frame> {
    let (mut decoder, mut frames) = (Decoder::default(), Vec::new());
    for piece in data.chunks(1 + data.len() % 16) {
        decoder.push(piece);
        loop {
            match decoder.frame() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(_) => return frames,
            }
        }
    }
    frames
}

/// Users see the names of a backup's volumes and files, and join them into paths.
fn check(reply: helper::Reply) {
    let is_plain = |text: &str| !text.contains(char::is_control);
    let is_name = |text: &str| is_plain(text) && !text.contains('/');
    match reply {
        helper::Reply::Entries { entries } => {
            let mut page = page::Page::new(1, 4);
            page.add(entries);
            assert!(page.entries.len() <= 4);
            assert!(page.entries.iter().all(|it| is_name(&it.name) && is_plain(&it.link_target)));
        }
        helper::Reply::Volumes { volumes } => {
            let volumes: Vec<_> =
                volumes.into_iter().map(|it| paths::Volume::new(it, &[0, 2])).collect();
            for shown in volumes.iter().map(|volume| &volume.shown) {
                assert!(is_name(&shown.name) && is_plain(&shown.file_system));
                assert!(is_plain(&shown.label) && is_plain(&shown.obstacle));
                let components = paths::components(&shown.name).unwrap_or_default();
                let _ = paths::locate(&volumes, &components);
            }
        }
        _ => {}
    }
}
