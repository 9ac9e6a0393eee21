//! The responses of a connection that its client has not read.
//!
//! HTTP/2 takes the next chunk of a response only when flow control allows it. So the chunks show
//! the client's progress.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use broker::budget::Budget;
use bytes::{BufMut, Bytes};
use hyper::HeaderMap;
use hyper::body::{Body, Frame};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use listeners::UnsentBytes;

use crate::grpc::Response;

const CHUNK_BYTES: usize = 64 << 10;

/// The response bytes that HTTP/2 has taken on a connection. Each unsent response has a clone.
#[derive(Clone, Default)]
pub(crate) struct SendProgress(Arc<AtomicU64>);

/// The bytes of a response, until HTTP/2 has written the last of them.
struct ResponseBytes {
    bytes: Vec<u8>,
    /// Counts the response as unsent.
    _progress: SendProgress,
    /// Tells the connection's health check in which period the response was made.
    _period: Arc<()>,
}

struct ResponseBody {
    remaining: Option<Bytes>,
    progress: SendProgress,
}

impl AsRef<[u8]> for ResponseBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl SendProgress {
    /// The connection's progress, if it has an unsent response.
    pub(crate) fn unsent(&self) -> Option<UnsentBytes> {
        (Arc::strong_count(&self.0) > 1).then(|| UnsentBytes {
            unreserved: 0,
            sent_total: self.0.load(Relaxed),
        })
    }

    /// Builds a successful gRPC response from encoded messages. Until it is sent, it counts against
    /// the memory budget, and holds `period_token`, by which the connection detects a client that
    /// does not read.
    pub(crate) fn build_response(
        &self,
        messages: Vec<Vec<u8>>,
        budget: &Budget,
        period_token: Arc<()>,
    ) -> Response {
        // Each message has a prefix of 5 bytes: the compression flag and the length.
        let mut bytes = Vec::with_capacity(messages.iter().map(|message| 5 + message.len()).sum());
        for message in messages {
            bytes.put_u8(0);
            bytes.put_u32(message.len().try_into().unwrap_or(u32::MAX));
            bytes.extend_from_slice(&message);
        }

        let response_bytes = ResponseBytes {
            bytes,
            _progress: self.clone(),
            _period: period_token,
        };
        let remaining = Some(
            budget
                .deliveries()
                .charge_until_dropped(Bytes::from_owner(response_bytes)),
        );
        let mut response = Response::new(tonic::body::Body::new(ResponseBody {
            remaining,
            progress: self.clone(),
        }));
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    /// Yields the response in chunks, counting each as the client's progress, and then the trailers
    /// with gRPC's status OK.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match self.remaining.take() {
            None => return Poll::Ready(None),
            Some(remaining) if remaining.is_empty() => {
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", HeaderValue::from_static("0"));
                Frame::trailers(trailers)
            }
            Some(mut remaining) => {
                let chunk = remaining.split_to(remaining.len().min(CHUNK_BYTES));
                self.progress.0.fetch_add(chunk.len() as u64, Relaxed);
                self.remaining = Some(remaining);
                Frame::data(chunk)
            }
        };
        Poll::Ready(Some(Ok(frame)))
    }
}
