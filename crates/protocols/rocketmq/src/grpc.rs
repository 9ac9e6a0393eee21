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

use crate::limits::CALL_TIME_MAX;

/// The compression flag and the length.
const PREFIX_LEN: usize = 5;

/// What a call takes besides its request: its task, its headers and its stream.
const CALL_BYTES: usize = 4 << 10;

pub(crate) type Response = hyper::Response<tonic::body::Body>;

/// Reads the messages of a request. A message counts in the memory budget until this is dropped, or asked for the next message.
pub(crate) struct Input {
    body: Incoming,
    buffer: BytesMut,
    grant: Grant,
}

impl Input {
    pub(crate) fn new(body: Incoming, grant: Grant) -> Input {
        Input { body, buffer: BytesMut::new(), grant }
    }

    /// Reads the next message of the request. `None` at its end, or if it breaks off. This is cancel-safe.
    pub(crate) async fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        self.grant.shrink(self.buffer.len());
        loop {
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

            // This fails and does not wait, because waiting would stall the other calls of the connection, which hold the memory.
            if !self.grant.try_hold_request(CALL_BYTES + self.buffer.len() + data.len()) {
                let limit = "queued.max.request.bytes is used up, or the user has its share of it";
                broker::refusals::note("rocketmq", &limit);
                return Err(Status::resource_exhausted(limit));
            }
            self.buffer.extend_from_slice(&data);
        }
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
