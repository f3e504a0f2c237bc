//! `/metrics`: the answer of `Monitoring.Measure` in the text format of Prometheus.

mod families;
#[cfg(test)]
mod released_tests;
mod text;

use axum::Router;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use proto::Reason;
use proto::v1::MeasureRequest;
use proto::v1::monitoring_client::MonitoringClient;
use tonic::{Code, Status};

use crate::client::{Client, api};
use crate::gateway::Gateway;
use crate::rejected::Rejected;

const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) fn router(gateway: Gateway) -> Router {
    Router::new().route("/metrics", get(scrape)).with_state(gateway)
}

async fn scrape(client: Client) -> Result<Response, Rejected> {
    let mut monitoring = api!(MonitoringClient, client);
    let measured = monitoring.measure(MeasureRequest {}).await.map_err(|it| rejected(&it))?;
    // Thousands of VMs make megabytes of text, and the agent's lease shares this runtime.
    let text = tokio::task::spawn_blocking(move || families::render(measured.get_ref())).await;
    let text = text.map_err(|error| rejected(&Status::internal(error.to_string())))?;
    Ok(([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response())
}

fn rejected(status: &Status) -> Rejected {
    let (code, reason) = match status.code() {
        Code::Unauthenticated => (StatusCode::UNAUTHORIZED, Reason::Unauthenticated),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, Reason::PermissionDenied),
        Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, Reason::ResourceExhausted),
        _ => (StatusCode::SERVICE_UNAVAILABLE, Reason::Unavailable),
    };
    Rejected::new(code, reason, status.message())
}
