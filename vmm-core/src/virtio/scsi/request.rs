//! One request of the driver: what it wrote, the drive's answer, and the response (virtio 1.2 §5.6.6).

use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::drive::{Answer, Drive, Sense};
use super::{COMMAND_BYTES, SENSE_BYTES};
use crate::memory::GuestMemory;
use crate::virtio::queue::Request;
use crate::virtio::{Buffers, Signal};

/// Bytes of a request before its command: logical unit, id, and how to order it.
pub(super) const HEADER: usize = 19;
/// Bytes of a response before its sense data.
const RESPONSE: usize = 12;
/// The logical unit that there is: the first one of target 0, in the first byte's way of saying so.
const UNIT: [u8; 4] = [1, 0, 0, 0];
/// Of a unit's number, the bits that say how it is written (SAM-5, 4.7).
const FLAT: u8 = 0x40;

const CHECK_CONDITION: u8 = 2;

/// What became of a request, before SCSI has a say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Ok = 0,
    /// The command's data is longer than the driver's buffers.
    Overrun = 1,
    BadTarget = 3,
}

/// What the driver says of the requests' layout: bytes of a command, and of sense data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sizes {
    pub(super) command: u8,
    pub(super) sense: u8,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { command: 32, sense: 96 }
    }
}

impl Sizes {
    /// The driver writes to the configuration. A size that no command or sense data has is ignored.
    pub(super) fn write(&mut self, offset: u64, data: &[u8]) {
        if let Ok(size) = <[u8; 4]>::try_from(data)
            && let Ok(size) = u8::try_from(u32::from_le_bytes(size))
        {
            match offset {
                SENSE_BYTES => self.sense = size,
                COMMAND_BYTES => self.command = size,
                _ => {}
            }
        }
    }

    /// Bytes of a response.
    pub(super) fn response(self) -> usize {
        RESPONSE + usize::from(self.sense)
    }
}

/// The response to a command that had buffers for `wanted` bytes, and transferred as many as `result` says.
pub(super) fn response(sizes: Sizes, wanted: usize, result: &Result<usize, Failure>) -> Vec<u8> {
    let (status, outcome, sense) = match result {
        Ok(_) => (0, Outcome::Ok, None),
        Err(Failure::Outcome(outcome)) => (0, *outcome, None),
        Err(Failure::Sense(sense)) => (CHECK_CONDITION, Outcome::Ok, Some(sense.bytes())),
    };
    let mut response = vec![0; sizes.response()];
    for (byte, said) in response[RESPONSE..].iter_mut().zip(sense.iter().flatten()) {
        *byte = *said;
    }
    let number = |value: usize| u32::try_from(value).unwrap_or(u32::MAX).to_le_bytes();
    let sense_bytes = sense.map_or(0, |sense| sense.len()).min(sizes.sense.into());
    response[0..4].copy_from_slice(&number(sense_bytes));
    response[4..8].copy_from_slice(&number(wanted.saturating_sub(*result.as_ref().unwrap_or(&0))));
    response[10..12].copy_from_slice(&[status, outcome as u8]);
    response
}

/// What commands are done with.
#[derive(Debug)]
pub(super) struct Controller {
    pub(super) drive: Drive,
    pub(super) sizes: Sizes,
    pub(super) signal: Arc<Signal>,
    /// A failure of the image was reported.
    pub(super) complained: bool,
}

/// Why there is no data.
pub(super) enum Failure {
    Outcome(Outcome),
    Sense(Sense),
}

impl Controller {
    /// Does a command. Gives the number of bytes written to guest memory, or says why the device is broken.
    pub(super) fn command(
        &mut self,
        memory: &GuestMemory,
        request: Request,
    ) -> Result<u32, String> {
        let Request { mut readable, mut writable, .. } = request;
        let mut header = [0; HEADER];
        let mut command = vec![0; self.sizes.command.into()];
        readable.read(memory, &mut header).map_err(|error| error.to_string())?;
        readable.read(memory, &mut command).map_err(|error| error.to_string())?;
        let size = self.sizes.response();
        let mut answer_to = writable.take(size).map_err(|error| error.to_string())?;
        let wanted = writable.len();
        let result = match is_there(&header) {
            true => self.fill(memory, &command, &mut writable),
            false => Err(Failure::Outcome(Outcome::BadTarget)),
        };
        let filled = *result.as_ref().unwrap_or(&0);
        let response = response(self.sizes, wanted, &result);
        answer_to.write(memory, &response).map_err(|error| error.to_string())?;
        Ok(u32::try_from(size + filled).unwrap_or(u32::MAX))
    }

    /// Puts the drive's answer into `data`; gives its length.
    fn fill(
        &mut self,
        memory: &GuestMemory,
        command: &[u8],
        data: &mut Buffers,
    ) -> Result<usize, Failure> {
        match self.drive.answer(command).map_err(Failure::Sense)? {
            Answer::Bytes(bytes) => {
                let length = bytes.len().min(data.len());
                let written = data.write(memory, &bytes[..length]);
                written.map_err(|_| Failure::Outcome(Outcome::Overrun))?;
                Ok(length)
            }
            Answer::Image { offset, length } => {
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                let data = data.take(length).map_err(|_| Failure::Outcome(Outcome::Overrun))?;
                let under_way = self.drive.image.health().begin();
                let filled = data.fill_from_file(memory, self.drive.image.fd(), offset, false);
                drop(under_way);
                match filled {
                    Ok(()) => {
                        self.drive.image.health().count_read(length as u64);
                        Ok(length)
                    }
                    Err(error) => Err(self.unreadable(&error)),
                }
            }
        }
    }

    fn unreadable(&mut self, error: &io::Error) -> Failure {
        // Buffers outside the guest's memory are the guest's fault.
        if error.kind() == io::ErrorKind::InvalidInput {
            return Failure::Outcome(Outcome::Overrun);
        }
        self.drive.image.health().note(error);
        if !std::mem::replace(&mut self.complained, true) {
            let path = self.drive.image.path().display();
            self.signal.backend_failed(&format!("CD-ROM image {path}: {error}"));
        }
        Failure::Sense(Sense::UNREADABLE)
    }
}

pub(super) fn is_there(header: &[u8; HEADER]) -> bool {
    let [kind, target, flat, unit, ..] = *header;
    [kind, target, flat & !FLAT, unit] == UNIT
}

/// Answers a request to end commands, or to be told of events: all are ended, and there are none.
pub(super) fn manage(memory: &GuestMemory, request: Request) -> Result<u32, String> {
    let mut writable = request.writable;
    let length = writable.len().min(5);
    if length == 0 {
        return Err("a task management request has no room for its response".to_owned());
    }
    writable.write(memory, &[0; 5][..length]).map_err(|error| error.to_string())?;
    Ok(u32::try_from(length).unwrap_or(0))
}
