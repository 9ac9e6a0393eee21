//! The memory of a transaction.
//!
//! While the budget has plenty of memory, a client may keep a transaction open for as long as it
//! likes. What does not fit counts like an incomplete message: the connection waits for memory, and
//! is closed if its client stalls while others wait. Only a transaction above a fixed size is
//! rejected.

use broker::budget::{Budget, RequestReservation, UNCOUNTED_INPUT_BYTES};
use security::Caller;

use crate::duplex::{ConnectionWriter, PartialMessageMemory, RequestMemory};

/// About what an item of a reservation takes beside its bytes.
const ITEM_OVERHEAD_BYTES: usize = 128;

/// The memory of a transaction, from its beginning to the end of its commit.
pub struct TransactionMemory {
    budget: Budget,
    writer: ConnectionWriter,
    budget_reservation: RequestReservation,
    bytes: usize,
    /// The part of `bytes` that `grant` holds, or that needs no grant.
    granted_bytes: usize,
    ungranted_charge: UngrantedCharge,
}

/// Charges the bytes that the budget has not granted to the connection.
enum UngrantedCharge {
    Open(PartialMessageMemory),
    /// A commit cannot wait for memory, so it may grow only to `bytes_max` while memory is short.
    Committing {
        load: RequestMemory,
        bytes_max: usize,
    },
}

impl TransactionMemory {
    /// Starts to count the memory of a client's transaction. It is charged to `caller` in the
    /// node's memory budget, and what the budget does not grant is charged to the connection of
    /// `writer`.
    #[must_use]
    pub fn new(
        budget: &Budget,
        caller: &Caller,
        protocol: &'static str,
        writer: &ConnectionWriter,
    ) -> TransactionMemory {
        TransactionMemory {
            budget: budget.clone(),
            writer: writer.clone(),
            budget_reservation: budget
                .request_reservation_for(budget.quota_owner(caller, protocol)),
            bytes: 0,
            granted_bytes: 0,
            ungranted_charge: UngrantedCharge::Open(writer.track_partial_memory()),
        }
    }

    /// Accounts for the `bytes` of one more operation in a client's transaction. Returns false if
    /// the transaction is too large.
    ///
    /// It first tries to reserve them in the node's memory budget. What the budget does not grant
    /// is charged to the connection, which slows its reading.
    pub fn grow(&mut self, bytes: usize) -> bool {
        self.bytes += bytes + ITEM_OVERHEAD_BYTES;
        // The first few kilobytes are free.
        if self
            .budget_reservation
            .try_reserve_long_lived(self.bytes.saturating_sub(UNCOUNTED_INPUT_BYTES))
        {
            self.granted_bytes = self.bytes;
        }

        let ungranted_bytes = self.bytes - self.granted_bytes;
        match &mut self.ungranted_charge {
            UngrantedCharge::Open(connection_charge) => {
                connection_charge.set(ungranted_bytes);
                // The limit is the most that the budget could grant on an idle node.
                ungranted_bytes == 0
                    || self.bytes.max(self.writer.partial_bytes())
                        <= self.budget.long_lived_bytes_max()
            }
            UngrantedCharge::Committing {
                load: connection_charge,
                bytes_max,
            } => {
                connection_charge.set(ungranted_bytes);
                // A commit cannot wait for memory, so it may grow up to a limit that was fixed when
                // it began.
                ungranted_bytes == 0 || self.bytes <= *bytes_max
            }
        }
    }

    /// Records that the client has requested the commit, so that the memory no longer waits for
    /// more input.
    pub fn begin_commit(&mut self) {
        let load = self
            .writer
            .track_request_memory(self.bytes - self.granted_bytes);
        self.ungranted_charge = UngrantedCharge::Committing {
            load,
            bytes_max: 2 * self.bytes,
        };
    }
}
