//! The memory of a transaction.
//!
//! While the budget has plenty of room, a client may keep a transaction open for as long as it likes.
//! What does not fit counts like an incomplete message: the connection waits for memory, and is closed
//! if its client stalls while others wait. Only a transaction above a fixed size is refused.

use broker::budget::{Budget, Grant, UNCOUNTED_BYTES};
use security::Caller;

use crate::duplex::{Load, Outlet, PartialLoad};

/// About what an item of a reservation takes beside its bytes.
const ITEM_BYTES: usize = 128;

/// The memory of a transaction, from its beginning to the end of its commit.
pub struct Reservation {
    budget: Budget,
    outlet: Outlet,
    grant: Grant,
    bytes: usize,
    /// The part of `bytes` that `grant` holds, or that needs no grant.
    kept: usize,
    excess: Excess,
}

/// Charges the bytes that could not be kept to the connection.
enum Excess {
    Open(PartialLoad),
    /// A commit cannot wait for memory, so it may grow only to `bytes_max` while memory is short.
    Committing {
        load: Load,
        bytes_max: usize,
    },
}

impl Reservation {
    /// Creates an empty reservation that is charged to `caller`, on the connection of `outlet`.
    #[must_use]
    pub fn new(
        budget: &Budget,
        caller: &Caller,
        protocol: &'static str,
        outlet: &Outlet,
    ) -> Reservation {
        Reservation {
            budget: budget.clone(),
            outlet: outlet.clone(),
            grant: budget.grant_for(budget.payer(caller, protocol)),
            bytes: 0,
            kept: 0,
            excess: Excess::Open(outlet.partial_load()),
        }
    }

    /// Adds an item of so many bytes. Returns false if the transaction is too large.
    pub fn grow(&mut self, bytes: usize) -> bool {
        self.bytes += bytes + ITEM_BYTES;
        if self.grant.try_keep(self.bytes.saturating_sub(UNCOUNTED_BYTES)) {
            self.kept = self.bytes;
        }

        let excess = self.bytes - self.kept;
        match &mut self.excess {
            Excess::Open(load) => {
                load.set(excess);
                excess == 0 || self.bytes.max(self.outlet.partial_bytes()) <= self.budget.keepable()
            }
            Excess::Committing { load, bytes_max } => {
                load.set(excess);
                excess == 0 || self.bytes <= *bytes_max
            }
        }
    }

    /// Notes that the client has asked for the commit, so that the memory no longer waits for it.
    pub fn begin_commit(&mut self) {
        let load = self.outlet.load(self.bytes - self.kept);
        self.excess = Excess::Committing { load, bytes_max: 2 * self.bytes };
    }
}
