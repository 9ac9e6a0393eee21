//! A response body whose large frames count against the node's memory budget until they are sent.
//!
//! hyper copies each frame into a buffer, which keeps its size. So it gets them in chunks.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use broker::budget::{Budget, DeliveryReservation};
use hyper::body::{Frame, SizeHint};

const CHUNK_BYTES: usize = 32 << 10;

pub(crate) struct CountedBody {
    body: Body,
    unsent: Bytes,
    reservation: DeliveryReservation,
}

impl CountedBody {
    pub fn new(body: Body, budget: &Budget) -> CountedBody {
        CountedBody {
            body,
            unsent: Bytes::new(),
            reservation: budget.deliveries().new_reservation(),
        }
    }
}

impl hyper::body::Body for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    /// Yields the body's next frame. Splits a large frame into chunks, because hyper's buffer keeps
    /// the size of the largest one. That frame counts against the node's memory budget until its
    /// last chunk is taken.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let CountedBody {
            body,
            unsent,
            reservation,
        } = &mut *self;
        if unsent.is_empty() {
            // An empty slice would still keep the frame's memory alive.
            *unsent = Bytes::new();
            reservation.force_resize(0);
            match ready!(Pin::new(body).poll_frame(context)) {
                Some(Ok(frame))
                    if frame
                        .data_ref()
                        .is_some_and(|data| data.len() > CHUNK_BYTES) =>
                {
                    *unsent = frame.into_data().unwrap_or_default();
                }
                other => return Poll::Ready(other),
            }
            reservation.force_resize(unsent.len());
        }
        Poll::Ready(Some(Ok(Frame::data(
            unsent.split_to(unsent.len().min(CHUNK_BYTES)),
        ))))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact();
        exact
            .map(|len| SizeHint::with_exact(len + self.unsent.len() as u64))
            .unwrap_or_default()
    }
}
