//! A generated client that calls a generated server directly.

use futures::FutureExt as _;
use tonic::Code;

use super::*;
use crate::Reason;
use crate::v1::enrolment_client::EnrolmentClient;
use crate::v1::enrolment_server::{Enrolment, EnrolmentServer};
use crate::v1::{EnrolRequest, EnrolResponse};

struct Echo;

#[tonic::async_trait]
impl Enrolment for Echo {
    async fn enrol(
        &self,
        request: Request<EnrolRequest>,
    ) -> Result<Response<EnrolResponse>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        assert_eq!(extensions.get::<GrpcMethod<'_>>().unwrap().method(), "Enrol");
        match message.csr_pem.as_str() {
            "fail" => Err(Reason::NodeTooOld.status("why")),
            "hang" => std::future::pending().await,
            _ => {
                let reply =
                    EnrolResponse { certificate_pem: message.csr_pem, ..Default::default() };
                Ok(Response::from_parts(metadata, reply, extensions))
            }
        }
    }
}

/// Polls a call once, and drops it.
fn enrol(
    server: EnrolmentServer<Echo>,
    text: &str,
) -> Option<Result<Response<EnrolResponse>, Status>> {
    let mut request = Request::new(EnrolRequest { csr_pem: text.to_owned(), ..Default::default() });
    request.metadata_mut().insert("user", "alice".parse().unwrap());
    EnrolmentClient::new(server).enrol(request).now_or_never()
}

#[test]
fn messages_metadata_and_failures_arrive() {
    let response = enrol(EnrolmentServer::new(Echo), "hello").unwrap().unwrap();
    assert_eq!(response.get_ref().certificate_pem, "hello");
    assert_eq!(response.metadata().get("user").unwrap(), "alice");
    let status = enrol(EnrolmentServer::new(Echo), "fail").unwrap().unwrap_err();
    assert_eq!((Reason::of(&status), status.message()), (Reason::NodeTooOld, "why"));
}

#[test]
fn each_size_limit_applies_to_its_direction() {
    let code = |server, text| enrol(server, text).unwrap().unwrap_err().code();
    let server = EnrolmentServer::new(Echo).max_decoding_message_size(4);
    assert_eq!(code(server, "fail"), Code::OutOfRange);
    let server = EnrolmentServer::new(Echo).max_encoding_message_size(4);
    assert_eq!(code(server.clone(), "fail"), Code::FailedPrecondition);
    assert_eq!(code(server, "hello"), Code::OutOfRange);
}

#[test]
fn dropping_a_call_cancels_it() {
    let echo = Arc::new(Echo);
    assert!(enrol(EnrolmentServer::from_arc(Arc::clone(&echo)), "hang").is_none());
    assert_eq!(Arc::strong_count(&echo), 1);
}
