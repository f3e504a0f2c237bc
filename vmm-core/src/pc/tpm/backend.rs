//! swtpm together with the file that keeps its permanent state.
//!
//! Invariant: the guest gets a command's response only when the state that the command left is in
//! the file. The file is read and written only while it is locked.

use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::file::{BLOB_MAX, Stored};
use super::swtpm::{Blob, Swtpm};
use crate::gate::WriteGate;
use crate::virtio::{Image, ImageError};

const RC_BAD_TAG: u16 = 0x01e;
const RC_FAILURE: u16 = 0x101;
const RC_COMMAND_SIZE: u16 = 0x142;
const RC_COMMAND_CODE: u16 = 0x143;
const RC_NV_UNAVAILABLE: u16 = 0x923;
/// Set in the codes of vendor commands. swtpm has one that changes the locality.
const VENDOR_COMMAND: u32 = 1 << 29;
/// `TPM2_Shutdown(TPM_SU_CLEAR)`.
const SHUTDOWN: [u8; 12] = [0x80, 1, 0, 0, 0, 12, 0, 0, 1, 0x45, 0, 0];

/// All of swtpm's state, as it migrates.
#[derive(Serialize, Deserialize)]
pub(super) struct Blobs {
    permanent: Vec<u8>,
    volatile: Vec<u8>,
}

pub(super) struct Backend {
    swtpm: Swtpm,
    gate: WriteGate,
    /// `None` while the file is not locked.
    stored: Option<Stored>,
    /// swtpm has been given its state.
    is_on: bool,
    /// The last command failed in swtpm, or its result could not be stored.
    is_failing: bool,
    pub(super) image: Arc<Image>,
}

impl Backend {
    pub(super) fn new(swtpm: Swtpm, image: Arc<Image>, gate: WriteGate) -> Self {
        Self { swtpm, gate, stored: None, is_on: false, is_failing: false, image }
    }

    /// Locks and reads the file. Unless a state was restored, the TPM starts from it.
    pub(super) fn lock(&mut self) -> Result<(), ImageError> {
        self.image.lock()?;
        if let Err(source) = self.load() {
            self.image.unlock()?;
            return Err(ImageError::Read { path: self.image.path().to_owned(), source });
        }
        Ok(())
    }

    fn load(&mut self) -> io::Result<()> {
        let stored = Stored::read(&self.image)?;
        if !self.is_on {
            self.swtpm.restart(&[(Blob::Permanent, stored.blob.as_slice())])?;
            self.is_on = true;
        }
        self.stored = Some(stored);
        Ok(())
    }

    pub(super) fn unlock(&mut self) -> Result<(), ImageError> {
        self.stored = None;
        self.image.unlock()
    }

    /// The response to the command at the start of `buffer`.
    pub(super) fn execute(&mut self, buffer: &[u8]) -> Vec<u8> {
        let response = command_in(buffer).and_then(|command| {
            let response = self.swtpm.execute(command);
            let response = response.map_err(|error| self.failed(&error, RC_FAILURE))?;
            self.store().map_err(|error| self.failed(&error, RC_NV_UNAVAILABLE))?;
            self.is_failing = false;
            Ok(response)
        });
        response.unwrap_or_else(|code| {
            let [high, low] = code.to_be_bytes();
            vec![0x80, 1, 0, 0, 0, 10, 0, 0, high, low]
        })
    }

    fn failed(&mut self, error: &io::Error, code: u16) -> u16 {
        // Once, because the guest can repeat the command at will.
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::error!(path = %self.image.path().display(), %error, "the TPM is failing");
        }
        code
    }

    fn store(&mut self) -> io::Result<()> {
        let stored = self.stored.as_mut().ok_or(io::ErrorKind::PermissionDenied)?;
        stored.update(&self.image, &self.gate, self.swtpm.get(Blob::Permanent)?)
    }

    /// A reset clears the PCRs. Without the shutdown it would count as a failed authorization.
    pub(super) fn reset(&mut self) {
        if !self.is_on {
            return;
        }
        if let Err(error) = self.swtpm.execute(&SHUTDOWN).and_then(|_| self.swtpm.restart(&[])) {
            tracing::error!(%error, "cannot reset the TPM");
        }
    }

    pub(super) fn save(&mut self) -> io::Result<Blobs> {
        let volatile = self.swtpm.get(Blob::Volatile)?;
        Ok(Blobs { permanent: self.swtpm.get(Blob::Permanent)?, volatile })
    }

    pub(super) fn restore(&mut self, Blobs { permanent, volatile }: &Blobs) -> io::Result<()> {
        if [permanent, volatile].iter().any(|blob| !(1..=BLOB_MAX).contains(&blob.len())) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let state =
            [(Blob::Permanent, permanent.as_slice()), (Blob::Volatile, volatile.as_slice())];
        self.swtpm.restart(&state)?;
        self.is_on = true;
        Ok(())
    }
}

/// The command at the start of a buffer, or the response code that refuses it. swtpm reads a
/// stream, and must get whole TPM 2.0 commands only.
fn command_in(buffer: &[u8]) -> Result<&[u8], u16> {
    let Some(&[0x80, 1 | 2, a, b, c, d, e, f, g, h]) = buffer.first_chunk::<10>() else {
        return Err(RC_BAD_TAG);
    };
    if u32::from_be_bytes([e, f, g, h]) & VENDOR_COMMAND != 0 {
        return Err(RC_COMMAND_CODE);
    }
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    buffer.get(..length).filter(|_| length >= 10).ok_or(RC_COMMAND_SIZE)
}
