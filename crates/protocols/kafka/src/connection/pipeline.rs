//! The requests of a connection whose replies are not in the send queue yet, in order.
//!
//! Invariant: only the last one can block all later requests (see
//! [`ParkedRequest::allows_produce_pipelining`]).

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use broker::limits::PIPELINE_REQUESTS_MAX;

use crate::reply::{EncodedResponse, ParkedRequest};

/// The requests of one connection.
#[derive(Default)]
pub(super) struct Pipeline {
    in_flight: VecDeque<InFlight>,
    memory_bytes: usize,
}

enum InFlight {
    /// The reply is ready, but an earlier one is not.
    Ready(EncodedResponse),
    Parked(ParkedRequest),
}

/// The only API that may be dispatched behind a parked request.
const PRODUCE: i16 = wire::ApiKey::Produce.number();

/// An empty pipeline keeps capacity for this many requests. Most clients have fewer in flight.
const RETAINED_CAPACITY: usize = 8;

impl Pipeline {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether the connection may dispatch its next request, whose key is `api_key` once that has
    /// arrived. Only Produce requests may run while earlier ones still wait for their response, and
    /// only if those allow it.
    pub(super) fn can_dispatch(&self, api_key: Option<i16>) -> bool {
        match self.in_flight.back() {
            None => true,
            Some(InFlight::Parked(last)) if !last.allows_produce_pipelining => false,
            Some(_) => {
                self.in_flight.len() < PIPELINE_REQUESTS_MAX
                    && api_key.is_none_or(|api_key| api_key == PRODUCE)
            }
        }
    }

    /// The memory of replies that wait for an earlier one, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn park(&mut self, parked: ParkedRequest) {
        self.in_flight.push_back(InFlight::Parked(parked));
    }

    /// Adds a ready reply.
    pub(super) fn push_ready(&mut self, response: EncodedResponse) {
        self.memory_bytes += response.memory_bytes();
        self.in_flight.push_back(InFlight::Ready(response));
    }

    /// Removes and returns the response to the oldest request, once it is ready. `None` if the
    /// pipeline is empty.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<EncodedResponse>> {
        let response = match self.in_flight.front_mut() {
            None => {
                // Free the memory that a burst of requests has left.
                if self.in_flight.capacity() > RETAINED_CAPACITY {
                    self.in_flight = VecDeque::new();
                }
                return Poll::Ready(None);
            }
            Some(InFlight::Ready(response)) => {
                let response = std::mem::take(response);
                self.memory_bytes -= response.memory_bytes();
                response
            }
            Some(InFlight::Parked(parked)) => ready!(parked.future.as_mut().poll(context)),
        };
        self.in_flight.pop_front();
        Poll::Ready(Some(response))
    }
}
