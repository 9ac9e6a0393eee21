//! What a session keeps of its transfers and transactions.

use std::sync::Arc;

use bytes::Bytes;
use listeners::{PartialMessageMemory, TransactionMemory};

use crate::session::receiver::Settlement;
use crate::v1::address::Address;

/// The part of a message that is still to be sent. The client's window can close between two of its
/// frames.
pub(super) struct OutgoingTransfer {
    pub handle: u32,
    pub(super) tag: u64,
    pub(super) is_settled: bool,
    pub(super) parts: [Bytes; 2],
}

/// What the frames of a message say about it.
#[derive(Clone)]
pub(super) struct IncomingTransfer {
    pub handle: u32,
    pub delivery_id: u32,
    pub is_settled: bool,
    pub transaction_id: Option<u64>,
    /// The address of the message's link.
    pub address: Option<Arc<Address>>,
    pub(super) endpoint: Option<BrokerEndpoint>,
}

/// A part of the broker that takes the messages of a link itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BrokerEndpoint {
    Coordinator,
    Management,
}

/// A message whose last frame has not come yet.
pub(super) struct PartialMessage {
    pub transfer: IncomingTransfer,
    pub payload: Vec<u8>,
    pub memory: PartialMessageMemory,
}

/// A message that the client has sent unsettled, and whose outcome waits for the publisher.
pub(super) struct PendingOutcome {
    pub(super) sequence: u64,
    pub(super) delivery_id: u32,
}

pub(super) struct Transaction {
    pub(super) messages: Vec<(Arc<Address>, Vec<u8>)>,
    pub(super) settlements: Vec<Settlement>,
    pub(super) memory: TransactionMemory,
    /// Why the transaction can only be rolled back.
    pub(super) rollback_reason: Option<String>,
}

impl Transaction {
    pub(super) fn has_settled(&self, tag: u64) -> bool {
        self.settlements
            .iter()
            .any(|settlement| settlement.tags.contains(&tag))
    }
}
