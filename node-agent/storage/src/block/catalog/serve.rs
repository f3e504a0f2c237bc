//! Sends a published file to another node.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::Consistency;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use proto_internal::Reason;
use proto_internal::v1::{PoolFileChunk, ReadPoolFileRequest};
use tonic::Status;

use super::local::Local;
use super::{Context, FileRecord, Result, content, key};
use crate::StorageError;
use crate::directory::sparse::is_zero;

pub(super) type Chunks = BoxStream<'static, std::result::Result<PoolFileChunk, Status>>;

/// The bytes of all files that this agent has sent.
pub(super) static SENT_BYTES: AtomicU64 = AtomicU64::new(0);

/// Streams the file from `request.offset` on, in ascending order and without its holes. A chunk
/// without data says that everything before its offset has been sent. Refuses all but the published
/// version of a file.
pub async fn read_file(
    context: Context,
    request: ReadPoolFileRequest,
) -> std::result::Result<Chunks, Status> {
    let from = request.offset;
    let opened = tokio::task::spawn_blocking(move || open(&context, &request)).await;
    let file = opened.map_err(|error| Status::internal(error.to_string()))??;
    let chunks = futures::stream::try_unfold((file, from), |(file, from)| async move {
        let read = tokio::task::spawn_blocking(move || next_chunk(file, from)).await;
        read.map_err(|error| Status::internal(error.to_string()))?.map_err(Status::from)
    });
    Ok(chunks.boxed())
}

fn open(context: &Context, request: &ReadPoolFileRequest) -> Result<File> {
    let (local, file) = (Local::of(context), request.file.as_str());
    local.path(file)?;
    let is_published = |consistency: Consistency| -> Result<bool> {
        let record = context.get::<FileRecord>(&key(context, file), consistency)?;
        Ok(record.is_some_and(|(record, _)| record.id == request.id))
    };
    // The caller may have applied the record before this node.
    if (is_published(Consistency::Stale)? || is_published(Consistency::Linearizable)?)
        && local.has(file, &request.id)
    {
        return local.open(file);
    }
    let message = format!("the node has no copy of this version of `{}`", context.reference(file));
    Err(StorageError::refused(Reason::ImageNotFound, message))
}

/// With the file and the offset for the next call.
fn next_chunk(file: File, from: u64) -> io::Result<Option<(PoolFileChunk, (File, u64))>> {
    let Some((offset, data)) = content::next_piece(&file, from)? else { return Ok(None) };
    let end = offset + data.len() as u64;
    SENT_BYTES.fetch_add(end - offset, Ordering::Relaxed);
    let chunk = if is_zero(&data) {
        PoolFileChunk { offset: end, data: Vec::new() }
    } else {
        PoolFileChunk { offset, data }
    };
    Ok(Some((chunk, (file, end))))
}
