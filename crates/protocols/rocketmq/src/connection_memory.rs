//! Lets the messages of one gRPC connection wait for memory together.
//!
//! HTTP/2 interleaves calls, and they share one window. A call that waited alone would fill that
//! window, and stall the calls that hold the memory. So what a call cannot take from the budget at
//! once is charged to its connection, which waits and borrows like one of AMQP with its channels.
//!
//! Invariant: all calls run in the connection's task, and [`ConnectionMemory::poll`] runs after
//! them.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use broker::budget::{
    AwaitedFromPeer, Budget, InputAccount, InputUsage, PeerStalled, QuotaOwner,
    UNCOUNTED_INPUT_BYTES,
};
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
    reservation: InputAccount,
    demand: InputUsage,
    waiting_calls: Vec<Waker>,
}

/// The bytes of one call that are charged to its [`ConnectionMemory`], until this is dropped.
pub(crate) struct CallOverflow {
    connection_memory: Arc<ConnectionMemory>,
    quota_owner: QuotaOwner,
    demand: InputUsage,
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

    /// Adjusts the connection's reservation in the node's memory budget to what its gRPC calls
    /// need, and wakes the calls that may read on. Fails if the client stalls in the middle of a
    /// message, so that the connection has to close.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> Result<(), PeerStalled> {
        let State {
            reservation,
            demand,
            waiting_calls,
        } = &mut *self.state.lock();
        reservation.release_unused(*demand);
        if reservation
            .poll_reserve(context, &self.budget, *demand)
            .is_ready()
        {
            waiting_calls.drain(..).for_each(Waker::wake);
        }

        // Only a large incomplete message holds memory of the budget, so only then must the client
        // keep sending.
        let is_arriving = demand.unfinished_bytes() > UNCOUNTED_INPUT_BYTES;
        let awaited = if is_arriving {
            AwaitedFromPeer::Input
        } else {
            AwaitedFromPeer::Nothing
        };
        reservation.poll_peer_progress(context, "rocketmq", awaited, || self.socket.clone())
    }
}

impl CallOverflow {
    /// Creates the empty record of one gRPC call's request bytes that the node's memory budget
    /// cannot cover at once. Such bytes are charged to the call's connection.
    pub(crate) fn new(
        connection_memory: &Arc<ConnectionMemory>,
        quota_owner: QuotaOwner,
    ) -> CallOverflow {
        CallOverflow {
            connection_memory: connection_memory.clone(),
            quota_owner,
            demand: InputUsage::default(),
            small_call: None,
        }
    }

    /// Lets a small call pass without memory from the budget, unless the connection has too many of
    /// them. Heartbeats and acknowledgements then continue while large messages wait. Returns
    /// whether the call may pass.
    pub(crate) fn admit_small_call(&mut self) -> bool {
        let small_calls = &self.connection_memory.small_calls;
        if self.small_call.is_none() && Arc::strong_count(small_calls) <= SMALL_CALLS_MAX {
            self.small_call = Some(small_calls.clone());
        }
        self.small_call.is_some()
    }

    /// Charges an incomplete gRPC message to the connection: `partial` bytes have arrived, and
    /// `missing` more will follow.
    ///
    /// Returns false if the connection's incomplete messages together exceed both the fixed limit
    /// and what the node's memory budget lets one client hold for long.
    pub(crate) fn charge_partial_message(&mut self, partial: usize, missing: usize) -> bool {
        self.set_demand(InputUsage {
            partial_bytes: partial,
            missing_bytes: missing,
            ..InputUsage::default()
        });
        let begun_bytes = self.connection_memory.state.lock().demand.partial_bytes;
        begun_bytes <= INCOMPLETE_BYTES_MAX
            || begun_bytes <= self.connection_memory.budget.long_lived_bytes_max()
    }

    /// Stops counting, because the call's own grant covers all of it.
    pub(crate) fn clear(&mut self) {
        self.set_demand(InputUsage::default());
    }

    /// Records that the message is complete.
    pub(crate) fn mark_complete(&mut self) {
        self.set_demand(InputUsage {
            request_bytes: self.demand.partial_bytes,
            ..InputUsage::default()
        });
    }

    /// Ready once the node's memory budget covers the buffered requests of all calls on the
    /// connection.
    pub(crate) fn poll_memory(&self, context: &Context<'_>) -> Poll<()> {
        let State {
            reservation,
            demand,
            waiting_calls,
        } = &mut *self.connection_memory.state.lock();
        // No waker is needed here. The connection's task calls `ConnectionMemory::poll` next, which
        // registers its own with the budget and then wakes `waiting_calls`.
        let noop_context = &mut Context::from_waker(Waker::noop());
        let readiness =
            reservation.poll_reserve(noop_context, &self.connection_memory.budget, *demand);
        if readiness.is_pending()
            && !waiting_calls
                .iter()
                .any(|call| call.will_wake(context.waker()))
        {
            waiting_calls.push(context.waker().clone());
        }
        readiness
    }

    /// Replaces this call's memory demand, and updates the total of its connection.
    fn set_demand(&mut self, new: InputUsage) {
        let old = std::mem::replace(&mut self.demand, new);
        if old == new {
            return;
        }

        let State {
            reservation,
            demand: total,
            ..
        } = &mut *self.connection_memory.state.lock();
        // The first call that needs memory decides whose quota the connection is charged to.
        if *total == InputUsage::default() {
            *reservation = InputAccount::new(self.quota_owner.clone());
        }
        total.request_bytes = total.request_bytes - old.request_bytes + new.request_bytes;
        total.partial_bytes = total.partial_bytes - old.partial_bytes + new.partial_bytes;
        total.missing_bytes = total.missing_bytes - old.missing_bytes + new.missing_bytes;
    }
}

impl Drop for CallOverflow {
    fn drop(&mut self) {
        self.clear();
    }
}
