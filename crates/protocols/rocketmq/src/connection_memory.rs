//! Lets the messages of one gRPC connection wait for memory together.
//!
//! HTTP/2 interleaves calls, and they share one window. A call that waited alone would fill that
//! window, and stall the calls that hold the memory. So what a call cannot take from the budget at once
//! is charged to its connection, which waits and borrows like one of AMQP with its channels.
//!
//! Invariant: all calls run in the connection's task, and [`ConnectionMemory::poll`] runs after them.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use broker::budget::{Awaited, Budget, Demand, Intake, Payer, Stalled, UNCOUNTED_BYTES};
use env::net::Socket;
use parking_lot::Mutex;

use crate::limits::{INCOMPLETE_BYTES_MAX, SMALL_CALLS_MAX};

/// The memory that the calls of a connection hold beyond their own grants.
pub(crate) struct ConnectionMemory {
    budget: Budget,
    socket: Option<Arc<Socket>>,
    state: Mutex<State>,
    /// Each small call that the budget cannot cover holds a clone.
    small_calls: Arc<()>,
}

#[derive(Default)]
struct State {
    reservation: Intake,
    demand: Demand,
    waiting_calls: Vec<Waker>,
}

/// The bytes of one call that are charged to its [`ConnectionMemory`], until this is dropped.
pub(crate) struct CallOverflow {
    connection_memory: Arc<ConnectionMemory>,
    quota_owner: Payer,
    demand: Demand,
    small_call: Option<Arc<()>>,
}

impl ConnectionMemory {
    pub(crate) fn new(budget: &Budget, socket: Option<Arc<Socket>>) -> Arc<ConnectionMemory> {
        let budget = budget.clone();
        Arc::new(ConnectionMemory {
            budget,
            socket,
            state: Mutex::default(),
            small_calls: Arc::default(),
        })
    }

    /// Adjusts the connection's reservation in the node's memory budget to what its gRPC calls need, and wakes the calls that may read on. Fails if the client stalls in the middle of a message, so that the connection has to close.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> Result<(), Stalled> {
        let State { reservation, demand, waiting_calls } = &mut *self.state.lock();
        reservation.settle(*demand);
        if reservation.poll_room(context, &self.budget, *demand).is_ready() {
            waiting_calls.drain(..).for_each(Waker::wake);
        }

        let is_arriving = demand.unfinished() > UNCOUNTED_BYTES;
        let awaited = if is_arriving { Awaited::Input } else { Awaited::Nothing };
        reservation.poll_peer(context, "rocketmq", awaited, || self.socket.clone())
    }
}

impl CallOverflow {
    pub(crate) fn new(
        connection_memory: &Arc<ConnectionMemory>,
        quota_owner: Payer,
    ) -> CallOverflow {
        CallOverflow {
            connection_memory: connection_memory.clone(),
            quota_owner,
            demand: Demand::default(),
            small_call: None,
        }
    }

    /// Lets a small call pass without memory from the budget, unless the connection has too many of them. Heartbeats and acknowledgements then continue while large messages wait. Returns whether the call may pass.
    pub(crate) fn admit_small_call(&mut self) -> bool {
        let small_calls = &self.connection_memory.small_calls;
        if self.small_call.is_none() && Arc::strong_count(small_calls) <= SMALL_CALLS_MAX {
            self.small_call = Some(small_calls.clone());
        }
        self.small_call.is_some()
    }

    /// Counts `partial` bytes of a message that lacks `missing` more. Returns false if the connection
    /// has begun too many large messages.
    pub(crate) fn charge_partial_message(&mut self, partial: usize, missing: usize) -> bool {
        self.set_demand(Demand { partial, missing, ..Demand::default() });
        let begun_bytes = self.connection_memory.state.lock().demand.partial;
        begun_bytes <= INCOMPLETE_BYTES_MAX
            || begun_bytes <= self.connection_memory.budget.keepable()
    }

    /// Stops counting, because the call's own grant covers all of it.
    pub(crate) fn clear(&mut self) {
        self.set_demand(Demand::default());
    }

    /// Records that the message is complete.
    pub(crate) fn mark_complete(&mut self) {
        self.set_demand(Demand { requests: self.demand.partial, ..Demand::default() });
    }

    /// Ready once the node's memory budget covers the buffered requests of all calls on the connection.
    pub(crate) fn poll_memory(&self, context: &Context<'_>) -> Poll<()> {
        let State { reservation, demand, waiting_calls } =
            &mut *self.connection_memory.state.lock();
        // `ConnectionMemory::poll` follows, and leaves the waker of the connection with the budget.
        let noop_context = &mut Context::from_waker(Waker::noop());
        let readiness =
            reservation.poll_room(noop_context, &self.connection_memory.budget, *demand);
        if readiness.is_pending()
            && !waiting_calls.iter().any(|call| call.will_wake(context.waker()))
        {
            waiting_calls.push(context.waker().clone());
        }
        readiness
    }

    /// Replaces this call's memory demand, and updates the total of its connection.
    fn set_demand(&mut self, new: Demand) {
        let old = std::mem::replace(&mut self.demand, new);
        if old == new {
            return;
        }

        let State { reservation, demand: total, .. } = &mut *self.connection_memory.state.lock();
        // The first call that needs memory decides whose quota the connection is charged to.
        if *total == Demand::default() {
            *reservation = Intake::new(self.quota_owner.clone());
        }
        total.requests = total.requests - old.requests + new.requests;
        total.partial = total.partial - old.partial + new.partial;
        total.missing = total.missing - old.missing + new.missing;
    }
}

impl Drop for CallOverflow {
    fn drop(&mut self) {
        self.clear();
    }
}
