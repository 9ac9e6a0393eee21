//! The packets of a client, the versions of the protocol, and the reason codes.

use bytes::Bytes;

use crate::machine::{Message, Will};
use crate::session::subscribing::SubscriptionRequest;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// 3.1.
    V31,
    /// 3.1.1.
    V311,
    /// 5.0.
    V5,
}

/// A reason code of MQTT 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reason(pub u8);

impl Reason {
    pub const SUCCESS: Reason = Reason(0x00);
    pub const NO_SUBSCRIPTION_EXISTED: Reason = Reason(0x11);
    pub const UNSPECIFIED_ERROR: Reason = Reason(0x80);
    pub const MALFORMED_PACKET: Reason = Reason(0x81);
    pub const PROTOCOL_ERROR: Reason = Reason(0x82);
    pub const IMPLEMENTATION_SPECIFIC_ERROR: Reason = Reason(0x83);
    pub const UNSUPPORTED_PROTOCOL_VERSION: Reason = Reason(0x84);
    pub const CLIENT_IDENTIFIER_NOT_VALID: Reason = Reason(0x85);
    pub const BAD_USER_NAME_OR_PASSWORD: Reason = Reason(0x86);
    pub const NOT_AUTHORIZED: Reason = Reason(0x87);
    pub const SERVER_UNAVAILABLE: Reason = Reason(0x88);
    pub const SERVER_BUSY: Reason = Reason(0x89);
    pub const SERVER_SHUTTING_DOWN: Reason = Reason(0x8B);
    pub const BAD_AUTHENTICATION_METHOD: Reason = Reason(0x8C);
    pub const KEEP_ALIVE_TIMEOUT: Reason = Reason(0x8D);
    pub const SESSION_TAKEN_OVER: Reason = Reason(0x8E);
    pub const TOPIC_FILTER_INVALID: Reason = Reason(0x8F);
    pub const TOPIC_NAME_INVALID: Reason = Reason(0x90);
    pub const PACKET_IDENTIFIER_NOT_FOUND: Reason = Reason(0x92);
    pub const TOPIC_ALIAS_INVALID: Reason = Reason(0x94);
    pub const PACKET_TOO_LARGE: Reason = Reason(0x95);
    pub const QUOTA_EXCEEDED: Reason = Reason(0x97);
    pub const ADMINISTRATIVE_ACTION: Reason = Reason(0x98);

    pub(crate) fn is_failure(self) -> bool {
        self.0 >= Reason::UNSPECIFIED_ERROR.0
    }

    pub(crate) fn error(self, text: &'static str) -> Fault {
        Fault { reason: self, text }
    }

    /// Fails with this reason unless a condition holds.
    pub(crate) fn ensure(self, condition: bool, text: &'static str) -> Result<(), Fault> {
        if condition {
            Ok(())
        } else {
            Err(self.error(text))
        }
    }
}

/// Why the server ends a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The reason code, for the client's program.
    pub reason: Reason,
    /// The explanation, for the person who runs the client.
    pub text: &'static str,
}

/// The first packet of a connection.
#[derive(Debug)]
pub struct Connect {
    pub(crate) version: Version,
    /// Whether the client is another broker that uses Mosquitto's bridge flag. It must not get its
    /// own messages back.
    pub(crate) is_bridge: bool,
    pub(crate) is_clean_start: bool,
    pub(crate) keep_alive_seconds: u16,
    pub(crate) client_id: String,
    pub(crate) will: Option<Box<Will>>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Bytes>,
    pub(crate) expiry_seconds: u32,
    pub(crate) receive_max: u16,
    pub(crate) packet_bytes_max: u32,
}

/// Any later packet of a client.
#[derive(Debug)]
pub enum Packet {
    /// PUBLISH.
    Publish(Publish),
    /// PUBACK, PUBREC, PUBREL or PUBCOMP, with its packet id.
    Ack(Ack, u16, Reason),
    /// SUBSCRIBE. `None` stands for a filter that is not valid.
    Subscribe(u16, Vec<Option<SubscriptionRequest>>),
    /// UNSUBSCRIBE.
    Unsubscribe(u16, Vec<String>),
    /// PINGREQ.
    Ping,
    /// DISCONNECT, with a new expiry for the session.
    Disconnect(Reason, Option<u32>),
}

/// A message from a client.
#[derive(Debug)]
pub struct Publish {
    /// The message. Its topic name is empty if the packet has only a topic alias.
    pub(crate) message: Message,
    pub(crate) packet_id: u16,
    /// The DUP flag.
    pub(crate) is_dup: bool,
    pub(crate) alias: Option<u16>,
    pub(crate) message_expiry_seconds: Option<u32>,
}

/// The packets that acknowledge a PUBLISH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "the names of the specification")]
pub enum Ack {
    /// PUBACK.
    PubAck,
    /// PUBREC.
    PubRec,
    /// PUBREL.
    PubRel,
    /// PUBCOMP.
    PubComp,
}

/// Splits a subscription such as `$share/GROUP/FILTER` into its group, if it is shared, and its
/// filter. `None` if it is invalid.
pub(crate) fn split_filter(text: &str) -> Option<(Option<&str>, &str)> {
    let (group, filter) = match text.strip_prefix("$share/") {
        Some(rest) => {
            let (group, filter) = rest
                .split_once('/')
                .filter(|(group, _)| names::is_valid_topic(group))?;
            (Some(group), filter)
        }
        // EMQX's short form of a shared subscription. EMQX also calls its group `$queue`.
        None if let Some(filter) = text.strip_prefix("$queue/") => (Some("$queue"), filter),
        None => (None, text),
    };
    names::is_valid_filter(filter).then_some((group, filter))
}
