//! `PoolPeer`, between agents only: this node's view of a pool, the pool's files, and snapshots
//! that move between local pools.

use cluster::Consistency;
use futures::{StreamExt as _, TryStreamExt as _};
use proto::v1::pool_peer_server::PoolPeer;
use proto::v1::{
    CallCopyRequest, CallCopyResponse, DiscardSnapshotRequest, DiscardSnapshotResponse,
    FetchSnapshotProgress, FetchSnapshotRequest, PoolFileChunk, PoolReport, ReadPoolFileRequest,
    ReadSnapshotFileRequest, ReportPoolRequest, SnapshotFileChunk,
};
use tonic::{Request, Response, Status};

use super::{Answers, Api, parse_name};
use crate::failure::Failure;
use crate::storage::block::catalog;
use crate::storage::{StorageError, replicated};
use crate::vms::{Vms, snapshot_moves};
use crate::volumes::Replication;
use crate::volumes::report::{self, COPIES_ONLY, Detail};

#[tonic::async_trait]
impl PoolPeer for Api {
    async fn report_pool(
        &self,
        request: Request<ReportPoolRequest>,
    ) -> Result<Response<PoolReport>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let pool = parse_name(&request.get_ref().pool)?;
        let copies_only = request.metadata().contains_key(COPIES_ONLY);
        let detail = if copies_only { Detail::Copies } else { Detail::CopiesAndSpace };
        Ok(Response::new(report::own(&Replication::of(&node), &pool, detail).await?))
    }

    type ReadFileStream = Answers<PoolFileChunk>;

    async fn read_file(
        &self,
        request: Request<ReadPoolFileRequest>,
    ) -> Result<Response<Self::ReadFileStream>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let pool = parse_name(&message.pool)?;
        let context = node.store.open_pools(Consistency::Stale).await?.block(&pool);
        let context = context.ok_or(StorageError::UnknownPool(pool))?;
        Ok(Response::new(catalog::read_file(context, message).await?))
    }

    async fn call_copy(
        &self,
        request: Request<CallCopyRequest>,
    ) -> Result<Response<CallCopyResponse>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let pool = parse_name(&message.pool)?;
        let context = node.store.open_pools(Consistency::Stale).await?.block(&pool);
        let context = context.ok_or(StorageError::UnknownPool(pool))?;
        let answer = tokio::task::spawn_blocking(move || replicated::answer(&context, &message));
        Ok(Response::new(CallCopyResponse { answer: answer.await.map_err(Failure::from)?? }))
    }

    type FetchSnapshotStream = Answers<FetchSnapshotProgress>;

    async fn fetch_snapshot(
        &self,
        request: Request<FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let (vm, snapshot) = (parse_name(&message.vm)?, parse_name(&message.snapshot)?);
        let limit = message.bandwidth_limit_mib_s;
        let progress = snapshot_moves::serve_fetch(Vms::of(&node), vm, snapshot, limit);
        Ok(Response::new(progress.map_err(Status::from).boxed()))
    }

    type ReadSnapshotFileStream = Answers<SnapshotFileChunk>;

    async fn read_snapshot_file(
        &self,
        request: Request<ReadSnapshotFileRequest>,
    ) -> Result<Response<Self::ReadSnapshotFileStream>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let (vm, snapshot) = (parse_name(&message.vm)?, parse_name(&message.snapshot)?);
        let chunks = snapshot_moves::read_file(&Vms::of(&node), &vm, &snapshot, &message).await?;
        Ok(Response::new(chunks.map_err(Status::from).boxed()))
    }

    async fn discard_snapshot(
        &self,
        request: Request<DiscardSnapshotRequest>,
    ) -> Result<Response<DiscardSnapshotResponse>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let (vm, snapshot) = (parse_name(&message.vm)?, parse_name(&message.snapshot)?);
        let record = serde_json::from_slice::<proto::record::SnapshotRecord>(&message.record);
        let record = record.map_err(|error| Status::invalid_argument(error.to_string()))?;
        snapshot_moves::discard(&Vms::of(&node), &vm, &snapshot, &record).await?;
        Ok(Response::new(DiscardSnapshotResponse {}))
    }
}
