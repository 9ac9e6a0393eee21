//! The requests of a connection whose replies are not in the send queue yet, in order.
//!
//! Invariant: only the last one can block all later requests (see [`Parked::lets_produces_pass`]).

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use broker::limits::PIPELINE_REQUESTS_MAX;

use crate::answer::{Answer, Parked};

/// The requests of one connection.
#[derive(Default)]
pub(super) struct Pipeline {
    waiting: VecDeque<Waiting>,
    cost: usize,
}

enum Waiting {
    /// The reply is ready, but an earlier one is not.
    Ready(Answer),
    Parked(Parked),
}

/// The only API that may be dispatched behind a parked request.
const PRODUCE: i16 = wire::ApiKey::Produce.number();

/// An empty pipeline keeps room for this many requests. Most clients have fewer in flight.
const CAPACITY_KEPT: usize = 8;

impl Pipeline {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the next request may be dispatched. `api` is its API key, if received.
    pub(super) fn admits(&self, api: Option<i16>) -> bool {
        match self.waiting.back() {
            None => true,
            Some(Waiting::Parked(last)) if !last.lets_produces_pass => false,
            Some(_) => {
                self.waiting.len() < PIPELINE_REQUESTS_MAX && api.is_none_or(|api| api == PRODUCE)
            }
        }
    }

    /// The memory of replies that wait for an earlier one, in bytes.
    pub(super) fn cost(&self) -> usize {
        self.cost
    }

    pub(super) fn park(&mut self, parked: Parked) {
        self.waiting.push_back(Waiting::Parked(parked));
    }

    /// Adds a ready reply.
    pub(super) fn push(&mut self, answer: Answer) {
        self.cost += answer.cost();
        self.waiting.push_back(Waiting::Ready(answer));
    }

    /// The next reply in order; `None` if the pipeline is empty.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        let answer = match self.waiting.front_mut() {
            None => {
                if self.waiting.capacity() > CAPACITY_KEPT {
                    self.waiting = VecDeque::new();
                }
                return Poll::Ready(None);
            }
            Some(Waiting::Ready(answer)) => {
                let answer = std::mem::take(answer);
                self.cost -= answer.cost();
                answer
            }
            Some(Waiting::Parked(parked)) => ready!(parked.future.as_mut().poll(context)),
        };
        self.waiting.pop_front();
        Poll::Ready(Some(answer))
    }
}
