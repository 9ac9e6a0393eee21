//! Where the messages of a connection's subscriptions go.

use std::task::Waker;

use broker::budget::Budget;
use bytes::Bytes;
use subjects::Message;

use crate::limits::{BEHIND_BYTES, SHARED_PAYLOAD_BYTES};

/// The sending side of a connection. It is called under the router's lock, so it must neither wait
/// nor call back.
pub trait MessageSink: Send + Sync {
    /// Takes a message of the subscription `sid`. It leaves the waking of its task to `batch`.
    fn deliver(
        &self,
        sid: &[u8],
        delivery: &Delivery<'_>,
        batch: &mut DeliveryBatch,
    ) -> BufferLevel;

    /// How full the sink is.
    fn buffer_level(&self) -> BufferLevel;

    /// Tells the connection of a change at its node.
    fn notify(&self, notice: NodeEvent);
}

/// A message on its way to the subscribers of one node.
pub struct Delivery<'a> {
    /// The message.
    pub message: Message<'a>,
    /// Its payload, if that is large. The budget counts it once for all who keep it.
    pub shared_payload: Option<Bytes>,
    /// The topic of its stream, whose ACLs apply to it too. Empty for other messages.
    pub(crate) stream: &'a str,
}

/// How far the reader of a sink is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum BufferLevel {
    /// It keeps up.
    #[default]
    Low,
    /// It lags, so stored events are left in their log until it catches up.
    Lagging,
    /// It is close to its limit, so publishers are slowed down.
    High,
}

/// What a connection has to know of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeEvent {
    /// The addresses of the cluster have changed, or the node will stop.
    ClusterChanged,
    /// The connection has to end.
    Close,
}

/// Deliveries that are made together. Their connections wake when it ends, so each sends them in
/// one write.
#[derive(Default)]
pub struct DeliveryBatch {
    wakers: Vec<Waker>,
    /// About the bytes that were delivered.
    pub(crate) bytes: usize,
    /// A subscriber or a link has too much to send.
    pub(crate) is_congested: bool,
}

impl BufferLevel {
    /// The level of a send buffer that holds `bytes`, and whose connection is closed at
    /// `bytes_max`.
    #[must_use]
    pub fn from_bytes(bytes: usize, bytes_max: usize) -> BufferLevel {
        match bytes {
            _ if bytes > bytes_max / 2 => BufferLevel::High,
            _ if bytes > BEHIND_BYTES.min(bytes_max / 8) => BufferLevel::Lagging,
            _ => BufferLevel::Low,
        }
    }
}

impl DeliveryBatch {
    /// Wakes a task at the end of the batch.
    pub fn wake_later(&mut self, waker: Option<Waker>) {
        self.wakers.extend(waker);
    }
}

impl Drop for DeliveryBatch {
    fn drop(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }
}

impl<'a> Delivery<'a> {
    pub(crate) fn new(message: Message<'a>, budget: &Budget) -> Delivery<'a> {
        let shared_payload = (message.payload.len() > SHARED_PAYLOAD_BYTES).then(|| {
            budget
                .deliveries()
                .charge_until_dropped(Bytes::copy_from_slice(message.payload))
        });
        Delivery {
            message,
            shared_payload,
            stream: "",
        }
    }
}
