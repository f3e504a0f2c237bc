//! Unary calls for the generated clients and servers.
//!
//! Tonic's request handling is generic over the message types, so each RPC would compile its own
//! copy, in each crate that calls or serves it. Here messages are boxed, and all unary RPCs share one
//! copy. That costs a few small allocations for each call. No payload is copied.

mod codec;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use prost::Message;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::EnabledCompressionEncodings;
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{GrpcMethod, Request, Response, Status};

pub use codec::{BoxCodec, Incoming, Outgoing};

/// Sends a request. `codec` determines the type of the response.
#[inline(never)]
pub fn call<'a, T>(
    client: &'a mut tonic::client::Grpc<T>,
    mut request: Request<Outgoing>,
    codec: BoxCodec,
    path: &'static str,
    method: GrpcMethod<'static>,
) -> impl Future<Output = Result<Response<Incoming>, Status>> + use<'a, T>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    request.extensions_mut().insert(method);
    OutOfLine(ManuallyDrop::new(Some(Box::pin(async move {
        let not_ready = |error: T::Error| format!("Service was not ready: {}", error.into());
        client.ready().await.map_err(not_ready).map_err(Status::unknown)?;
        client.unary(request, http::uri::PathAndQuery::from_static(path), codec).await
    }))))
}

/// Keeps a future's code and its drop code out of its callers. Unlike a `dyn Future`, it is `Send`
/// exactly if the future is, so clients need no further bounds.
struct OutOfLine<F>(ManuallyDrop<Option<Pin<Box<F>>>>);

impl<F: Future> Future for OutOfLine<F> {
    type Output = F::Output;

    #[inline(never)]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        self.0.as_mut().expect("only `drop` takes the future").as_mut().poll(context)
    }
}

impl<F> Drop for OutOfLine<F> {
    #[inline(never)]
    fn drop(&mut self) {
        *self.0 = None;
    }
}

/// The settings of a generated server.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    pub accept_compression: EnabledCompressionEncodings,
    pub send_compression: EnabledCompressionEncodings,
    pub max_request_bytes: Option<usize>,
    pub max_response_bytes: Option<usize>,
}

type Reply<'a, A> = Pin<Box<dyn Future<Output = Result<Response<A>, Status>> + Send + 'a>>;

/// Answers an HTTP request with a method of a server trait.
pub fn serve<T, Q, A, B>(
    server: &Arc<T>,
    method: fn(&T, Request<Q>) -> Reply<'_, A>,
    options: Options,
    request: http::Request<B>,
) -> BoxFuture<http::Response<Body>, Infallible>
where
    T: Send + Sync + 'static,
    Q: Message + Default + 'static,
    A: Message + 'static,
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
{
    let server = Arc::clone(server);
    let handler = Handler(Box::new(move |request| {
        let server = Arc::clone(&server);
        Box::pin(async move {
            Ok(method(&server, request.map(Incoming::unbox)).await?.map(Outgoing::new))
        })
    }));
    serve_boxed(handler, BoxCodec::decoding::<Q>(), options, request)
}

#[inline(never)]
fn serve_boxed<B>(
    handler: Handler,
    codec: BoxCodec,
    options: Options,
    request: http::Request<B>,
) -> BoxFuture<http::Response<Body>, Infallible>
where
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
{
    let mut server = tonic::server::Grpc::new(codec)
        .apply_compression_config(options.accept_compression, options.send_compression)
        .apply_max_message_size_config(options.max_request_bytes, options.max_response_bytes);
    Box::pin(async move { Ok(server.unary(handler, request).await) })
}

struct Handler(Box<dyn Fn(Request<Incoming>) -> Reply<'static, Outgoing> + Send>);

impl UnaryService<Incoming> for Handler {
    type Response = Outgoing;
    type Future = Reply<'static, Outgoing>;

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        self.0(request)
    }
}
