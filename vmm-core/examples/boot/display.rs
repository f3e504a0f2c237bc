//! The graphical console. Each of these flags adds a VGA adapter:
//!
//! - `--vnc SOCKET` serves RFB on a new Unix socket.
//! - `--screenshot FILE` keeps a PNG of the screen there, renewed every second.
//! - `--video-bios FILE` is the adapter's ROM (default: Debian's, if installed).

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use vmm_core::machine::Machine;
use vmm_core::pc::PcConfig;
use vmm_core::rfb::{Display, Frame};

const VIDEO_BIOS: &str = "/usr/share/seabios/vgabios-stdvga.bin";

#[derive(Default)]
pub(crate) struct Options {
    vnc: Option<String>,
    screenshot: Option<String>,
    video_bios: Option<String>,
    /// The display of the machine that runs.
    shown: Shown,
}

type Shown = Arc<Mutex<Option<Arc<Display>>>>;

fn current(shown: &Shown) -> Arc<Display> {
    shown.lock().unwrap().clone().expect("it is set before the threads start")
}

impl Options {
    /// Returns whether the flag is one of these.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> bool {
        let option = match name {
            "--vnc" => &mut self.vnc,
            "--screenshot" => &mut self.screenshot,
            "--video-bios" => &mut self.video_bios,
            _ => return false,
        };
        *option = Some(value.to_owned());
        true
    }

    pub(crate) fn configure(&self, config: &mut PcConfig) -> io::Result<()> {
        config.display |=
            self.vnc.is_some() || self.screenshot.is_some() || self.video_bios.is_some();
        config.video_bios = match &self.video_bios {
            Some(path) => Some(File::open(path)?),
            None => File::open(VIDEO_BIOS).ok(),
        };
        Ok(())
    }

    /// To be called for each machine, once it runs.
    pub(crate) fn serve(&self, machine: &Machine) -> io::Result<()> {
        let Some(display) = machine.display() else { return Ok(()) };
        if self.shown.lock().unwrap().replace(display).is_some() {
            return Ok(());
        }
        if let Some(path) = &self.vnc {
            let (listener, shown) = (UnixListener::bind(path)?, Arc::clone(&self.shown));
            std::thread::spawn(move || {
                for stream in listener.incoming().map_while(Result::ok) {
                    if let Err(error) = current(&shown).serve(stream, "boot") {
                        eprintln!("boot: {error}");
                    }
                }
            });
        }
        if let Some(path) = self.screenshot.clone() {
            let shown = Arc::clone(&self.shown);
            std::thread::spawn(move || {
                if let Err(error) = keep_screenshot(&shown, &path) {
                    eprintln!("boot: {path}: {error}");
                }
            });
        }
        Ok(())
    }
}

fn keep_screenshot(shown: &Shown, path: &str) -> io::Result<()> {
    let (partial, mut written) = (format!("{path}.partial"), Frame::default());
    loop {
        let frame = current(shown).screenshot();
        if frame != written {
            std::fs::write(&partial, png(&frame)?)?;
            std::fs::rename(&partial, path)?;
            written = frame;
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

fn png(frame: &Frame) -> io::Result<Vec<u8>> {
    let mut rows = ZlibEncoder::new(Vec::new(), Compression::fast());
    for row in frame.rgb().chunks(3 * usize::from(frame.width)) {
        rows.write_all(&[0])?;
        rows.write_all(row)?;
    }
    let mut header = [frame.width, frame.height].map(|side| u32::from(side).to_be_bytes()).concat();
    header.extend([8, 2, 0, 0, 0]);
    let mut file = b"\x89PNG\r\n\x1a\n".to_vec();
    for (kind, data) in [(b"IHDR", header), (b"IDAT", rows.finish()?), (b"IEND", Vec::new())] {
        let chunk = [kind.as_slice(), data.as_slice()].concat();
        file.extend(u32::try_from(data.len()).map_err(io::Error::other)?.to_be_bytes());
        file.extend_from_slice(&chunk);
        file.extend(crc32fast::hash(&chunk).to_be_bytes());
    }
    Ok(file)
}
