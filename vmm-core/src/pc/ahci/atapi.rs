//! The commands of an ATAPI CD-ROM drive. The SCSI commands inside a PACKET are those of [`Drive`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::ata::{
    ACTIVE, CHECK_POWER_MODE, EXECUTE_DIAGNOSTIC, FLUSH_CACHE, IDENTIFY_DEVICE, IDLE, SET_FEATURES,
    SET_TRANSFER_MODE, SLEEP, STANDBY_IMMEDIATE, send_page,
};
use super::command::{ABORTED, Command, DriveState, Reply};
use super::identify;
use crate::memory::GuestMemory;
use crate::virtio::{Answer, Drive, Reporter, Sense};

const DEVICE_RESET: u8 = 0x08;
const PACKET: u8 = 0xa0;
const IDENTIFY_PACKET_DEVICE: u8 = 0xa1;

const REQUEST_SENSE: u8 = 0x03;
/// The interrupt reason that ends a packet command, in the count register.
const STATUS_PHASE: u8 = 0x03;

/// A drive, while its controller runs.
#[derive(Debug)]
pub(super) struct Atapi {
    drive: Drive,
    reporter: Arc<dyn Reporter>,
    /// A failure of the image was reported.
    complained: AtomicBool,
}

impl Atapi {
    pub(super) fn new(drive: Drive, reporter: Arc<dyn Reporter>) -> Self {
        Self { drive, reporter, complained: AtomicBool::new(false) }
    }

    pub(super) fn execute(
        &self,
        memory: &GuestMemory,
        command: &Command,
        state: &mut DriveState,
    ) -> Reply {
        let signature = Reply::signature(true);
        match command.code().unwrap_or(0) {
            PACKET => {
                let last = std::mem::replace(&mut state.sense, Sense::NONE);
                let reply = match self.packet(memory, command, last) {
                    Ok(bytes) => {
                        let [low, high, ..] = bytes.min(0xfffe).to_le_bytes();
                        Reply { bytes, lba: [0, low, high], ..Reply::DONE }
                    }
                    Err(sense) => {
                        state.sense = sense;
                        Reply::failed(sense.0 << 4)
                    }
                };
                Reply { count: STATUS_PHASE, ..reply }
            }
            IDENTIFY_PACKET_DEVICE => send_page(memory, command, &identify::cdrom()),
            // Drivers tell the kind of a drive by this answer.
            IDENTIFY_DEVICE => Reply { count: 1, lba: signature.lba, ..Reply::failed(ABORTED) },
            DEVICE_RESET | EXECUTE_DIAGNOSTIC => signature,
            SET_FEATURES if command.fis[3] == SET_TRANSFER_MODE => Reply::DONE,
            CHECK_POWER_MODE => ACTIVE,
            STANDBY_IMMEDIATE..=IDLE | SLEEP | FLUSH_CACHE => Reply::DONE,
            _ => Reply::failed(ABORTED),
        }
    }

    /// Gives the number of bytes transferred. `last`: the result of the previous packet.
    fn packet(&self, memory: &GuestMemory, command: &Command, last: Sense) -> Result<usize, Sense> {
        let answer = match command.packet {
            [REQUEST_SENSE, _, _, _, length, ..] => {
                Answer::Bytes(last.bytes().into_iter().take(length.into()).collect())
            }
            packet => self.drive.answer(&packet)?,
        };
        match answer {
            Answer::Bytes(bytes) => command.send(memory, &bytes).ok_or(Sense::INVALID_FIELD),
            Answer::Image { offset, length } => {
                self.read(memory, command, offset, usize::try_from(length).unwrap_or(usize::MAX))
            }
        }
    }

    fn read(
        &self,
        memory: &GuestMemory,
        command: &Command,
        offset: u64,
        length: usize,
    ) -> Result<usize, Sense> {
        let buffers = command.buffers(memory, length);
        if buffers.len() < length {
            return Err(Sense::INVALID_FIELD);
        }
        let image = &self.drive.image;
        let _under_way = image.health().begin();
        match buffers.fill_from_file(memory, image.fd(), offset, false) {
            Ok(()) => {
                image.health().count_read(length as u64);
                Ok(length)
            }
            // Buffers outside guest memory are the guest's fault.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Err(Sense::INVALID_FIELD),
            Err(error) => {
                image.health().note(&error);
                if !self.complained.swap(true, Ordering::AcqRel) {
                    let path = image.path().display();
                    self.reporter.backend_failed(&format!("CD-ROM image {path}: {error}"));
                }
                Err(Sense::UNREADABLE)
            }
        }
    }
}
