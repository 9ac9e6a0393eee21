//! Lets the messages of one gRPC connection wait for memory together.
//!
//! HTTP/2 interleaves calls, and they share one window. A call that waited alone would fill that
//! window, and stall the calls that hold the memory. So what a call cannot take from the budget at once
//! is charged to its connection, which waits and borrows like one of AMQP with its channels.
//!
//! Invariant: all calls run in the connection's task, and [`Inflow::poll`] runs after them.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use broker::budget::{Awaited, Budget, Demand, Intake, Payer, Stalled, UNCOUNTED_BYTES};
use env::net::Socket;
use parking_lot::Mutex;

use crate::limits::{INCOMPLETE_BYTES_MAX, SMALL_CALLS_MAX};

/// The memory that the calls of a connection hold beyond their own grants.
pub(crate) struct Inflow {
    budget: Budget,
    socket: Option<Arc<Socket>>,
    state: Mutex<State>,
    /// Each small call that the budget has no room for holds a clone.
    small_calls: Arc<()>,
}

#[derive(Default)]
struct State {
    intake: Intake,
    demand: Demand,
    waiting_calls: Vec<Waker>,
}

/// One call's part of an [`Inflow`], until it is dropped.
pub(crate) struct Excess {
    inflow: Arc<Inflow>,
    payer: Payer,
    demand: Demand,
    small_call: Option<Arc<()>>,
}

impl Inflow {
    pub(crate) fn new(budget: &Budget, socket: Option<Arc<Socket>>) -> Arc<Inflow> {
        let budget = budget.clone();
        Arc::new(Inflow { budget, socket, state: Mutex::default(), small_calls: Arc::default() })
    }

    /// Wakes the calls that may read on, and returns unneeded memory. Fails if the connection has to
    /// close.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> Result<(), Stalled> {
        let State { intake, demand, waiting_calls } = &mut *self.state.lock();
        intake.settle(*demand);
        if intake.poll_room(context, &self.budget, *demand).is_ready() {
            waiting_calls.drain(..).for_each(Waker::wake);
        }

        let is_arriving = demand.unfinished() > UNCOUNTED_BYTES;
        let awaited = if is_arriving { Awaited::Input } else { Awaited::Nothing };
        intake.poll_peer(context, "rocketmq", awaited, || self.socket.clone())
    }
}

impl Excess {
    pub(crate) fn new(inflow: &Arc<Inflow>, payer: Payer) -> Excess {
        Excess { inflow: inflow.clone(), payer, demand: Demand::default(), small_call: None }
    }

    /// Lets a small call pass without memory of the budget, unless the connection has too many such.
    /// Heartbeats and acknowledgements then go on while large messages wait.
    pub(crate) fn admit_small_call(&mut self) -> bool {
        let small_calls = &self.inflow.small_calls;
        if self.small_call.is_none() && Arc::strong_count(small_calls) <= SMALL_CALLS_MAX {
            self.small_call = Some(small_calls.clone());
        }
        self.small_call.is_some()
    }

    /// Counts `partial` bytes of a message that lacks `missing` more. Returns false if the connection
    /// has begun too many large messages.
    pub(crate) fn count(&mut self, partial: usize, missing: usize) -> bool {
        self.set(Demand { partial, missing, ..Demand::default() });
        let begun_bytes = self.inflow.state.lock().demand.partial;
        begun_bytes <= INCOMPLETE_BYTES_MAX || begun_bytes <= self.inflow.budget.keepable()
    }

    /// Stops counting, because the call's own grant covers all of it.
    pub(crate) fn clear(&mut self) {
        self.set(Demand::default());
    }

    /// Notes that the message is complete.
    pub(crate) fn complete(&mut self) {
        self.set(Demand { requests: self.demand.partial, ..Demand::default() });
    }

    /// Waits until the budget covers all calls of the connection.
    pub(crate) fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        let State { intake, demand, waiting_calls } = &mut *self.inflow.state.lock();
        // `Inflow::poll` follows, and leaves the waker of the connection with the budget.
        let unwoken = &mut Context::from_waker(Waker::noop());
        let room = intake.poll_room(unwoken, &self.inflow.budget, *demand);
        if room.is_pending() && !waiting_calls.iter().any(|call| call.will_wake(context.waker())) {
            waiting_calls.push(context.waker().clone());
        }
        room
    }

    fn set(&mut self, new: Demand) {
        let old = std::mem::replace(&mut self.demand, new);
        if old == new {
            return;
        }

        let State { intake, demand, .. } = &mut *self.inflow.state.lock();
        if *demand == Demand::default() {
            *intake = Intake::new(self.payer.clone());
        }
        demand.requests = demand.requests - old.requests + new.requests;
        demand.partial = demand.partial - old.partial + new.partial;
        demand.missing = demand.missing - old.missing + new.missing;
    }
}

impl Drop for Excess {
    fn drop(&mut self) {
        self.clear();
    }
}
