//! A codec for boxed messages of any type. It delegates to tonic's Protobuf codec.

use std::any::Any;

use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

type AnyMessage = Box<dyn Any + Send + Sync>;

fn unbox<M: 'static>(message: AnyMessage) -> M {
    *message.downcast().expect("a message is unboxed as the type that was boxed")
}

/// A message to encode.
#[derive(Debug)]
pub struct Outgoing {
    message: AnyMessage,
    encode: fn(AnyMessage, &mut EncodeBuf<'_>) -> Result<(), Status>,
}

impl Outgoing {
    pub fn new<M: Message + 'static>(message: M) -> Self {
        Self {
            message: Box::new(message),
            encode: |message, buffer| ProstEncoder::<M>::default().encode(unbox(message), buffer),
        }
    }
}

/// A decoded message.
#[derive(Debug)]
pub struct Incoming(AnyMessage);

impl Incoming {
    /// `M` must be the type that was given to [`BoxCodec::decoding`].
    #[must_use]
    pub fn unbox<M: 'static>(self) -> M {
        unbox(self.0)
    }
}

/// Encodes messages of any type, and decodes those of one type.
#[derive(Debug, Clone, Copy)]
pub struct BoxCodec(fn(&mut DecodeBuf<'_>) -> Result<Option<Incoming>, Status>);

impl BoxCodec {
    #[must_use]
    pub fn decoding<M: Message + Default + 'static>() -> Self {
        Self(|buffer| {
            let message = ProstDecoder::<M>::default().decode(buffer)?;
            Ok(message.map(|message| Incoming(Box::new(message))))
        })
    }
}

impl Codec for BoxCodec {
    type Encode = Outgoing;
    type Decode = Incoming;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for BoxCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, item: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        (item.encode)(item.message, buffer)
    }
}

impl Decoder for BoxCodec {
    type Item = Incoming;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Incoming>, Status> {
        self.0(buffer)
    }
}
