//! Answers lines: `echo …` (the same line back), `boot-id`, `uptime` (milliseconds), `hold MIB` (of memory), `status`
//! (JSON of [`tests::guest::client::Status`]), `look` (the same, after another look at the second disk, and with all CPUs
//! that there are), `check` (the same, after a look at all of the memory that it keeps checking), `hang` (pets its watchdog
//! no more, and stops its guest agent). Under load: `disk` (JSON of [`tests::guest::load::DiskLoad`]), `take` (all that
//! follows; then how many bytes that was), `give` (sends until nobody listens), `back` (sends back all that follows).
//! `fill MIB` writes that much to the start of the first disk, `overwrite MIB` to its end, and `discard` discards the whole
//! disk; all answer `done`. `extents REQUEST` works on the first disk: see [`tests::guest::extents`].

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use crate::{Shared, agent, boot_id, clock_ns, cpus, load, memory};

/// Longest line, bytes.
const LINE_MAX: u64 = 4096;

/// Serves for ever, a thread for each connection.
pub(crate) fn serve(shared: &Arc<Shared>) -> io::Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", tests::guest::PORT))?;
    println!("guest-probe: serving {} ms after boot", clock_ns(libc::CLOCK_BOOTTIME) / 1_000_000);
    for stream in listener.incoming() {
        let Ok(stream) = stream else { continue };
        let shared = Arc::clone(shared);
        thread::spawn(move || {
            // A client that went away needs no answer.
            let _ = stream
                .set_nodelay(true)
                .and_then(|()| stream.try_clone())
                .and_then(|from| converse(&shared, from, stream));
        });
    }
    Ok(())
}

fn outcome_of(result: io::Result<()>) -> String {
    result.map_or_else(|error| format!("error: the disk: {error}\n"), |()| "done\n".to_owned())
}

/// Answers what comes, to the end of it.
pub(crate) fn converse(shared: &Shared, from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut reader = BufReader::new(from);
    loop {
        let mut line = String::new();
        if reader.by_ref().take(LINE_MAX).read_line(&mut line)? == 0 {
            return Ok(());
        }
        let answer = match line.trim_end() {
            echo if echo.starts_with("echo ") => line,
            "boot-id" => format!("{}\n", boot_id()),
            "uptime" => format!("{}\n", clock_ns(libc::CLOCK_BOOTTIME) / 1_000_000),
            asked @ ("status" | "look" | "check") => {
                match asked {
                    "look" => {
                        cpus::use_all();
                        shared.look_at_second_disk();
                    }
                    "check" => memory::check_at_once(shared),
                    _ => {}
                }
                format!("{}\n", serde_json::to_string(&shared.status())?)
            }
            hold if hold.starts_with("hold ") => {
                let mib = hold["hold ".len()..].parse().map_err(io::Error::other)?;
                memory::hold(shared, mib);
                format!("holding {mib} MiB\n")
            }
            "hang" => {
                shared.hangs.store(true, Ordering::Relaxed);
                agent::stop();
                "hanging\n".to_owned()
            }
            "disk" => match load::on_disk() {
                Ok(load) => format!("{}\n", serde_json::to_string(&load)?),
                Err(error) => format!("error: the disk: {error}\n"),
            },
            fill if fill.starts_with("fill ") => {
                let mib = fill["fill ".len()..].parse().map_err(io::Error::other)?;
                outcome_of(load::fill(mib))
            }
            overwrite if overwrite.starts_with("overwrite ") => {
                let mib = overwrite["overwrite ".len()..].parse().map_err(io::Error::other)?;
                outcome_of(load::overwrite(mib))
            }
            extents if extents.starts_with("extents ") => {
                let request = &extents["extents ".len()..];
                outcome_of(tests::guest::extents::perform("/dev/vda".as_ref(), request).map(drop))
            }
            "discard" => outcome_of(load::discard()),
            "take" => format!("{}\n", load::take(&mut reader)?),
            "give" => return load::give(&mut to),
            "back" => return load::send_back(&mut reader, &mut to),
            other => format!("error: unknown command {other:?}\n"),
        };
        to.write_all(answer.as_bytes())?;
    }
}
