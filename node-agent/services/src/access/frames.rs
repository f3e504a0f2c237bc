//! Reads the first gRPC message of a body before the service does.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;

/// The largest message that the services decode, with its prefix.
pub(crate) const FRAME_MAX: usize = (4 << 20) + 5;

/// The first message in these bytes, if it is complete and not compressed.
pub(crate) fn first_message(bytes: &[u8]) -> Option<&[u8]> {
    let ([0, length @ ..], rest) = bytes.split_first_chunk::<5>()? else { return None };
    rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

/// Decodes the first message, and returns a body that still has it.
pub(super) async fn peek<M: prost::Message + Default>(mut body: Body) -> Result<(M, Body), Status> {
    let mut head = Vec::new();
    while first_message(&head).is_none() && head.len() <= FRAME_MAX {
        let Some(frame) = body.frame().await else { break };
        let Ok(data) = frame?.into_data() else { break };
        head.extend_from_slice(&data);
    }
    let message = first_message(&head).and_then(|message| M::decode(message).ok());
    let message = message.ok_or_else(|| Status::invalid_argument("the request names no VM"))?;
    Ok((message, Body::new(Replayed { head: Some(head.into()), rest: body })))
}

struct Replayed {
    head: Option<Bytes>,
    rest: Body,
}

impl http_body::Body for Replayed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.head.take() {
            Some(head) => Poll::Ready(Some(Ok(Frame::data(head)))),
            None => Pin::new(&mut self.rest).poll_frame(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_plain_message_is_read() {
        assert_eq!(first_message(&[0, 0, 0, 0, 2, 7, 8, 9]), Some(&[7, 8][..]));
        assert_eq!(first_message(&[0, 0, 0, 0, 2, 7]), None);
        assert_eq!(first_message(&[1, 0, 0, 0, 1, 7]), None);
        assert_eq!(first_message(&[0, 0]), None);
    }
}
