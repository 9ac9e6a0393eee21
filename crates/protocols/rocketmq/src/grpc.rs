//! The bodies of requests and responses, within the broker's memory budget.
//!
//! tonic's decoder reserves memory by the length that a peer declares. So [`RequestReader`] splits
//! requests into messages itself, and charges the budget only for what has arrived.

use std::future::poll_fn;
use std::pin::Pin;

use broker::budget::RequestReservation;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::Stream;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tonic::Status;
use tonic::codec::{BufferSettings, EncodeBody, EncodeBuf, Encoder};

use crate::connection_memory::CallOverflow;
use crate::limits::CALL_TIME_MAX;

/// The compression flag and the length.
const PREFIX_LEN: usize = 5;

/// What a call takes besides its request: its task, its headers and its stream.
const CALL_OVERHEAD_BYTES: usize = 4 << 10;

/// A request up to this size counts as small.
const SMALL_REQUEST_BYTES: usize = 4 << 10;

/// What a call does if the memory budget cannot cover its request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenOutOfMemory {
    Wait,
    Reject,
}

pub(crate) type Response = hyper::Response<tonic::body::Body>;

/// Reads the messages of a request. A message counts in the memory budget until this is dropped, or
/// asked for the next message.
pub(crate) struct RequestReader {
    body: Incoming,
    buffer: BytesMut,
    grant: RequestReservation,
    /// The bytes that `grant` holds.
    granted_bytes: usize,
    overflow: CallOverflow,
    when_out_of_memory: WhenOutOfMemory,
}

impl RequestReader {
    /// Creates the reader of a gRPC request's messages. Their bytes are charged to `grant`, the
    /// call's reservation in the node's memory budget. What that cannot cover goes to `overflow`,
    /// which charges the connection.
    pub(crate) fn new(
        body: Incoming,
        grant: RequestReservation,
        overflow: CallOverflow,
        when_out_of_memory: WhenOutOfMemory,
    ) -> RequestReader {
        RequestReader {
            body,
            buffer: BytesMut::new(),
            grant,
            granted_bytes: 0,
            overflow,
            when_out_of_memory,
        }
    }

    /// Reads the next length-prefixed gRPC message of the request, and charges its bytes to the
    /// node's memory budget. Returns `None` at the end of the request, or if it breaks off. This is
    /// cancel-safe.
    pub(crate) async fn next_message(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        // The previous message has been handled, so release its memory.
        self.granted_bytes = self.granted_bytes.min(self.buffer.len());
        self.grant.shrink(self.granted_bytes);
        loop {
            if self.when_out_of_memory == WhenOutOfMemory::Wait {
                poll_fn(|context| self.overflow.poll_memory(context)).await;
            }

            if let Some(&[is_compressed, a, b, c, d]) = self.buffer.first_chunk() {
                let len = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
                if is_compressed != 0 {
                    return Err(Status::unimplemented(
                        "compressed requests are not supported",
                    ));
                }

                if len > bytes_max {
                    let reason = format!("this request can have at most {bytes_max} bytes");
                    broker::refusals::record_limit_hit("rocketmq", &reason);
                    return Err(Status::out_of_range(reason));
                }

                if self.buffer.len() >= PREFIX_LEN + len {
                    self.buffer.advance(PREFIX_LEN);
                    let message = self.buffer.split_to(len).freeze();
                    if self.buffer.is_empty() {
                        self.buffer = BytesMut::new();
                    }
                    self.overflow.mark_complete();
                    return Ok(Some(message));
                }
            }

            let frame = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context));
            // A stream may be idle between messages, but must not stall inside one.
            let frame = if self.buffer.is_empty() {
                frame.await
            } else {
                env::clock::timeout(CALL_TIME_MAX, frame).await.flatten()
            };
            let Some(Ok(Ok(data))) = frame.map(|result| result.map(hyper::body::Frame::into_data))
            else {
                return Ok(None);
            };

            self.buffer.extend_from_slice(&data);
            if let Err(reason) = self.charge_buffer(bytes_max) {
                broker::refusals::record_limit_hit("rocketmq", &reason);
                return Err(Status::resource_exhausted(reason));
            }
        }
    }

    /// Charges the buffered request bytes to the call's share of the memory budget. If that is
    /// exhausted, charges them to the connection, which then waits for memory as a whole. An error
    /// names the limit that was hit.
    fn charge_buffer(&mut self, bytes_max: usize) -> Result<(), &'static str> {
        let bytes = CALL_OVERHEAD_BYTES + self.buffer.len();
        if self.grant.try_reserve_request(bytes) {
            self.granted_bytes = bytes;
            self.overflow.clear();
            return Ok(());
        }
        // Small calls such as heartbeats and acknowledgements continue while memory is short.
        if self.buffer.len() <= SMALL_REQUEST_BYTES && self.overflow.admit_small_call() {
            return Ok(());
        }
        if self.when_out_of_memory == WhenOutOfMemory::Reject {
            return Err("queued.max.request.bytes is used up, or the user has its share of it");
        }

        // A gRPC message begins with a compression flag, and its length in four bytes.
        let declared_len = match self.buffer.first_chunk() {
            Some(&[_, a, b, c, d]) => u32::from_be_bytes([a, b, c, d]),
            None => 0,
        };
        let len = PREFIX_LEN
            + usize::try_from(declared_len)
                .unwrap_or(bytes_max)
                .min(bytes_max);
        if !self.overflow.charge_partial_message(
            bytes - self.granted_bytes,
            len.saturating_sub(self.buffer.len()),
        ) {
            return Err("the calls of a connection have begun too many large messages at once");
        }
        Ok(())
    }

    /// Drops the rest of the request. A response before its end would reset the stream.
    pub(crate) async fn discard(&mut self) {
        while let Some(Ok(_)) =
            poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await
        {}
    }

    /// The only message of a request.
    pub(crate) async fn read_unary(&mut self, bytes_max: usize) -> Result<Bytes, Status> {
        let message = self.next_message(bytes_max).await?;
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

/// Builds a streaming gRPC response from messages that are already encoded.
pub(crate) fn streaming_response(
    messages: impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static,
) -> Response {
    let body = EncodeBody::new_server(PassthroughEncoder, messages, None, Default::default(), None);
    let mut response = Response::new(tonic::body::Body::new(body));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
