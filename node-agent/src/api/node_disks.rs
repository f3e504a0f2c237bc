//! `NodeDisks`: the physical disks of the nodes.

use node_agent_operations::node_disks::NodeDisks;
use proto::v1::node_disks_server;
use proto::{Reason, v1};
use tonic::{Request, Response, Status};

use super::Api;
use crate::access::Caller;

#[tonic::async_trait]
impl node_disks_server::NodeDisks for Api {
    async fn list(
        &self,
        request: Request<v1::ListNodeDisksRequest>,
    ) -> Result<Response<v1::NodeDiskList>, Status> {
        let (disks, caller) = (NodeDisks::of(&self.node()?), Caller::of(&request)?);
        let node = request.into_inner().node;
        Ok(Response::new(disks.list(&caller, &node).await?))
    }

    async fn create_pool(
        &self,
        request: Request<v1::CreatePoolOnDisksRequest>,
    ) -> Result<Response<v1::Pool>, Status> {
        let (disks, caller) = (NodeDisks::of(&self.node()?), Caller::of(&request)?);
        let v1::CreatePoolOnDisksRequest { pool, disks: ids } = request.into_inner();
        let pool =
            pool.ok_or_else(|| Reason::InvalidArgument.status("the request names no pool"))?;
        Ok(Response::new(disks.create_pool(caller, pool, &ids).await?))
    }

    async fn prepare(
        &self,
        request: Request<v1::PrepareDiskRequest>,
    ) -> Result<Response<v1::PrepareDiskResponse>, Status> {
        let disks = NodeDisks::of(&self.node()?);
        disks.prepare(request.into_inner()).await?;
        Ok(Response::new(v1::PrepareDiskResponse {}))
    }
}
