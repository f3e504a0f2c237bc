//! `Firewall`: the rules of VMs and nodes.

use proto::v1;
use proto::v1::firewall_server::Firewall;
use tonic::{Request, Response, Status};

use super::{Api, parse_name};
use crate::access::Caller;
use crate::documents::firewall::trial::Verdict;
use crate::firewalls::{Firewalls, change, explain, reports, show};

fn parts<T>(api: &Api, request: Request<T>) -> Result<(Firewalls, Caller, T), Status> {
    Ok((Firewalls::of(&api.node()?), Caller::of(&request)?, request.into_inner()))
}

#[tonic::async_trait]
impl Firewall for Api {
    async fn show(
        &self,
        request: Request<v1::ShowFirewallRequest>,
    ) -> Result<Response<v1::FirewallView>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        Ok(Response::new(show::show(&firewalls, &caller, &request.scope).await?))
    }

    async fn add_rule(
        &self,
        request: Request<v1::AddFirewallRuleRequest>,
    ) -> Result<Response<v1::FirewallChange>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        Ok(Response::new(change::add_rule(&firewalls, &caller, &request).await?))
    }

    async fn remove_rule(
        &self,
        request: Request<v1::RemoveFirewallRuleRequest>,
    ) -> Result<Response<v1::FirewallChange>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        Ok(Response::new(change::remove_rule(&firewalls, &caller, &request).await?))
    }

    async fn update(
        &self,
        request: Request<v1::UpdateFirewallRequest>,
    ) -> Result<Response<v1::FirewallChange>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        Ok(Response::new(change::update(&firewalls, &caller, &request).await?))
    }

    async fn put_set(
        &self,
        request: Request<v1::FirewallSet>,
    ) -> Result<Response<v1::FirewallChange>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        Ok(Response::new(change::put_set(&firewalls, &caller, &request).await?))
    }

    async fn delete_set(
        &self,
        request: Request<v1::FirewallName>,
    ) -> Result<Response<v1::FirewallChange>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        let name = parse_name(&request.name)?;
        Ok(Response::new(change::delete_set(&firewalls, &caller, &name).await?))
    }

    async fn delete_group(
        &self,
        request: Request<v1::FirewallName>,
    ) -> Result<Response<v1::FirewallChange>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        let name = parse_name(&request.name)?;
        Ok(Response::new(change::delete_group(&firewalls, &caller, &name).await?))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainFirewallRequest>,
    ) -> Result<Response<v1::FirewallExplanation>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        Ok(Response::new(explain::explain(&firewalls, &caller, &request).await?))
    }

    async fn status(
        &self,
        request: Request<v1::FirewallStatusRequest>,
    ) -> Result<Response<v1::FirewallStatus>, Status> {
        let (firewalls, caller, _) = parts(self, request)?;
        Ok(Response::new(reports::status(&firewalls, &caller).await?))
    }

    async fn confirm(
        &self,
        request: Request<v1::ConfirmFirewallRequest>,
    ) -> Result<Response<v1::FirewallChange>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        Ok(Response::new(
            change::end_trial(&firewalls, &caller, Verdict::Confirm, request.revision).await?,
        ))
    }

    async fn rollback(
        &self,
        request: Request<v1::ConfirmFirewallRequest>,
    ) -> Result<Response<v1::FirewallChange>, Status> {
        let (firewalls, caller, request) = parts(self, request)?;
        Ok(Response::new(
            change::end_trial(&firewalls, &caller, Verdict::Rollback, request.revision).await?,
        ))
    }

    async fn report(
        &self,
        request: Request<v1::FirewallReportRequest>,
    ) -> Result<Response<v1::FirewallReport>, Status> {
        let (firewalls, _, request) = parts(self, request)?;
        Ok(Response::new(reports::report(&firewalls, request.counters).await?))
    }
}
