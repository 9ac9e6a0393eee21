//! What a request has to declare.
//!
//! Postcard encodes by position, so new variants go to the end. A receiver rejects a request with a
//! name, a variant or a field that it does not know. A caller ignores new fields at the end of a
//! response.

use std::any::Any;
use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A request to a node. The caller checks the permissions of its client before it makes one.
pub trait Request: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Identifies this type of request. It never changes.
    const NAME: &'static str;
    /// What the handler returns.
    type Response: Serialize + DeserializeOwned + Send + 'static;

    /// What the request does at its receiver.
    fn effect(&self) -> Effect;

    /// The connection that carries the request.
    fn class(&self) -> TrafficClass {
        TrafficClass::Data
    }
}

/// A message without a response. Signals to a node arrive in order or not at all.
pub trait Signal: Serialize {
    /// Identifies this type of signal. It never changes.
    const NAME: &'static str;
}

/// What a request does at its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing.
    Read,
    /// It names the term, lease or session that it is meant for, and changes no other. So a fenced
    /// node may still send it, for example to release what it holds. It may be repeated.
    Conditional,
    /// It needs its sender's epoch, and may be repeated within that epoch.
    IdempotentWrite,
    /// It needs its sender's epoch, and is not repeated once its outcome is unknown.
    Write,
}

impl Effect {
    /// Whether the request is void once its sender's epoch has ended.
    #[must_use]
    pub fn needs_epoch(self) -> bool {
        matches!(self, Effect::IdempotentWrite | Effect::Write)
    }

    /// Whether the request may be sent again although it may have taken effect.
    #[must_use]
    pub fn may_repeat(self) -> bool {
        self != Effect::Write
    }
}

/// Each class has its own connection to a node, so that no heartbeat waits behind records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TrafficClass {
    /// Small messages of the quorum that show who is alive.
    Heartbeat,
    /// Entries, snapshots, votes and operations of the quorum.
    Consensus,
    /// What clients wait for.
    Data,
    /// Reports, checks and repairs.
    Background,
}

impl TrafficClass {
    /// Whether the quorum uses this class. It also talks to nodes that are no members yet.
    #[must_use]
    pub fn is_quorum_traffic(self) -> bool {
        matches!(self, TrafficClass::Heartbeat | TrafficClass::Consensus)
    }
}

/// The name of a request or a signal, as frames carry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct MessageKind([u8; 4]);

impl MessageKind {
    /// The FNV-1a hash of `name`. Registering two names with the same hash panics.
    pub(crate) const fn from_name(name: &str) -> MessageKind {
        let mut hash: u32 = 0x811c_9dc5;
        let mut bytes = name.as_bytes();
        while let [byte, rest @ ..] = bytes {
            hash = (hash ^ *byte as u32).wrapping_mul(0x0100_0193);
            bytes = rest;
        }
        MessageKind(hash.to_le_bytes())
    }
}

/// A [`Request`] of any type, so that the link's code is compiled once.
pub(crate) trait AnyRequest: Any + Send + Sync {
    fn kind(&self) -> MessageKind;
    fn effect(&self) -> Effect;
    fn class(&self) -> TrafficClass;
    fn encode(&self, bytes: &mut Vec<u8>) -> io::Result<()>;
    fn duplicate(&self) -> Box<dyn AnyRequest>;
}

impl<R: Request> AnyRequest for R {
    fn kind(&self) -> MessageKind {
        const { MessageKind::from_name(R::NAME) }
    }

    fn effect(&self) -> Effect {
        Request::effect(self)
    }

    fn class(&self) -> TrafficClass {
        Request::class(self)
    }

    fn encode(&self, bytes: &mut Vec<u8>) -> io::Result<()> {
        // `to_extend` would copy a large payload byte by byte.
        let encoded = postcard::serialize_with_flavor(self, std::mem::take(bytes));
        *bytes = encoded.map_err(io::Error::other)?;
        Ok(())
    }

    fn duplicate(&self) -> Box<dyn AnyRequest> {
        Box::new(self.clone())
    }
}

/// A [`Request::Response`] of any type.
pub(crate) trait AnyResponse: Any + Send {
    fn encode(&self, bytes: &mut Vec<u8>) -> io::Result<()>;
}

impl<T: Serialize + Send + 'static> AnyResponse for T {
    fn encode(&self, bytes: &mut Vec<u8>) -> io::Result<()> {
        postcard::to_extend(self, bytes).map_err(io::Error::other)
    }
}
