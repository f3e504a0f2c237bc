//! `PoolPeer`, between agents only: this node's view of a pool, and the pool's files.

use cluster::Consistency;
use proto::v1::pool_peer_server::PoolPeer;
use proto::v1::{PoolFileChunk, PoolReport, ReadPoolFileRequest, ReportPoolRequest};
use tonic::{Request, Response, Status};

use super::{Answers, Api, parse_name};
use crate::storage::StorageError;
use crate::storage::block::catalog;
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
}
