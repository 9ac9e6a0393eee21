//! The bodies of requests and responses, within the broker's memory budget.
//!
//! tonic's decoder reserves memory by the length that a peer declares. So [`Input`] cuts requests into messages
//! itself, and takes from the budget what has arrived.

use std::future::poll_fn;
use std::pin::Pin;

use broker::budget::Grant;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::Stream;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tonic::Status;
use tonic::codec::{BufferSettings, EncodeBody, EncodeBuf, Encoder};

use crate::inflow::Excess;
use crate::limits::CALL_TIME_MAX;

/// The compression flag and the length.
const PREFIX_LEN: usize = 5;

/// What a call takes besides its request: its task, its headers and its stream.
const CALL_BYTES: usize = 4 << 10;

/// A request up to this size counts as small.
const SMALL_BYTES: usize = 4 << 10;

/// What a call does if the budget has no room for its request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortage {
    Wait,
    Refuse,
}

pub(crate) type Response = hyper::Response<tonic::body::Body>;

/// Reads the messages of a request. A message counts in the memory budget until this is dropped, or asked for the next message.
pub(crate) struct Input {
    body: Incoming,
    buffer: BytesMut,
    grant: Grant,
    /// The bytes that `grant` holds.
    granted: usize,
    excess: Excess,
    shortage: Shortage,
}

impl Input {
    pub(crate) fn new(body: Incoming, grant: Grant, excess: Excess, shortage: Shortage) -> Input {
        Input { body, buffer: BytesMut::new(), grant, granted: 0, excess, shortage }
    }

    /// Reads the next message of the request. `None` at its end, or if it breaks off. This is cancel-safe.
    pub(crate) async fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        self.granted = self.granted.min(self.buffer.len());
        self.grant.shrink(self.granted);
        loop {
            if self.shortage == Shortage::Wait {
                poll_fn(|context| self.excess.poll_room(context)).await;
            }

            if let Some(&[is_compressed, a, b, c, d]) = self.buffer.first_chunk() {
                let len = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
                if is_compressed != 0 {
                    return Err(Status::unimplemented("compressed requests are not supported"));
                }

                if len > bytes_max {
                    let limit = format!("this request can have at most {bytes_max} bytes");
                    broker::refusals::note("rocketmq", &limit);
                    return Err(Status::out_of_range(limit));
                }

                if self.buffer.len() >= PREFIX_LEN + len {
                    self.buffer.advance(PREFIX_LEN);
                    let message = self.buffer.split_to(len).freeze();
                    if self.buffer.is_empty() {
                        self.buffer = BytesMut::new();
                    }
                    self.excess.complete();
                    return Ok(Some(message));
                }
            }

            let frame = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context));
            let frame = if self.buffer.is_empty() {
                frame.await
            } else {
                env::clock::timeout(CALL_TIME_MAX, frame).await.flatten()
            };
            let Some(Ok(Ok(data))) = frame.map(|it| it.map(hyper::body::Frame::into_data)) else {
                return Ok(None);
            };

            self.buffer.extend_from_slice(&data);
            if let Err(limit) = self.count_buffer(bytes_max) {
                broker::refusals::note("rocketmq", &limit);
                return Err(Status::resource_exhausted(limit));
            }
        }
    }

    /// Charges the buffer to the call's grant, or else to its connection. An error names the limit.
    fn count_buffer(&mut self, bytes_max: usize) -> Result<(), &'static str> {
        let bytes = CALL_BYTES + self.buffer.len();
        if self.grant.try_hold_request(bytes) {
            self.granted = bytes;
            self.excess.clear();
            return Ok(());
        }
        if self.buffer.len() <= SMALL_BYTES && self.excess.admit_small_call() {
            return Ok(());
        }
        if self.shortage == Shortage::Refuse {
            return Err("queued.max.request.bytes is used up, or the user has its share of it");
        }

        let declared = match self.buffer.first_chunk() {
            Some(&[_, a, b, c, d]) => u32::from_be_bytes([a, b, c, d]),
            None => 0,
        };
        let len = PREFIX_LEN + usize::try_from(declared).unwrap_or(bytes_max).min(bytes_max);
        if !self.excess.count(bytes - self.granted, len.saturating_sub(self.buffer.len())) {
            return Err("the calls of a connection have begun too many large messages at once");
        }
        Ok(())
    }

    /// Drops the rest of the request. An answer before its end would reset the stream.
    pub(crate) async fn discard(&mut self) {
        while let Some(Ok(_)) =
            poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await
        {}
    }

    /// The only message of a request.
    pub(crate) async fn only(&mut self, bytes_max: usize) -> Result<Bytes, Status> {
        let message = self.next(bytes_max).await?;
        self.discard().await;
        message.ok_or_else(|| Status::invalid_argument("the request is incomplete"))
    }
}

/// Writes messages that are encoded already.
struct PassthroughEncoder;

impl Encoder for PassthroughEncoder {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(256, 64 << 10)
    }
}

/// A response with these encoded messages.
pub(crate) fn respond(
    messages: impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static,
) -> Response {
    let body = EncodeBody::new_server(PassthroughEncoder, messages, None, Default::default(), None);
    let mut response = Response::new(tonic::body::Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
