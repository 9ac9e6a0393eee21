//! A body whose large frames count against the budget until they are sent.
//!
//! hyper copies each frame into a buffer, which keeps its size. So it gets them in pieces.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use broker::budget::{Budget, DeliveryReservation};
use hyper::body::{Frame, SizeHint};

const PIECE_BYTES: usize = 32 << 10;

pub(crate) struct CountedBody {
    body: Body,
    rest: Bytes,
    room: DeliveryReservation,
}

impl CountedBody {
    pub fn new(body: Body, budget: &Budget) -> CountedBody {
        CountedBody { body, rest: Bytes::new(), room: budget.deliveries().room() }
    }
}

impl hyper::body::Body for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    /// Yields the body's next frame. Splits a large frame into pieces, and counts it against the budget until the last is taken.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let CountedBody { body, rest, room } = &mut *self;
        if rest.is_empty() {
            *rest = Bytes::new();
            room.count(0);
            match ready!(Pin::new(body).poll_frame(context)) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(|it| it.len() > PIECE_BYTES) => {
                    *rest = frame.into_data().unwrap_or_default();
                }
                other => return Poll::Ready(other),
            }
            room.count(rest.len());
        }
        Poll::Ready(Some(Ok(Frame::data(rest.split_to(rest.len().min(PIECE_BYTES))))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact.map(|it| SizeHint::with_exact(it + self.rest.len() as u64)).unwrap_or_default()
    }
}
