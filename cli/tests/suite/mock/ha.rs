//! High availability as the scripted agent knows it: one VM, which HA looks after or leaves alone.

use std::sync::atomic::Ordering;

use proto::v1;
use tonic::{Request, Response, Status};

use super::{Agent, Answer};

impl Agent {
    fn resource(&self, vm: &str) -> Result<v1::HaResource, Status> {
        if vm != "web" {
            return Err(Status::not_found(format!("no VM `{vm}` in this cluster")));
        }
        let ignored = self.0.ignored.load(Ordering::SeqCst);
        Ok(v1::HaResource {
            vm: vm.to_owned(),
            state: "started".to_owned(),
            requested: if ignored { "ignored" } else { "started" }.to_owned(),
            node: "node1".to_owned(),
            reason: if ignored { "ignored by HA: runs on node1" } else { "runs on node1" }
                .to_owned(),
            ignored_by: if ignored { "ann" } else { "" }.to_owned(),
            ..v1::HaResource::default()
        })
    }
}

#[tonic::async_trait]
impl v1::ha_server::Ha for Agent {
    async fn status(&self, _: Request<v1::HaStatusRequest>) -> Answer<v1::HaStatus> {
        let resources = vec![self.resource("web")?];
        Ok(Response::new(v1::HaStatus { quorum: true, resources, ..v1::HaStatus::default() }))
    }
    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Answer<v1::Explanation> {
        let resource = Some(self.resource(&request.into_inner().vm)?);
        Ok(Response::new(v1::Explanation { resource, ha: true, ..v1::Explanation::default() }))
    }
    async fn disarm(&self, _: Request<v1::DisarmRequest>) -> Answer<v1::DisarmResponse> {
        Err(Status::unimplemented("HA stays armed here"))
    }
    async fn arm(&self, _: Request<v1::ArmRequest>) -> Answer<v1::ArmResponse> {
        Err(Status::unimplemented("HA stays armed here"))
    }
    async fn ignore(&self, request: Request<v1::IgnoreRequest>) -> Answer<v1::IgnoreResponse> {
        self.resource(&request.into_inner().vm)?;
        self.0.ignored.store(true, Ordering::SeqCst);
        Ok(Response::new(v1::IgnoreResponse {}))
    }
    async fn manage(&self, request: Request<v1::ManageRequest>) -> Answer<v1::ManageResponse> {
        self.resource(&request.into_inner().vm)?;
        self.0.ignored.store(false, Ordering::SeqCst);
        Ok(Response::new(v1::ManageResponse { requested: "started".to_owned() }))
    }
}

#[tonic::async_trait]
impl v1::ha_operations_server::HaOperations for Agent {
    async fn list_events(
        &self,
        request: Request<v1::ListHaEventsRequest>,
    ) -> Answer<v1::ListHaEventsResponse> {
        if !self.0.has_ha_operations.load(Ordering::SeqCst) {
            return Err(Status::unimplemented("the agent has no such call"));
        }
        let v1::ListHaEventsRequest { subject, limit } = request.into_inner();
        let (subject, event) = (subject.unwrap_or_default(), format!("one of at most {limit}"));
        let events = vec![v1::HaEvent { subject, event, ..v1::HaEvent::default() }];
        Ok(Response::new(v1::ListHaEventsResponse { events, compacted_revision: 7 }))
    }
    /// Any time limit is too short.
    async fn rehearse(&self, request: Request<v1::RehearseRequest>) -> Answer<v1::TaskRef> {
        super::reference(if request.get_ref().limit_ms.is_none() { "1-20" } else { "1-21" })
    }
}
