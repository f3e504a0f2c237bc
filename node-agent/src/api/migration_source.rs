//! `MigrationSource`, between agents only: the local files of a stopped VM that leaves this node.

use futures::{StreamExt as _, TryStreamExt as _};
use proto::v1::migration_source_server::MigrationSource;
use proto::v1::{
    DiscardMigratedRequest, DiscardMigratedResponse, SnapshotFileChunk, VmImage, VmImageRequest,
};
use tonic::{Request, Response, Status};

use super::{Answers, Api, parse_name};
use crate::operation::Resource;
use crate::vms::Vms;
use crate::vms::migrate::offline;

#[tonic::async_trait]
impl MigrationSource for Api {
    async fn describe_vm_image(
        &self,
        request: Request<VmImageRequest>,
    ) -> Result<Response<VmImage>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let vm = parse_name(&message.vm)?;
        Ok(Response::new(offline::transfer::describe(&Vms::of(&node), &vm, message).await?))
    }

    type ReadVmImageStream = Answers<SnapshotFileChunk>;

    async fn read_vm_image(
        &self,
        request: Request<VmImageRequest>,
    ) -> Result<Response<Self::ReadVmImageStream>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let vm = parse_name(&message.vm)?;
        let chunks = offline::transfer::send(&Vms::of(&node), &vm, message).await?;
        Ok(Response::new(chunks.map_err(Status::from).boxed()))
    }

    async fn discard_migrated(
        &self,
        request: Request<DiscardMigratedRequest>,
    ) -> Result<Response<DiscardMigratedResponse>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let resource = serde_json::from_slice::<Resource>(&request.get_ref().resource);
        let resource = resource.map_err(|error| Status::invalid_argument(error.to_string()))?;
        offline::cleanup::discard(&Vms::of(&node), &resource).await?;
        Ok(Response::new(DiscardMigratedResponse {}))
    }
}
