//! `Upgrades`: the cluster's feature level. Any member answers; nothing goes to the leader, which may
//! still run the first release.

use proto::v1;
use proto::v1::upgrades_server::Upgrades;
use tonic::{Request, Response, Status};

use super::Api;
use crate::access::Caller;
use crate::failure::Failure;
use crate::upgrade;

#[tonic::async_trait]
impl Upgrades for Api {
    async fn status(
        &self,
        request: Request<v1::UpgradeStatusRequest>,
    ) -> Result<Response<v1::UpgradeStatus>, Status> {
        Caller::of(&request)?;
        let node = self.node()?;
        let status = upgrade::status(&node.store, &node.peers()).await;
        Ok(Response::new(status.map_err(Failure::from)?))
    }

    async fn finish(
        &self,
        request: Request<v1::FinishUpgradeRequest>,
    ) -> Result<Response<v1::FinishUpgradeResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let finished = upgrade::finish(&node.store, &node.peers(), &caller.user).await;
        Ok(Response::new(finished.map_err(Failure::from)?))
    }

    async fn get_release(
        &self,
        request: Request<v1::GetReleaseRequest>,
    ) -> Result<Response<v1::AgentRelease>, Status> {
        Caller::of(&request)?;
        Ok(Response::new(upgrade::own_release()))
    }
}
