//! What a VM's process says of the writes to its disks, for whoever copies them; and its memory, which it copies itself.

use std::fs::File;

use proto::Name;
use proto::v1::{PageRange, RecordWritesRequest, WrittenPages};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use vm_process::handover;

use super::{Supervisor, VmError};

/// A record of writes under way. Dropped, it ends, and a VM that was held runs on.
#[derive(Debug)]
pub struct Writes {
    requests: mpsc::Sender<RecordWritesRequest>,
    answers: Streaming<WrittenPages>,
    frozen: bool,
    memory_bytes: u64,
    /// Memory is copied, too.
    memory: bool,
}

impl Supervisor {
    /// Has a VM's process record what is written to its disks from now on.
    ///
    /// # Errors
    /// [`VmError`]: it does not run, or cannot now.
    pub async fn record_writes(&self, vm: &Name) -> Result<Writes, VmError> {
        let failed = |status| VmError::Process { name: vm.clone(), action: "copy", status };
        let (requests, receiver) = mpsc::channel(1);
        let answers = self.client(vm)?.record_writes(ReceiverStream::new(receiver)).await;
        let answers = answers.map_err(failed)?.into_inner();
        let mut writes =
            Writes { requests, answers, frozen: false, memory_bytes: 0, memory: false };
        writes.take(false).await.map_err(failed)?;
        Ok(writes)
    }

    /// Gives a VM's process the files that its memory is to be copied to: see [`Writes::copy_memory`].
    ///
    /// # Errors
    /// [`VmError`].
    pub fn give_files(&self, vm: &Name, files: &[File]) -> Result<(), VmError> {
        let socket = self.live(vm)?.files.device_socket();
        handover::send(&socket, files).map_err(VmError::io("sending files to", &socket))
    }
}

impl Writes {
    /// What was written since this was last asked; with `hold` the VM stands still from now on, for some
    /// seconds at most.
    ///
    /// # Errors
    /// The process's words, or that it has ended.
    pub async fn take(&mut self, hold: bool) -> Result<Vec<PageRange>, Status> {
        let memory = hold && self.memory;
        self.ask(RecordWritesRequest { hold, memory, ..RecordWritesRequest::default() }).await
    }

    /// The same while the VM runs, whose process copies its memory before it answers: all of it for the first time, to the
    /// files that it was given last, then what was written since. Once that was done, [`Self::take`] with `hold` has it copy
    /// the last of it, and the machine's state: the files are complete then.
    ///
    /// # Errors
    /// The process's words, or that it has ended.
    pub async fn copy_memory(&mut self) -> Result<Vec<PageRange>, Status> {
        self.memory = true;
        self.ask(RecordWritesRequest { memory: true, ..RecordWritesRequest::default() }).await
    }

    /// How much of its memory was copied when this was last asked.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// The same, after the guest has written out its file systems, which it holds still from now on, for some seconds
    /// at most: where its agent can do that ([`Self::is_frozen`]).
    ///
    /// # Errors
    /// The process's words, or that it has ended.
    pub async fn freeze(&mut self) -> Result<Vec<PageRange>, Status> {
        self.ask(RecordWritesRequest { freeze: true, ..RecordWritesRequest::default() }).await
    }

    /// Whether the guest held its file systems still when this was last asked.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.frozen
    }

    async fn ask(&mut self, request: RecordWritesRequest) -> Result<Vec<PageRange>, Status> {
        // Where nobody takes it, the answers say why.
        let _ = self.requests.send(request).await;
        let mut ranges = Vec::new();
        loop {
            let answer = self.answers.message().await?;
            let answer = answer.ok_or_else(|| Status::aborted("the VM ended meanwhile"))?;
            ranges.extend(answer.ranges);
            (self.frozen, self.memory_bytes) = (answer.frozen, answer.memory_bytes);
            if answer.last {
                return Ok(ranges);
            }
        }
    }

    /// Ends the record and lets the VM run on.
    ///
    /// # Errors
    /// If a VM that was held did not stand still until now.
    pub async fn end(mut self) -> Result<(), Status> {
        drop(self.requests);
        while self.answers.message().await?.is_some() {}
        Ok(())
    }
}
