//! Writes a numbered record to the disk at a steady pace, past the page cache, each one synced
//! before the next. After a boot it goes on where the last one stopped.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::UdpSocket;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use tests::guest::ANNOUNCE_PORT;
use tests::guest::records::{Record, SIZE};

use crate::{Shared, boot_id, clock_ns, setting};

const DISK: &str = "/dev/vda";

/// A sector where direct I/O may take it from.
#[repr(align(4096))]
struct Sector([u8; SIZE]);

/// Until the disk is full or fails; without a disk, not at all.
pub(crate) fn keep_writing(shared: &Shared, every_ms: u64) -> io::Result<()> {
    if every_ms == 0 || !std::path::Path::new(DISK).exists() {
        return Ok(());
    }
    let last = find_last(File::open(DISK)?)?;
    let flags = libc::O_DIRECT | libc::O_SYNC;
    let disk = OpenOptions::new().write(true).custom_flags(flags).open(DISK)?;
    let boot_id = boot_id_bytes();
    let mut number = last.map_or(0, |record| record.number);
    let boots_before = last.map_or(0, |record| record.boots_before + 1);
    let announcer = (setting("probe.announce", 0) == 1).then(announcer).transpose()?;
    loop {
        let record = Record {
            number: number + 1,
            boots_before,
            boot_id,
            wall_ns: clock_ns(libc::CLOCK_REALTIME),
            uptime_ns: clock_ns(libc::CLOCK_BOOTTIME),
        };
        let sector = Sector(record.encode());
        let size = u64::try_from(SIZE).map_err(io::Error::other)?;
        disk.write_all_at(&sector.0, number * size)?;
        number += 1;
        if let Some(socket) = &announcer {
            socket.send(format!("{:x} {number}", u128::from_be_bytes(boot_id)).as_bytes())?;
        }
        shared.last_record.store(number, Ordering::Relaxed);
        thread::sleep(Duration::from_millis(every_ms));
    }
}

fn announcer() -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_broadcast(true)?;
    socket.connect(("10.77.0.255", ANNOUNCE_PORT))?;
    Ok(socket)
}

/// With `probe.shutdown-ms=N`, a shutdown takes that long and ends by writing the boot id to the
/// disk's last sector. A test can then tell that the guest had its disk until the end.
pub(crate) fn mark_shutdown() -> io::Result<()> {
    let shutdown_ms = setting("probe.shutdown-ms", 0);
    if shutdown_ms == 0 {
        return Ok(());
    }
    thread::sleep(Duration::from_millis(shutdown_ms));
    let mut disk = OpenOptions::new().write(true).open(DISK)?;
    disk.seek(SeekFrom::End(-i64::try_from(SIZE).map_err(io::Error::other)?))?;
    disk.write_all(boot_id().as_bytes())?;
    disk.sync_all()
}

/// The last of the unbroken row of records at the disk's beginning.
fn find_last(mut disk: File) -> io::Result<Option<Record>> {
    let mut last: Option<Record> = None;
    let mut buffer = vec![0; SIZE * 128];
    loop {
        let count = disk.read(&mut buffer)?;
        for sector in buffer[..count].as_chunks::<SIZE>().0 {
            let next = last.map_or(1, |record| record.number + 1);
            match Record::decode(sector).filter(|record| record.number == next) {
                Some(record) => last = Some(record),
                None => return Ok(last),
            }
        }
        if count == 0 {
            return Ok(last);
        }
    }
}

fn boot_id_bytes() -> [u8; 16] {
    let digits: String = boot_id().chars().filter(|c| *c != '-').collect();
    u128::from_str_radix(&digits, 16).unwrap_or(0).to_be_bytes()
}
