//! Encodes the packets of a server at the end of a buffer.

use bytes::BufMut;

use super::packets::{Ack, Fault, Reason, Version};
use super::property::*;
use crate::limits::{ALIASES_MAX, RECEIVE_MAX};
use crate::machine::Message;

pub(crate) const PINGRESP: [u8; 2] = [0xD0, 0];
/// The largest Remaining Length of a packet.
const REMAINING_LENGTH_MAX: usize = (1 << 28) - 1;

/// The properties of a client that determine how its packets are encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recipient {
    pub version: Version,
    /// The largest packet that the client accepts.
    pub packet_bytes_max: usize,
}

/// The contents of a CONNACK that accepts a client.
pub(crate) struct Connack<'a> {
    pub is_session_present: bool,
    pub assigned_id: Option<&'a str>,
    /// Set if it is shorter than the client asked for.
    pub expiry_seconds: Option<u32>,
    pub packet_bytes_max: u32,
}

/// A message on its way to one client.
pub(crate) struct OutgoingPublish<'a> {
    pub message: &'a Message,
    pub qos: u8,
    pub packet_id: u16,
    pub is_retained: bool,
    pub is_dup: bool,
    pub subscription_ids: &'a [u32],
    pub now_ms: i64,
}

fn put_varint(out: &mut Vec<u8>, mut value: usize) {
    while value > 0x7f {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

fn varint_len(value: usize) -> usize {
    1 + [1 << 7, 1 << 14, 1 << 21]
        .iter()
        .filter(|threshold| value >= **threshold)
        .count()
}

/// Appends a string or binary field after its two-byte length. Every such field has been checked to
/// fit that length.
fn put_length_prefixed(out: &mut Vec<u8>, bytes: impl AsRef<[u8]>) {
    let bytes = bytes.as_ref();
    let len = u16::try_from(bytes.len()).unwrap_or(0);
    out.put_u16(len);
    out.extend_from_slice(bytes.get(..len.into()).unwrap_or_default());
}

fn put_property(out: &mut Vec<u8>, property_id: u8, value: Option<impl AsRef<[u8]>>) {
    if let Some(value) = value {
        out.push(property_id);
        put_length_prefixed(out, value);
    }
}

fn put_integer_property<const N: usize>(
    out: &mut Vec<u8>,
    property_id: u8,
    value: Option<[u8; N]>,
) {
    out.extend(
        value
            .into_iter()
            .flat_map(|bytes| std::iter::once(property_id).chain(bytes)),
    );
}

/// Appends a packet: its first byte, its length, `variable_header`, the properties (in version 5
/// only), and `payload`.
fn put_packet(
    out: &mut Vec<u8>,
    first_byte: u8,
    version: Version,
    [variable_header, properties, payload]: [&[u8]; 3],
) {
    let has_properties = version == Version::V5;
    let properties_len = if has_properties {
        varint_len(properties.len()) + properties.len()
    } else {
        0
    };
    out.push(first_byte);
    put_varint(out, variable_header.len() + properties_len + payload.len());
    out.extend_from_slice(variable_header);
    if has_properties {
        put_varint(out, properties.len());
        out.extend_from_slice(properties);
    }
    out.extend_from_slice(payload);
}

/// Encodes the Reason String property. The result is empty if the property would make the packet
/// larger than `bytes_max`.
fn reason_string(text: &str, bytes_max: usize) -> Vec<u8> {
    /// The most bytes of a CONNACK or DISCONNECT besides the text.
    const PACKET_OVERHEAD_BYTES: usize = 12;
    let mut properties = Vec::new();
    put_property(
        &mut properties,
        REASON_STRING,
        Some(text).filter(|text| text.len() + PACKET_OVERHEAD_BYTES <= bytes_max),
    );
    properties
}

/// Appends a CONNACK that accepts the client and announces the broker's limits. MQTT 3.1 has no
/// Session Present flag.
pub(crate) fn connack(out: &mut Vec<u8>, version: Version, connack: &Connack<'_>) {
    let mut properties = Vec::new();
    put_integer_property(
        &mut properties,
        RECEIVE_MAXIMUM,
        Some(RECEIVE_MAX.to_be_bytes()),
    );
    put_integer_property(
        &mut properties,
        TOPIC_ALIAS_MAXIMUM,
        Some(ALIASES_MAX.to_be_bytes()),
    );
    put_integer_property(
        &mut properties,
        MAXIMUM_PACKET_SIZE,
        Some(connack.packet_bytes_max.to_be_bytes()),
    );
    put_integer_property(
        &mut properties,
        SESSION_EXPIRY,
        connack.expiry_seconds.map(u32::to_be_bytes),
    );
    put_property(&mut properties, ASSIGNED_CLIENT_ID, connack.assigned_id);
    let flags = u8::from(connack.is_session_present && version != Version::V31);
    put_packet(out, 0x20, version, [&[flags, 0], &properties, &[]]);
}

/// Appends a CONNACK that refuses the client. Before version 5, it appends nothing for a reason
/// without a return code there.
pub(crate) fn connack_error(out: &mut Vec<u8>, recipient: Recipient, reason: Reason, text: &str) {
    let Recipient {
        version,
        packet_bytes_max: bytes_max,
    } = recipient;
    let code = match reason {
        _ if version == Version::V5 => reason.0,
        Reason::UNSUPPORTED_PROTOCOL_VERSION => 1,
        Reason::CLIENT_IDENTIFIER_NOT_VALID => 2,
        Reason::SERVER_UNAVAILABLE | Reason::QUOTA_EXCEEDED => 3,
        Reason::BAD_USER_NAME_OR_PASSWORD => 4,
        Reason::NOT_AUTHORIZED => 5,
        _ => return,
    };
    put_packet(
        out,
        0x20,
        version,
        [&[0, code], &reason_string(text, bytes_max), &[]],
    );
}

/// A DISCONNECT. Versions before 5 have none for a server, which just closes the connection.
pub(crate) fn disconnect(out: &mut Vec<u8>, recipient: Recipient, error: Fault) {
    if recipient.version == Version::V5 {
        let properties = reason_string(error.text, recipient.packet_bytes_max);
        put_packet(
            out,
            0xE0,
            recipient.version,
            [&[error.reason.0], &properties, &[]],
        );
    }
}

/// Appends a PUBACK, PUBREC, PUBREL or PUBCOMP. Only MQTT 5 has a reason code, which is omitted on
/// success.
pub(crate) fn ack(out: &mut Vec<u8>, version: Version, kind: Ack, packet_id: u16, reason: Reason) {
    let first_byte = match kind {
        Ack::PubAck => 0x40,
        Ack::PubRec => 0x50,
        Ack::PubRel => 0x62,
        Ack::PubComp => 0x70,
    };
    let [high, low] = packet_id.to_be_bytes();
    if version == Version::V5 && reason != Reason::SUCCESS {
        out.extend([first_byte, 3, high, low, reason.0]);
    } else {
        out.extend([first_byte, 2, high, low]);
    }
}

/// Appends a SUBACK. Before MQTT 5, the only failure code is 0x80.
pub(crate) fn suback(out: &mut Vec<u8>, version: Version, packet_id: u16, reasons: &[Reason]) {
    let code = |reason: &Reason| {
        if version == Version::V5 {
            reason.0
        } else {
            reason.0.min(Reason::UNSPECIFIED_ERROR.0)
        }
    };
    put_packet(
        out,
        0x90,
        version,
        [
            &packet_id.to_be_bytes(),
            &[],
            &Vec::from_iter(reasons.iter().map(code)),
        ],
    );
}

/// Appends an UNSUBACK packet. Only MQTT 5 has reason codes in it.
pub(crate) fn unsuback(out: &mut Vec<u8>, version: Version, packet_id: u16, reasons: &[Reason]) {
    let reasons = if version == Version::V5 { reasons } else { &[] };
    let codes = reasons.iter().map(|reason| reason.0);
    put_packet(
        out,
        0xB0,
        version,
        [&packet_id.to_be_bytes(), &[], &Vec::from_iter(codes)],
    );
}

/// Appends a PUBLISH without its payload. Returns false, and writes nothing, if the packet is too
/// large for the client.
pub(crate) fn publish(
    out: &mut Vec<u8>,
    recipient: Recipient,
    outgoing: &OutgoingPublish<'_>,
) -> bool {
    let OutgoingPublish {
        message,
        qos,
        packet_id: id,
        is_retained,
        is_dup: is_repeated,
        ..
    } = *outgoing;
    let has_properties = recipient.version == Version::V5;
    let properties = if has_properties {
        encode_publish_properties(outgoing)
    } else {
        Vec::new()
    };

    let id_len = if qos > 0 { 2 } else { 0 };
    let properties_len = if has_properties {
        varint_len(properties.len()) + properties.len()
    } else {
        0
    };
    // The topic name has a two-byte length prefix.
    let remaining_length = 2 + message.name.len() + id_len + properties_len + message.payload.len();
    if remaining_length > REMAINING_LENGTH_MAX
        || 1 + varint_len(remaining_length) + remaining_length > recipient.packet_bytes_max
    {
        return false;
    }

    out.push(0x30 | u8::from(is_repeated) << 3 | qos << 1 | u8::from(is_retained));
    put_varint(out, remaining_length);
    put_length_prefixed(out, &message.name);
    if qos > 0 {
        out.put_u16(id);
    }
    if has_properties {
        put_varint(out, properties.len());
        out.extend_from_slice(&properties);
    }
    true
}

/// Encodes the MQTT 5 properties of an outgoing PUBLISH, without their total length.
fn encode_publish_properties(
    OutgoingPublish {
        message,
        subscription_ids,
        now_ms,
        ..
    }: &OutgoingPublish<'_>,
) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(expires_ms) = message.expires_ms {
        let remaining_seconds = u64::try_from(expires_ms.saturating_sub(*now_ms))
            .unwrap_or(0)
            .div_ceil(1_000);
        put_integer_property(
            &mut out,
            MESSAGE_EXPIRY,
            Some(
                u32::try_from(remaining_seconds)
                    .unwrap_or(u32::MAX)
                    .to_be_bytes(),
            ),
        );
    }

    for id in *subscription_ids {
        out.push(SUBSCRIPTION_ID);
        put_varint(&mut out, usize::try_from(*id).unwrap_or(0));
    }

    if let Some(properties) = &message.properties {
        put_integer_property(
            &mut out,
            PAYLOAD_FORMAT,
            properties.is_text.map(|is_text| [is_text.into()]),
        );
        put_property(&mut out, CONTENT_TYPE, properties.content_type.as_ref());
        put_property(&mut out, RESPONSE_TOPIC, properties.reply_to.as_ref());
        put_property(&mut out, CORRELATION_DATA, properties.correlation.as_ref());
        for (name, value) in &properties.user {
            put_property(&mut out, USER, Some(name));
            put_length_prefixed(&mut out, value);
        }
    }
    out
}
