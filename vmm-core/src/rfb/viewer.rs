//! One viewer's connection: the handshake, and the messages that it sends.

use std::io::{self, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use super::encode::{NATIVE_FORMAT, PixelFormat};
use super::seat::Seat;
use super::updates::{self, Shared};
use super::{CHORDS_MAX, Display, Layout, lock};
use crate::threads::{self, Kind};

const HANDSHAKE_LIMIT: Duration = Duration::from_secs(60);
const SECURITY_NONE: u8 = 1;
/// Viewers list about 30.
const ENCODINGS_MAX: usize = 256;

const SET_PIXEL_FORMAT: u8 = 0;
const SET_ENCODINGS: u8 = 2;
const UPDATE_REQUEST: u8 = 3;
const KEY_EVENT: u8 = 4;
const POINTER_EVENT: u8 = 5;
const CUT_TEXT: u8 = 6;
/// Its subtype 0 is the extended key event.
const QEMU_MESSAGE: u8 = 255;

/// Serves the viewer until it leaves or breaks the protocol.
pub(super) fn serve(display: &Display, stream: &Arc<UnixStream>, name: &str, layout: Layout) {
    let shared = Arc::new(Shared::default());
    if let Err(error) = converse(display, stream, name, layout, &shared) {
        tracing::debug!(%error, "a viewer of the display left");
    }
    shared.change(|wishes| wishes.closed = true);
    let _ = stream.shutdown(Shutdown::Both);
}

fn converse(
    display: &Display,
    stream: &Arc<UnixStream>,
    name: &str,
    layout: Layout,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    let mut input = BufReader::new(stream.as_ref());
    stream.set_read_timeout(Some(HANDSHAKE_LIMIT))?;
    negotiate(&mut input, stream)?;
    stream.set_read_timeout(None)?;
    let size = display.screenshot().size();
    shared.change(|wishes| wishes.size = size);
    introduce(stream, size, name)?;

    let (screen, own, output) =
        (Arc::clone(&display.0.screen), Arc::clone(shared), Arc::clone(stream));
    threads::spawn(Kind::Helper, "rfb-output", move || {
        if let Err(error) = updates::send(screen.as_ref(), &own, &output) {
            tracing::debug!(%error, "cannot write to a viewer of the display");
        }
        let _ = output.shutdown(Shutdown::Both);
    })?;
    let mut seat = Seat::new(display.clone(), layout);
    loop {
        handle_message(&mut input, shared, &mut seat)?;
    }
}

fn take<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// RFC 6143, sections 7.1 and 7.3.1, and appendix A for the older versions.
fn negotiate(input: &mut impl Read, mut output: &UnixStream) -> io::Result<()> {
    output.write_all(b"RFB 003.008\n")?;
    let version: [u8; 12] = take(input)?;
    match version.strip_prefix(b"RFB 003.") {
        Some(minor @ (b"007\n" | b"008\n")) => {
            output.write_all(&[1, SECURITY_NONE])?;
            if take::<1>(input)? != [SECURITY_NONE] {
                return Err(invalid("the viewer chose a security type that was not offered"));
            }
            if minor == b"008\n" {
                output.write_all(&[0; 4])?;
            }
        }
        Some(_) => output.write_all(&[0, 0, 0, SECURITY_NONE])?,
        None => return Err(invalid("the viewer does not speak RFB 3")),
    }
    // A viewer that asks for exclusive access shares the display all the same.
    take::<1>(input).map(drop)
}

/// The message ServerInit.
fn introduce(mut output: &UnixStream, (width, height): (u16, u16), name: &str) -> io::Result<()> {
    let mut message = [width.to_be_bytes(), height.to_be_bytes()].concat();
    message.extend(NATIVE_FORMAT);
    message.extend(u32::try_from(name.len()).map_err(io::Error::other)?.to_be_bytes());
    message.extend_from_slice(name.as_bytes());
    output.write_all(&message)
}

/// RFC 6143, section 7.5.
fn handle_message(input: &mut impl Read, shared: &Shared, seat: &mut Seat) -> io::Result<()> {
    let [kind] = take(input)?;
    match kind {
        SET_PIXEL_FORMAT => {
            let [_, _, _, wire @ ..] = take::<19>(input)?;
            let format = PixelFormat::parse(wire).ok_or_else(|| invalid("invalid pixel format"))?;
            shared.change(|wishes| (wishes.format, wishes.whole) = (format, true));
        }
        SET_ENCODINGS => {
            let [_, count @ ..] = take::<3>(input)?;
            let all = (0..u16::from_be_bytes(count)).map(|_| take(input).map(i32::from_be_bytes));
            let mut encodings = all.collect::<io::Result<Vec<i32>>>()?;
            encodings.truncate(ENCODINGS_MAX);
            shared.change(|wishes| wishes.encodings = encodings);
        }
        UPDATE_REQUEST => {
            // Updates cover the whole screen, whatever part was asked for.
            let [incremental, ..] = take::<9>(input)?;
            shared.change(|wishes| {
                wishes.requested = true;
                wishes.whole |= incremental == 0;
            });
        }
        KEY_EVENT => {
            let [down, _, _, keysym @ ..] = take::<7>(input)?;
            seat.key(u32::from_be_bytes(keysym), 0, down != 0);
        }
        POINTER_EVENT => {
            let [mask] = take(input)?;
            let at = (u16::from_be_bytes(take(input)?), u16::from_be_bytes(take(input)?));
            let size = lock(&shared.wishes).size;
            seat.point(mask, at, size);
        }
        CUT_TEXT => {
            let [_, _, _, length @ ..] = take::<7>(input)?;
            let mut rest = input.by_ref().take(u32::from_be_bytes(length).into());
            // One byte over the limit is kept, so that a longer text is refused and not cut off.
            let mut text = Vec::new();
            rest.by_ref().take(CHORDS_MAX as u64 + 1).read_to_end(&mut text)?;
            io::copy(&mut rest, &mut io::sink())?;
            seat.set_clipboard(&text);
        }
        QEMU_MESSAGE => {
            let [0, _, down] = take::<3>(input)? else {
                return Err(invalid("unknown QEMU message"));
            };
            let keysym = u32::from_be_bytes(take(input)?);
            seat.key(keysym, u32::from_be_bytes(take(input)?), down != 0);
        }
        _ => return Err(invalid("unknown message")),
    }
    if [KEY_EVENT, POINTER_EVENT, QEMU_MESSAGE].contains(&kind) {
        shared.change(|wishes| wishes.active = true);
    }
    Ok(())
}
