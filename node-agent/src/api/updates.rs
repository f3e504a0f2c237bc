//! `Updates`: the nodes' packages. Any member answers.

use proto::v1;
use proto::v1::updates_server::Updates;
use tonic::{Request, Response, Status};

use super::Api;
use crate::access::Caller;
use crate::maintenance::update::Updater;

#[tonic::async_trait]
impl Updates for Api {
    async fn check(
        &self,
        request: Request<v1::CheckUpdatesRequest>,
    ) -> Result<Response<v1::ClusterUpdatePlan>, Status> {
        let (updater, caller) = (Updater::of(&self.node()?), Caller::of(&request)?);
        let request = request.into_inner();
        Ok(Response::new(updater.check(&caller, &request.reboot, !request.no_refresh).await?))
    }

    async fn start(
        &self,
        request: Request<v1::StartClusterUpdateRequest>,
    ) -> Result<Response<v1::ClusterUpdate>, Status> {
        let (updater, caller) = (Updater::of(&self.node()?), Caller::of(&request)?);
        let request = request.into_inner();
        Ok(Response::new(updater.start(&caller, &request.reboot, &request.stop_vms).await?))
    }

    async fn status(
        &self,
        request: Request<v1::ClusterUpdateRequest>,
    ) -> Result<Response<v1::ClusterUpdate>, Status> {
        Caller::of(&request)?;
        let updater = Updater::of(&self.node()?);
        Ok(Response::new(updater.status().await?))
    }

    async fn cancel(
        &self,
        request: Request<v1::ClusterUpdateRequest>,
    ) -> Result<Response<v1::ClusterUpdate>, Status> {
        let (updater, caller) = (Updater::of(&self.node()?), Caller::of(&request)?);
        Ok(Response::new(updater.cancel(&caller).await?))
    }

    async fn inspect(
        &self,
        request: Request<v1::CheckUpdatesRequest>,
    ) -> Result<Response<v1::NodeUpdates>, Status> {
        Caller::of(&request)?;
        let (updater, refresh) = (Updater::of(&self.node()?), !request.get_ref().no_refresh);
        Ok(Response::new(updater.inspect(refresh).await?))
    }
}
