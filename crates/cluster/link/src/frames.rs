//! What travels on a connection.
//!
//! The dialing node sends a [`Hello`] inside a Kafka Envelope request, so the link needs no port or
//! login of its own. After that, each frame has a length of four bytes, a head in postcard, and
//! perhaps a payload. Requests go from the dialer to the acceptor, and responses return in any
//! order.

use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::request::{MessageKind, TrafficClass};
use crate::validity::{NodeEpoch, NodeId};

/// Begins the Envelope request with a [`Hello`]. It has the version of the frames.
pub const OPEN_LINK: &[u8] = b"\xff\xfflink1";

/// Opens a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The dialing node. `None` while it has no id.
    pub from: Option<NodeId>,
    /// The node that is meant. `None` if the dialer knows only an address.
    pub to: Option<NodeId>,
    /// The dialer's cluster. Empty while it knows none.
    pub cluster_id: String,
    /// What the connection carries.
    pub class: TrafficClass,
}

impl Hello {
    /// Reads the data of an Envelope request. `None` if it opens no link.
    #[must_use]
    pub fn decode(message: &[u8]) -> Option<Hello> {
        postcard::from_bytes(message.strip_prefix(OPEN_LINK)?).ok()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, OPEN_LINK.to_vec()).unwrap_or_default()
    }
}

/// Numbers the requests of one connection.
pub(crate) type RequestId = u64;

/// The head of a frame from the dialer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum DialerFrame {
    /// The payload is the request.
    Request(RequestHeader),
    /// The caller has left.
    Cancel(RequestId),
    /// The payload is a signal.
    Signal(MessageKind),
}

/// What each request carries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RequestHeader {
    pub(crate) id: RequestId,
    pub(crate) kind: MessageKind,
    pub(crate) epoch: Option<NodeEpoch>,
    /// On the acceptor's clock. A time limit would not count the time that the frame is held back.
    pub(crate) deadline_ms: i64,
}

/// The head of a frame from the acceptor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AcceptorFrame {
    /// The acceptor's clock.
    pub(crate) clock_ms: i64,
    pub(crate) event: AcceptorEvent,
}

/// What the acceptor reports.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AcceptorEvent {
    /// The acceptor takes requests, and has received bytes. It is also the first frame.
    Alive,
    /// The only frame on a connection that the acceptor rejects, with the reason.
    ConnectionRejected(String),
    /// The payload is the response.
    Response(RequestId),
    /// The handler has not begun.
    Rejected(RequestId, Rejection),
    /// The handler has begun, and was stopped.
    Aborted(RequestId, Rejection),
}
