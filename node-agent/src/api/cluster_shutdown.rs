//! `ClusterShutdown`: each call is served by the node that gets it.

use proto::v1;
use proto::v1::cluster_shutdown_server::ClusterShutdown;
use tonic::{Request, Response, Status};

use super::Api;
use crate::access::Caller;
use crate::maintenance::{Machine, cluster_shutdown};

#[tonic::async_trait]
impl ClusterShutdown for Api {
    async fn plan(
        &self,
        _: Request<v1::PlanClusterShutdownRequest>,
    ) -> Result<Response<v1::ClusterShutdownPlan>, Status> {
        let node = self.node()?;
        Ok(Response::new(cluster_shutdown::plan(&Machine::of(&node)).await?))
    }

    async fn start(
        &self,
        request: Request<v1::StartClusterShutdownRequest>,
    ) -> Result<Response<v1::TaskRef>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let machine = Machine::of(&node);
        let task_id = cluster_shutdown::start(&machine, &caller.user, request.get_ref())?;
        Ok(Response::new(v1::TaskRef { task_id }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinClusterShutdownRequest>,
    ) -> Result<Response<v1::ClusterShutdownProgress>, Status> {
        let node = self.node()?;
        Ok(Response::new(cluster_shutdown::join(&Machine::of(&node), request.get_ref())?))
    }
}
