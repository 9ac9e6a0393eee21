//! A message as a view and with bytes of its own, and the name of a connection in a cluster.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A message that lies in a buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message<'a> {
    /// Its subject.
    pub subject: &'a str,
    /// Where the reply goes. Empty if none is wanted.
    pub reply: &'a str,
    /// A whole block of [headers](crate::headers), or nothing.
    #[serde(serialize_with = "serialize_bytes")]
    pub headers: &'a [u8],
    /// Its payload.
    #[serde(serialize_with = "serialize_bytes")]
    pub payload: &'a [u8],
}

/// Serializes a slice as bytes in one call. By default, serde would write it byte by byte.
fn serialize_bytes<S: serde::Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// A [`Message`] that owns its bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedMessage {
    /// Its subject.
    pub subject: String,
    /// Where the reply goes. Empty if none is wanted.
    pub reply: String,
    /// A whole block of [headers](crate::headers), or nothing.
    pub headers: Bytes,
    /// Its payload.
    pub payload: Bytes,
}

/// Identifies a connection, or one of its subscriptions, within the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Peer {
    /// Its node.
    pub node: i32,
    /// Its number there.
    pub id: u64,
}

impl Message<'_> {
    /// The bytes of all its parts.
    #[must_use]
    pub fn size(&self) -> usize {
        self.subject.len() + self.reply.len() + self.headers.len() + self.payload.len()
    }

    /// A copy that does not keep the buffer alive.
    #[must_use]
    pub fn to_owned_message(&self) -> OwnedMessage {
        OwnedMessage {
            subject: self.subject.to_owned(),
            reply: self.reply.to_owned(),
            headers: Bytes::copy_from_slice(self.headers),
            payload: Bytes::copy_from_slice(self.payload),
        }
    }
}

impl OwnedMessage {
    /// The message as a view.
    #[must_use]
    pub fn view(&self) -> Message<'_> {
        let OwnedMessage {
            subject,
            reply,
            headers,
            payload,
        } = self;
        Message {
            subject,
            reply,
            headers,
            payload,
        }
    }
}
