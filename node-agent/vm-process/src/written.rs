//! Tells the agent what is written to the disks while it copies them for a snapshot; and copies memory, if that is wanted.
//!
//! Invariant: however the agent's stream of requests ends, the record ends with it, a VM that was held runs on, and
//! its guest has its file systems back.

use std::sync::Arc;
use std::time::Duration;

use proto_internal::v1::{PageRange, RecordWritesRequest, WrittenPages};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::Instant;
use tonic::{Status, Streaming};
use vmm_core::machine::Saving;

use super::control::{Control, internal};

/// Longest time that a VM stands still for a copy.
const HOLD_LIMIT: Duration = Duration::from_secs(10);
/// Longest time that a guest holds its file systems still while the VM runs. Windows does so for ten seconds at most.
const FROZEN_LIMIT: Duration = Duration::from_secs(8);
/// Ranges in one message.
const RANGES: usize = 16 << 10;

type Answers = Sender<Result<WrittenPages, Status>>;

/// Answers each request with what was written since the one before.
pub(super) fn record(
    control: Arc<Control>,
    requests: Streaming<RecordWritesRequest>,
) -> Receiver<Result<WrittenPages, Status>> {
    let (answers, receiver) = channel(4);
    tokio::spawn(async move {
        let begun = blocking(&control, Control::begin_copying).await;
        let outcome = match begun {
            Ok(number) => {
                let outcome = serve(&control, requests, &answers).await;
                let ended = blocking(&control, move |control| {
                    control.end_copying(number);
                    Ok(())
                });
                outcome.and(ended.await)
            }
            Err(refused) => Err(refused),
        };
        if let Err(status) = outcome {
            // Nobody listens where the agent is gone.
            let _ = answers.send(Err(status)).await;
        }
    });
    receiver
}

async fn blocking<T: Send + 'static>(
    control: &Arc<Control>,
    action: impl FnOnce(&Control) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let control = Arc::clone(control);
    let done = tokio::task::spawn_blocking(move || action(&control)).await;
    done.map_err(|error| internal(&error))?
}

async fn serve(
    control: &Arc<Control>,
    mut requests: Streaming<RecordWritesRequest>,
    answers: &Answers,
) -> Result<(), Status> {
    let (mut held, mut frozen_until) = (false, None);
    let mut saving: Option<Saving> = None;
    loop {
        let next = requests.message();
        let request = match (held, frozen_until) {
            (true, _) => tokio::time::timeout(HOLD_LIMIT, next).await.map_err(|_| {
                Status::deadline_exceeded(format!(
                    "copying the last writes took more than {} s: the VM keeps running",
                    HOLD_LIMIT.as_secs()
                ))
            })?,
            (false, Some(until)) => match tokio::time::timeout_at(until, next).await {
                Ok(request) => request,
                Err(_) => {
                    let thawed = |control: &Control| {
                        control.thaw();
                        Ok(())
                    };
                    blocking(control, thawed).await?;
                    frozen_until = None;
                    continue;
                }
            },
            (false, None) => next.await,
        };
        let Some(request) = request? else { return Ok(()) };
        let RecordWritesRequest { hold, freeze, memory } = request;
        if freeze && frozen_until.is_none() && blocking(control, Control::freeze).await? {
            frozen_until = Some(Instant::now() + FROZEN_LIMIT);
        }
        held |= hold;
        let before = saving.take();
        let copied = blocking(control, move |control| {
            if hold {
                control.hold()?;
            }
            let (memory_bytes, saving) =
                if memory { control.save_memory(before)? } else { (0, before) };
            let frozen = frozen_until.is_some();
            let answer = WrittenPages { frozen, memory_bytes, ..WrittenPages::default() };
            Ok((control.written()?, answer, saving))
        });
        let (ranges, answer, after) = copied.await?;
        saving = after;
        let sent = tokio::time::timeout(HOLD_LIMIT, send(answers, ranges, &answer));
        if !sent
            .await
            .map_err(|_| Status::deadline_exceeded("the agent did not read the answer in time"))?
        {
            return Ok(());
        }
    }
}

/// Sends an answer in pieces, each with what `answer` says. `false`: the agent is gone.
async fn send(answers: &Answers, mut ranges: Vec<PageRange>, answer: &WrittenPages) -> bool {
    loop {
        let rest = ranges.split_off(ranges.len().min(RANGES));
        let last = rest.is_empty();
        if answers.send(Ok(WrittenPages { ranges, last, ..answer.clone() })).await.is_err() {
            return false;
        }
        if last {
            return true;
        }
        ranges = rest;
    }
}
