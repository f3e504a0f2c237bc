//! Makes a thin volume on another node equal to a snapshot here, or compares the two.
//!
//! Only mapped chunks are read. The first snapshot is compared by checksums where the target has data,
//! so a target with any content will do. Each later one is sent as its difference from the one before.
//! One batch is in flight at a time, which keeps the queues of a full link short.

use std::ops::Range;

use serde::de::DeserializeOwned;

use super::Result;
use super::call::{Action, Command, LONG_LIMIT, Remote, SHORT_LIMIT};
use super::chunks::{self, BATCH_BYTES, Chunks, Sum, Temporary};
use super::queue::Ticket;
use super::ranges::{self, Ranges};
use super::worker::Work;
use crate::directory::sparse::is_zero;

/// At most so much is sent again after an interruption.
const FLUSH_EVERY_BYTES: u64 = 32 << 20;
const DISCARDS_PER_CALL: usize = 256;

/// A snapshot on its way to the target.
#[derive(Debug)]
pub(super) struct Layer {
    snapshot: Temporary,
    unmapped: Ranges,
    written: Ranges,
    /// The part of `written` that the target is known to lack. The rest is compared first.
    lacking: Ranges,
    /// The target has everything below this offset, durably.
    sent_to: u64,
}

impl Layer {
    pub(super) fn bytes(&self) -> u64 {
        ranges::bytes(&self.written)
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        ranges::bytes(&ranges::below(&self.written, self.sent_to))
    }
}

/// An open stream.
#[derive(Debug)]
pub(super) struct Sender<'a> {
    pub(super) work: &'a Work,
    pub(super) ticket: &'a Ticket,
    remote: Remote<'a>,
    token: u64,
    urgent: bool,
}

impl<'a> Sender<'a> {
    pub(super) fn new(work: &'a Work, ticket: &'a Ticket, remote: Remote<'a>, token: u64) -> Self {
        Self { work, ticket, remote, token, urgent: false }
    }

    /// While a guest waits, neither the queue nor the budget applies, and the target must be quick.
    pub(super) fn set_urgent(&mut self, urgent: bool) {
        (self.urgent, self.remote.limit) = (urgent, if urgent { SHORT_LIMIT } else { LONG_LIMIT });
    }

    pub(super) fn ask<T: DeserializeOwned>(&self, action: Action) -> Result<T> {
        self.remote.call(Command::Stream { token: self.token, action })
    }

    fn write(&self, written: Ranges, discarded: Ranges, data: Vec<u8>) -> Result<()> {
        if written.is_empty() && discarded.is_empty() {
            return Ok(());
        }
        let action = Action::Write { written, discarded, urgent: self.urgent };
        self.remote.send(Command::Stream { token: self.token, action }, data)
    }

    fn their_mapped(&self) -> Result<Ranges> {
        let mut all = Vec::new();
        loop {
            let part: Ranges = self.ask(Action::Mapped { skip: all.len() })?;
            if part.is_empty() {
                return Ok(all);
            }
            all.extend(part);
        }
    }

    /// Takes a snapshot of `origin`. The target must have all of `after`, if that is given.
    pub(super) fn layer(&self, origin: &str, after: Option<&Layer>) -> Result<Layer> {
        let pool = &self.work.pool;
        let snapshot = Temporary::of(pool, origin)?;
        let (unmapped, lacking, written) = if let Some(after) = after {
            let delta = pool.changed(&after.snapshot.name, &snapshot.name)?;
            (delta.unmapped, delta.written.clone(), delta.written)
        } else {
            let (own, theirs) = (pool.mapped(&snapshot.name)?, self.their_mapped()?);
            (ranges::without(&theirs, &own), ranges::without(&own, &theirs), own)
        };
        Ok(Layer { snapshot, unmapped, written, lacking, sent_to: 0 })
    }

    /// Sends what is left of a layer, and makes it durable.
    pub(super) fn send(&self, layer: &mut Layer) -> Result<()> {
        if layer.sent_to == 0 {
            for discarded in layer.unmapped.chunks(DISCARDS_PER_CALL) {
                self.write(Vec::new(), discarded.to_vec(), Vec::new())?;
            }
        }
        let source = Chunks::open(&self.work.pool, &layer.snapshot.name)?;
        let (mut from, mut unflushed_bytes) = (layer.sent_to, 0);
        while let batch @ [.., last] = &ranges::batch(&layer.written, from, BATCH_BYTES)[..] {
            let bytes = ranges::bytes(batch);
            if !self.urgent {
                self.work.spend(self.ticket, bytes)?;
            }
            self.send_batch(&source, batch, &ranges::without(batch, &layer.lacking))?;
            self.work.advance(self.ticket, bytes);
            (from, unflushed_bytes) = (last.end, unflushed_bytes + bytes);
            if unflushed_bytes >= FLUSH_EVERY_BYTES {
                self.ask::<()>(Action::Flush)?;
                (layer.sent_to, unflushed_bytes) = (from, 0);
            }
        }
        self.ask::<()>(Action::Flush)?;
        layer.sent_to = u64::MAX;
        Ok(())
    }

    fn send_batch(&self, source: &Chunks, batch: &[Range<u64>], common: &Ranges) -> Result<()> {
        let sums: Vec<Sum> =
            if common.is_empty() { Vec::new() } else { self.ask(Action::Sums(common.clone()))? };
        let mut theirs = chunks::each(common).zip(sums).peekable();
        let buffer = source.read(batch)?;
        let (mut written, mut discarded, mut data) = (Vec::new(), Vec::new(), Vec::new());
        for (range, chunk) in chunks::each(batch).zip(buffer.chunks()) {
            match theirs.next_if(|(at, _)| *at == range) {
                Some((_, sum)) if sum == chunks::sum(chunk) => {}
                _ if is_zero(chunk) => ranges::push(&mut discarded, range),
                _ => {
                    ranges::push(&mut written, range);
                    data.extend_from_slice(chunk);
                }
            }
        }
        self.write(written, discarded, data)
    }

    /// The chunks in which the target differs from a snapshot.
    pub(super) fn differences(&self, snapshot: &Temporary) -> Result<Ranges> {
        let pool = &self.work.pool;
        let all = ranges::union(&pool.mapped(&snapshot.name)?, &self.their_mapped()?);
        self.ticket.begin(super::worker::COMPARING, ranges::bytes(&all));
        let source = Chunks::open(pool, &snapshot.name)?;
        let (mut differing, mut from) = (Vec::new(), 0);
        while let batch @ [.., last] = &ranges::batch(&all, from, BATCH_BYTES)[..] {
            self.work.spend(self.ticket, ranges::bytes(batch))?;
            let theirs: Vec<Sum> = self.ask(Action::Sums(batch.to_vec()))?;
            for (index, (range, own)) in chunks::each(batch).zip(source.sums(batch)?).enumerate() {
                if theirs.get(index) != Some(&own) {
                    ranges::push(&mut differing, range);
                }
            }
            self.work.advance(self.ticket, ranges::bytes(batch));
            from = last.end;
        }
        Ok(differing)
    }
}

impl Drop for Sender<'_> {
    fn drop(&mut self) {
        self.set_urgent(true);
        // The other node also closes a stream that stays idle.
        drop(self.ask::<()>(Action::Close));
    }
}
