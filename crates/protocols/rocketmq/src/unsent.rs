//! The answers of a connection that its client has not taken.
//!
//! HTTP/2 takes the next piece of an answer only when flow control has room for it. So the pieces show the client's progress.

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

const PIECE_BYTES: usize = 64 << 10;

/// The bytes that HTTP/2 has taken of a connection. Each unsent answer has a clone.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<AtomicU64>);

/// The bytes of an answer, until HTTP/2 has written the last of them.
struct AnswerBytes {
    bytes: Vec<u8>,
    /// Counts the answer as unsent.
    _progress: Progress,
    /// Tells the connection's patrol in which period the answer was made.
    _period: Arc<()>,
}

struct Answer {
    rest: Option<Bytes>,
    progress: Progress,
}

impl AsRef<[u8]> for AnswerBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Progress {
    /// The connection's progress, if it has an unsent answer.
    pub(crate) fn unsent(&self) -> Option<UnsentBytes> {
        (Arc::strong_count(&self.0) > 1).then(|| UnsentBytes { own: 0, sent: self.0.load(Relaxed) })
    }

    /// A successful response with these encoded messages. It keeps `period` until it is sent.
    pub(crate) fn answer(
        &self,
        messages: Vec<Vec<u8>>,
        budget: &Budget,
        period: Arc<()>,
    ) -> Response {
        let mut bytes = Vec::with_capacity(messages.iter().map(|it| 5 + it.len()).sum());
        for message in messages {
            bytes.put_u8(0);
            bytes.put_u32(message.len().try_into().unwrap_or(u32::MAX));
            bytes.extend_from_slice(&message);
        }

        let written = AnswerBytes { bytes, _progress: self.clone(), _period: period };
        let rest = Some(budget.deliveries().counted(Bytes::from_owner(written)));
        let mut response =
            Response::new(tonic::body::Body::new(Answer { rest, progress: self.clone() }));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match self.rest.take() {
            None => return Poll::Ready(None),
            Some(rest) if rest.is_empty() => {
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", HeaderValue::from_static("0"));
                Frame::trailers(trailers)
            }
            Some(mut rest) => {
                let piece = rest.split_to(rest.len().min(PIECE_BYTES));
                self.progress.0.fetch_add(piece.len() as u64, Relaxed);
                self.rest = Some(rest);
                Frame::data(piece)
            }
        };
        Poll::Ready(Some(Ok(frame)))
    }
}
