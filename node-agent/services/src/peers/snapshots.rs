//! The calls that move the files of snapshots and of stopped VMs between nodes.

use std::time::Duration;

use proto::NodeId;
use proto::v1::migration_source_client::MigrationSourceClient;
use proto::v1::pool_peer_client::PoolPeerClient;
use proto::v1::{
    DiscardMigratedRequest, DiscardSnapshotRequest, FetchSnapshotRequest, ReadSnapshotFileRequest,
    SnapshotFileChunk, VmImage, VmImageRequest,
};
use tonic::{Status, Streaming};

use super::Peers;
use crate::failure::Failure;

/// How long a node may take to delete a snapshot's files.
const DISCARD_LIMIT: Duration = Duration::from_secs(30);

/// A snapshot's file, as another node sends it.
#[derive(Debug)]
pub struct SnapshotChunks {
    peers: Peers,
    from: NodeId,
    chunks: Streaming<SnapshotFileChunk>,
}

impl SnapshotChunks {
    /// The next chunk. The end of the stream is an error: stop at the chunk that is marked last.
    pub async fn receive(&mut self) -> Result<SnapshotFileChunk, Failure> {
        let answer = self.chunks.message().await;
        let chunk = answer.map_err(|status| self.peers.unreachable(self.from, &status))?;
        chunk.ok_or_else(|| Status::aborted("the copy of a file ended early").into())
    }
}

impl Peers {
    /// Has `target` fetch a snapshot. `report` is told the bytes copied, and their total.
    pub async fn fetch_snapshot(
        &self,
        target: NodeId,
        request: FetchSnapshotRequest,
        report: impl Fn(u64, u64) + Send,
    ) -> Result<(), Failure> {
        let failed = |status: Status| Failure::from(self.unreachable(target, &status));
        let mut client = PoolPeerClient::new(self.own_channel(target)?);
        let mut answers = client.fetch_snapshot(request).await.map_err(failed)?.into_inner();
        while let Some(now) = answers.message().await.map_err(failed)? {
            if now.finished {
                return Ok(());
            }
            report(now.done_bytes, now.total_bytes);
        }
        Err(Status::aborted("the target ended the copy early").into())
    }

    /// Begins to read one file of a snapshot that another node has.
    pub async fn read_snapshot_file(
        &self,
        from: NodeId,
        request: ReadSnapshotFileRequest,
    ) -> Result<SnapshotChunks, Failure> {
        let mut client = PoolPeerClient::new(self.own_channel(from)?);
        let answer = client.read_snapshot_file(request).await;
        let chunks = answer.map_err(|status| self.unreachable(from, &status))?.into_inner();
        Ok(SnapshotChunks { peers: self.clone(), from, chunks })
    }

    /// An image of a stopped VM, as its owner finds it.
    pub async fn describe_vm_image(
        &self,
        owner: NodeId,
        request: VmImageRequest,
    ) -> Result<VmImage, Failure> {
        let answer =
            MigrationSourceClient::new(self.channel(owner)?).describe_vm_image(request).await;
        Ok(answer.map_err(|status| self.unreachable(owner, &status))?.into_inner())
    }

    /// Begins to read that image.
    pub async fn read_vm_image(
        &self,
        from: NodeId,
        request: VmImageRequest,
    ) -> Result<SnapshotChunks, Failure> {
        let answer =
            MigrationSourceClient::new(self.own_channel(from)?).read_vm_image(request).await;
        let chunks = answer.map_err(|status| self.unreachable(from, &status))?.into_inner();
        Ok(SnapshotChunks { peers: self.clone(), from, chunks })
    }

    /// Has another node delete what the migration of a stopped VM has left there.
    pub async fn discard_migrated(&self, node: NodeId, resource: Vec<u8>) -> Result<(), Failure> {
        let mut client = MigrationSourceClient::new(self.channel(node)?);
        let answer = client.discard_migrated(DiscardMigratedRequest { resource }).await;
        answer.map(drop).map_err(|status| self.unreachable(node, &status).into())
    }

    /// Has another node delete its files of a snapshot.
    pub async fn discard_snapshot(
        &self,
        node: NodeId,
        request: DiscardSnapshotRequest,
    ) -> Result<(), Failure> {
        let mut client = PoolPeerClient::new(self.channel(node)?);
        let asked = tokio::time::timeout(DISCARD_LIMIT, client.discard_snapshot(request)).await;
        let answer = asked.map_err(|_| Status::deadline_exceeded("no answer in time"))?;
        answer.map(drop).map_err(|status| self.unreachable(node, &status).into())
    }
}
