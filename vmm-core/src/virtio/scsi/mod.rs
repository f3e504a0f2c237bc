//! A CD-ROM: a SCSI controller (virtio 1.2 §5.6) with one drive. Installers look for their packages in such a
//! drive, and firmware starts from it, which for a disk of the block device they do not.
//!
//! ```text
//! queue 0  task management  nothing is ever under way: all is done
//! queue 1  events           there are none; the driver's buffers rest
//! queue 2  commands         answered one after the other by `Drive`
//! ```
//!
//! [`disk`] is the same kind of controller with a disk.

mod disk;
mod drive;
mod request;

pub(crate) use disk::{Command, ScsiDisk, Unit};
pub(crate) use drive::{Answer, Drive, Sense};

use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use self::drive::DISC_CHANGED;
use self::request::{Controller, Sizes, manage};
use super::block::{DiskHealth, Image, ImageError};
use super::worker::{Engine, Source, Worker};
use super::{Backing, DeviceError, DeviceQueue, Run, VirtioDevice};

const ID: u16 = 8;
const QUEUE_SIZE: u16 = 128;
const MANAGEMENT: u64 = 0;
const COMMANDS: u64 = 2;

/// Segments of a command's data: a descriptor each, beside request and response.
const SEG_MAX: u32 = 126;
/// Sectors of 512 bytes of a command's data: 4 MiB.
const MAX_SECTORS: u32 = 8192;
const EVENT_BYTES: u32 = 16;
/// Offsets of what the driver may write in the configuration.
const SENSE_BYTES: u64 = 20;
const COMMAND_BYTES: u64 = 24;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CdromState {
    sectors: u64,
    ejected: bool,
    sizes: Sizes,
}

/// The device.
#[derive(Debug)]
pub(crate) struct Cdrom {
    drive: Drive,
    sizes: Sizes,
    /// The highest target and LUN that it reports.
    highest: u8,
    worker: Option<Worker<CdromEngine>>,
}

impl Cdrom {
    /// A drive with this disc in it. An image with an empty path stands for no disc.
    pub(crate) fn new(image: Image) -> Self {
        Self { drive: Drive::new(image), sizes: Sizes::default(), highest: 0, worker: None }
    }

    /// The same for a Q35 machine. Its highest target and LUN are 1: Windows takes them as counts.
    pub(crate) fn for_q35(image: Image) -> Self {
        Self { drive: Drive::new(image), sizes: Sizes::default(), highest: 1, worker: None }
    }

    /// The drive, for a controller of another kind.
    pub(crate) fn drive(&self) -> Drive {
        self.drive.clone()
    }

    fn name(&self) -> String {
        format!("CD-ROM {}", self.drive.image.path().display())
    }
}

impl VirtioDevice for Cdrom {
    fn id(&self) -> u16 {
        ID
    }

    fn class(&self) -> [u8; 3] {
        [0x01, 0x00, 0x00]
    }

    fn features(&self) -> u64 {
        0
    }

    fn queue_sizes(&self) -> Vec<u16> {
        vec![QUEUE_SIZE; 3]
    }

    fn config(&self) -> Vec<u8> {
        let Sizes { command, sense } = self.sizes;
        let queues = 1;
        let at_a_time = u32::from(QUEUE_SIZE);
        let numbers =
            [queues, SEG_MAX, MAX_SECTORS, at_a_time, EVENT_BYTES, sense.into(), command.into()];
        let mut bytes: Vec<u8> = numbers.into_iter().flat_map(u32::to_le_bytes).collect();
        // The highest channel, target and logical unit.
        bytes.extend([0, 0, self.highest, 0, self.highest, 0, 0, 0]);
        bytes
    }

    fn write_config(&mut self, offset: u64, data: &[u8]) {
        if self.worker.is_none() {
            self.sizes.write(offset, data);
        }
    }

    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        let controller = Controller {
            drive: self.drive.clone(),
            sizes: self.sizes,
            signal: run.signal,
            complained: false,
        };
        let engine = CdromEngine { controller, queues: run.queues };
        let worker = Worker::start("cdrom", engine)
            .map_err(|source| DeviceError::Worker { device: self.name(), source })?;
        self.worker = Some(worker);
        Ok(())
    }

    fn stop(&mut self) -> Vec<DeviceQueue> {
        let engine = self.worker.take().and_then(Worker::stop);
        engine.into_iter().flat_map(|engine| engine.queues).flatten().collect()
    }

    /// Closes the tray, too: nobody else could.
    fn reset(&mut self) {
        self.sizes = Sizes::default();
        self.drive.ejected.store(false, Ordering::Release);
        self.drive.unreported.store(0, Ordering::Release);
    }

    fn change_disc(&mut self, disc: Image) {
        self.drive = Drive::new(disc);
        self.drive.unreported.store(DISC_CHANGED, Ordering::Release);
    }

    fn backing(&self) -> Option<Backing> {
        Some(Backing::Cdrom(self.drive.image.path().to_owned()))
    }

    fn health(&self) -> Option<Arc<DiskHealth>> {
        Some(self.drive.image.health().clone())
    }

    fn lock(&mut self) -> Result<(), ImageError> {
        self.drive.image.lock()
    }

    fn unlock(&mut self) -> Result<(), ImageError> {
        self.drive.image.unlock()
    }

    fn save(&self) -> Vec<u8> {
        let state = CdromState {
            sectors: self.drive.image.sectors(),
            ejected: self.drive.ejected.load(Ordering::Acquire),
            sizes: self.sizes,
        };
        // Numbers and a flag always encode; an empty state would be refused on restore.
        let mut bytes = postcard::to_vec(&state).unwrap_or_default();
        // Only after a change of the disc, so that other states stay as the first release wrote them.
        bytes.extend(Some(self.drive.unreported.load(Ordering::Acquire)).filter(|ways| *ways != 0));
        bytes
    }

    fn restore(&mut self, _version: u16, state: &[u8]) -> Result<(), DeviceError> {
        let refuse = |reason: String| DeviceError::State { device: self.name(), reason };
        let (state, rest) = crate::decode::first::<CdromState>(state).map_err(refuse)?;
        let here = self.drive.image.sectors();
        if state.sectors != here {
            let saved = state.sectors;
            return Err(refuse(format!("the disc had {saved} sectors, the image has {here}")));
        }
        self.drive.ejected.store(state.ejected, Ordering::Release);
        let unreported = rest.first().map_or(0, |ways| ways & DISC_CHANGED);
        self.drive.unreported.store(unreported, Ordering::Release);
        self.sizes = state.sizes;
        Ok(())
    }
}

#[derive(Debug)]
struct CdromEngine {
    controller: Controller,
    queues: Vec<Option<DeviceQueue>>,
}

impl Engine for CdromEngine {
    fn sources(&self) -> Vec<Source> {
        let queues = self.queues.iter().flatten();
        let sources = queues
            .map(|queue| Source { fd: queue.doorbell().as_raw_fd(), token: queue.index().into() });
        sources.filter(|source| matches!(source.token, MANAGEMENT | COMMANDS)).collect()
    }

    fn handle(&mut self, token: u64) {
        let Some(queue) =
            self.queues.iter_mut().flatten().find(|it| u64::from(it.index()) == token)
        else {
            return;
        };
        let controller = &mut self.controller;
        queue.drain(|memory, request| match token {
            MANAGEMENT => manage(memory, request),
            _ => controller.command(memory, request),
        });
    }
}

#[cfg(test)]
mod tests;
