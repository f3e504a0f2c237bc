//! `Networks`: the settings, addresses and port forwards of a network.

use proto::v1;
use proto::v1::networks_server::Networks;
use tonic::{Request, Response, Status};

use super::{Api, parse_name};
use crate::access::Caller;
use crate::documents::Documents;
use crate::documents::overlays::operations;

#[tonic::async_trait]
impl Networks for Api {
    async fn show(
        &self,
        request: Request<v1::ShowNetworkRequest>,
    ) -> Result<Response<v1::NetworkDetails>, Status> {
        let documents = Documents::of(&self.node()?);
        let name = parse_name(&request.get_ref().name)?;
        Ok(Response::new(operations::show(&documents, &name).await?))
    }

    async fn update(
        &self,
        request: Request<v1::UpdateNetworkRequest>,
    ) -> Result<Response<v1::Network>, Status> {
        let (documents, caller) = (Documents::of(&self.node()?), Caller::of(&request)?);
        let request = request.into_inner();
        let name = parse_name(&request.name)?;
        Ok(Response::new(operations::update(&documents, &caller, &name, &request).await?))
    }

    async fn add_forward(
        &self,
        request: Request<v1::AddForwardRequest>,
    ) -> Result<Response<v1::Network>, Status> {
        let (documents, caller) = (Documents::of(&self.node()?), Caller::of(&request)?);
        let v1::AddForwardRequest { name, protocol, port, vm, to_port } = request.into_inner();
        let (name, forward) = (parse_name(&name)?, v1::PortForward { protocol, port, vm, to_port });
        Ok(Response::new(operations::add_forward(&documents, &caller, &name, &forward).await?))
    }

    async fn remove_forward(
        &self,
        request: Request<v1::RemoveForwardRequest>,
    ) -> Result<Response<v1::Network>, Status> {
        let (documents, caller) = (Documents::of(&self.node()?), Caller::of(&request)?);
        let request = request.into_inner();
        let name = parse_name(&request.name)?;
        Ok(Response::new(operations::remove_forward(&documents, &caller, &name, &request).await?))
    }
}
