//! A request that a disk's queue serves: a block request, or a SCSI command.

use std::io;

use super::request::{Access, BlockRequest, Failure};
use crate::memory::GuestMemory;
use crate::virtio::Buffers;
use crate::virtio::queue::Request;
use crate::virtio::scsi::Command;

/// A parsed request. Parsing has no side effects, so a task can be put back into its queue.
#[derive(Debug)]
pub(super) struct Task {
    /// What goes back into the used ring.
    pub(super) head: u16,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Block(BlockRequest),
    Scsi(Box<Command>),
}

impl Task {
    /// Says why the device is broken, if there is no room for a status.
    pub(super) fn new(
        memory: &GuestMemory,
        request: Request,
        access: &Access,
    ) -> Result<Self, String> {
        let head = request.head;
        let body = match &access.scsi {
            None => Body::Block(BlockRequest::new(memory, request)?),
            Some(unit) => Body::Scsi(Box::new(Command::parse(memory, request, unit)?)),
        };
        Ok(Self { head, body })
    }

    /// Bytes that it reads from the disk, or writes to it.
    pub(super) fn bytes(&self) -> u64 {
        match &self.body {
            Body::Block(request) => request.bytes(),
            Body::Scsi(command) => command.bytes(),
        }
    }

    fn read(&self) -> Option<(u64, &Buffers)> {
        match &self.body {
            Body::Block(request) => request.read(),
            Body::Scsi(command) => command.read(),
        }
    }

    /// The buffers that a read fills.
    pub(super) fn read_buffers(&self) -> Buffers {
        self.read().map(|(_, buffers)| buffers.clone()).unwrap_or_default()
    }
}

impl Access {
    /// Does a request that need not wait for the storage; `None`: this one has to. Gives the number of bytes written to
    /// guest memory, or says why the device is broken.
    pub(super) fn do_at_once(
        &self,
        memory: &GuestMemory,
        task: &mut Task,
    ) -> Option<Result<u32, String>> {
        self.do_task(memory, task, false)
    }

    /// Does a request, however long that takes. `None`: it must be postponed for lack of space.
    pub(super) fn do_in_time(
        &self,
        memory: &GuestMemory,
        task: &mut Task,
    ) -> Option<Result<u32, String>> {
        self.do_task(memory, task, true)
    }

    fn do_task(
        &self,
        memory: &GuestMemory,
        task: &mut Task,
        may_wait: bool,
    ) -> Option<Result<u32, String>> {
        match &mut task.body {
            Body::Block(request) => self.run(memory, request, may_wait),
            Body::Scsi(command) => command.run(self, memory, may_wait),
        }
    }

    /// Where a request begins in the image's file, if it is a read that io_uring can do.
    pub(super) fn place_for_uring(&self, task: &Task) -> Option<u64> {
        let (sector, buffers) = task.read()?;
        let offset = self.range(sector, buffers.len()).ok()?;
        let at = self.image.place_for_uring(offset, task.bytes());
        at.filter(|_| self.image.can_read_into(buffers, offset))
    }

    /// Ends a read that io_uring has done; gives what [`Self::do_in_time`] does.
    pub(super) fn answer_read(
        &self,
        memory: &GuestMemory,
        task: &Task,
        read: io::Result<()>,
    ) -> Result<u32, String> {
        let length = task.read().map_or(0, |(_, buffers)| buffers.len());
        let done = read.map(|()| length).map_err(Failure::from);
        match &task.body {
            Body::Block(request) => self.answer(memory, request, done),
            Body::Scsi(command) => {
                let done = done.map_err(|failure| self.fault(failure));
                let done = done.map(|_| self.image.health().count_read(task.bytes()));
                command.finish_read(memory, done)
            }
        }
    }
}
