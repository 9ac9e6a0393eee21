//! Decodes the packets of clients.

use bytes::Bytes;

use super::packets::{Ack, Connect, Fault, Packet, Publish, Reason, Version, split_filter};
use super::property::*;
use super::reader::{Reader, varint};
use crate::machine::{Message, Subscription, Will};
use crate::session::subscribing::{RetainHandling, SubscriptionRequest};

const MALFORMED: Reason = Reason::MALFORMED_PACKET;
const PROTOCOL_ERROR: Reason = Reason::PROTOCOL_ERROR;
/// Mosquitto sets this bit of the protocol level when it connects as a bridge.
const BRIDGE_FLAG: u8 = 0x80;
/// The DUP flag in the first byte of a packet.
const DUP_FLAG: u8 = 0x08;
const BAD_NAME: &str = "a topic name is not empty, and has no wildcard and at most 200 levels";

/// The size of the packet that begins with these bytes. `None` until its length has arrived.
pub fn frame_len(bytes: &[u8]) -> Result<Option<usize>, Fault> {
    let length = varint(bytes.get(1..).unwrap_or_default())?;
    Ok(length.map(|(remaining_length, length_bytes)| {
        usize::try_from(remaining_length)
            .unwrap_or(usize::MAX)
            .saturating_add(1 + length_bytes)
    }))
}

/// Decodes the first packet of a connection. An error comes with the version in which to respond,
/// if the peer speaks MQTT.
pub fn connect(frame: &Bytes) -> Result<Connect, (Option<Version>, Fault)> {
    let (name, level, reader) = decode_protocol_header(frame).map_err(|error| (None, error))?;
    let version = match (name, level & !BRIDGE_FLAG) {
        ("MQIsdp", 3) => Version::V31,
        ("MQTT", 4) => Version::V311,
        ("MQTT", 5) => Version::V5,
        ("MQTT" | "MQIsdp", _) => {
            let error =
                Reason::UNSUPPORTED_PROTOCOL_VERSION.error("the versions are 3.1, 3.1.1 and 5");
            // The client's version is unknown, so the rejection is encoded as in 3.1.1.
            return Err((Some(Version::V311), error));
        }
        _ => return Err((None, MALFORMED.error("the protocol is not MQTT"))),
    };
    decode_connect_fields(reader, version, level).map_err(|error| (Some(version), error))
}

/// Reads the start of a CONNECT. Returns the protocol name, the protocol level, and a reader of the
/// remaining fields.
fn decode_protocol_header(frame: &Bytes) -> Result<(&str, u8, Reader<'_>), Fault> {
    let (first_byte, mut reader) = Reader::open(frame)?;
    PROTOCOL_ERROR.ensure(first_byte == 0x10, "the first packet is not CONNECT")?;
    Ok((reader.text()?, reader.byte()?, reader))
}

/// Decodes the fields of a CONNECT that follow the protocol name and level.
fn decode_connect_fields(
    mut reader: Reader<'_>,
    version: Version,
    protocol_level: u8,
) -> Result<Connect, Fault> {
    let is_bridge = protocol_level & BRIDGE_FLAG != 0;
    let flags = reader.byte()?;
    let keep_alive_seconds = reader.read_u16()?;
    let [
        is_reserved,
        is_clean,
        has_will,
        is_retained,
        has_password,
        has_user,
    ] = [0, 1, 2, 5, 6, 7].map(|bit| flags & (1 << bit) != 0);
    let qos = (flags >> 3) & 3;
    MALFORMED.ensure(!is_reserved, "the reserved flag is set")?;
    MALFORMED.ensure(
        qos < 3 && (has_will || (qos == 0 && !is_retained)),
        "the flags of the will do not fit",
    )?;
    MALFORMED.ensure(
        has_user || !has_password || version == Version::V5,
        "a password needs a user name",
    )?;

    let properties = reader.properties(
        version,
        &[
            SESSION_EXPIRY,
            RECEIVE_MAXIMUM,
            MAXIMUM_PACKET_SIZE,
            TOPIC_ALIAS_MAXIMUM,
            REQUEST_RESPONSE_INFORMATION,
            REQUEST_PROBLEM_INFORMATION,
            AUTHENTICATION_METHOD,
            AUTHENTICATION_DATA,
        ],
    )?;

    Reason::BAD_AUTHENTICATION_METHOD.ensure(
        !properties.has(AUTHENTICATION_METHOD),
        "authenticate with a password or a certificate",
    )?;
    PROTOCOL_ERROR.ensure(
        !properties.has(AUTHENTICATION_DATA),
        "authentication data need a method",
    )?;
    let client_id = reader.text()?.to_owned();
    let will = has_will
        .then(|| decode_will(&mut reader, version, qos, is_retained))
        .transpose()?;
    let user = has_user
        .then(|| reader.text().map(str::to_owned))
        .transpose()?;
    let password = has_password.then(|| reader.binary()).transpose()?;
    reader.ensure_end()?;

    // Before version 5, a session without the clean flag never expires. In version 5, the default
    // expiry is 0.
    let default_expiry = if is_clean || version == Version::V5 {
        0
    } else {
        u32::MAX
    };
    Ok(Connect {
        version,
        is_bridge,
        is_clean_start: is_clean,
        keep_alive_seconds,
        client_id,
        will,
        user,
        password,
        expiry_seconds: properties.session_expiry_seconds.unwrap_or(default_expiry),
        receive_max: properties.receive_max.unwrap_or(u16::MAX),
        packet_bytes_max: properties.packet_bytes_max.unwrap_or(u32::MAX),
    })
}

/// Decodes the will in the payload of a CONNECT. Its QoS and retain flag come from the connect
/// flags.
fn decode_will(
    reader: &mut Reader<'_>,
    version: Version,
    qos: u8,
    is_retained: bool,
) -> Result<Box<Will>, Fault> {
    let allowed = [
        WILL_DELAY,
        PAYLOAD_FORMAT,
        MESSAGE_EXPIRY,
        CONTENT_TYPE,
        RESPONSE_TOPIC,
        CORRELATION_DATA,
    ];

    let properties = reader.properties(version, &allowed)?;
    let name = reader.text()?.to_owned();
    let payload = reader.binary()?;
    Reason::TOPIC_NAME_INVALID.ensure(names::is_valid_topic(&name), BAD_NAME)?;

    // A copy, because the frame has the password too.
    let payload = Bytes::copy_from_slice(&payload);
    let message = Message {
        name,
        payload,
        qos,
        is_retained,
        properties: properties.message,
        ..Message::default()
    };
    let delay_seconds = properties.will_delay_seconds.unwrap_or(0);
    Ok(Box::new(Will {
        message,
        delay_seconds,
        lifetime_seconds: properties.message_expiry_seconds,
    }))
}

/// Decodes a complete packet that follows CONNECT. Its first byte has the packet type and the
/// flags.
pub fn packet(frame: &Bytes, version: Version) -> Result<Packet, Fault> {
    let (first_byte, mut reader) = Reader::open(frame)?;
    // Version 3.1 sets the DUP flag on any packet that is sent again, so clear it for PUBREL,
    // SUBSCRIBE and UNSUBSCRIBE.
    let first_byte = if version == Version::V31 && matches!(first_byte, 0x6A | 0x8A | 0xAA) {
        first_byte & !DUP_FLAG
    } else {
        first_byte
    };
    let packet = match first_byte {
        0x30..=0x3F => return decode_publish(reader, version, first_byte).map(Packet::Publish),
        0x40 => decode_ack(&mut reader, version, Ack::PubAck)?,
        0x50 => decode_ack(&mut reader, version, Ack::PubRec)?,
        0x62 => decode_ack(&mut reader, version, Ack::PubRel)?,
        0x70 => decode_ack(&mut reader, version, Ack::PubComp)?,
        0x82 => decode_subscribe(&mut reader, version)?,
        0xA2 => {
            let (id, _) = (reader.packet_id()?, reader.properties(version, &[])?);
            Packet::Unsubscribe(
                id,
                read_filters(&mut reader, |reader| reader.text().map(str::to_owned))?,
            )
        }
        0xC0 => Packet::Ping,
        0xE0 => {
            let reason = decode_reason_code(&mut reader, version)?;
            let allowed = [SESSION_EXPIRY, REASON_STRING, SERVER_REFERENCE];
            let properties = (!reader.is_empty())
                .then(|| reader.properties(version, &allowed))
                .transpose()?;
            Packet::Disconnect(
                reason,
                properties.and_then(|properties| properties.session_expiry_seconds),
            )
        }
        0x10 | 0x20 | 0x90 | 0xB0 | 0xD0 | 0xF0 => {
            return Err(PROTOCOL_ERROR.error("a client cannot send this packet now"));
        }
        _ => return Err(MALFORMED.error("the type of the packet or its flags are reserved")),
    };
    reader.ensure_end().map(|()| packet)
}

/// Decodes a PUBLISH. `first_byte` is the packet's first byte, which has the DUP flag, the QoS and
/// the retain flag.
fn decode_publish(
    mut reader: Reader<'_>,
    version: Version,
    first_byte: u8,
) -> Result<Publish, Fault> {
    let qos = (first_byte >> 1) & 3;
    let is_retained = first_byte & 1 != 0;
    let is_dup = first_byte & DUP_FLAG != 0;
    MALFORMED.ensure(qos < 3, "the QoS is 3")?;
    MALFORMED.ensure(qos > 0 || !is_dup, "a message with QoS 0 has the DUP flag")?;

    let name = reader.text()?.to_owned();
    let packet_id = if qos > 0 { reader.packet_id()? } else { 0 };
    let allowed = [
        PAYLOAD_FORMAT,
        MESSAGE_EXPIRY,
        CONTENT_TYPE,
        RESPONSE_TOPIC,
        CORRELATION_DATA,
        TOPIC_ALIAS,
        SUBSCRIPTION_ID,
    ];

    let properties = reader.properties(version, &allowed)?;
    PROTOCOL_ERROR.ensure(
        !properties.has(SUBSCRIPTION_ID),
        "only a server sends subscription identifiers",
    )?;
    if name.is_empty() {
        PROTOCOL_ERROR.ensure(
            properties.alias.is_some(),
            "the message has neither a topic name nor an alias",
        )?;
    } else {
        Reason::TOPIC_NAME_INVALID.ensure(names::is_valid_topic(&name), BAD_NAME)?;
    }

    let message = Message {
        name,
        payload: reader.rest(),
        qos,
        is_retained,
        properties: properties.message,
        ..Message::default()
    };

    Ok(Publish {
        message,
        packet_id,
        is_dup,
        alias: properties.alias,
        message_expiry_seconds: properties.message_expiry_seconds,
    })
}

/// Decodes a PUBACK, PUBREC, PUBREL or PUBCOMP. Its properties are validated and then discarded.
fn decode_ack(reader: &mut Reader<'_>, version: Version, kind: Ack) -> Result<Packet, Fault> {
    let packet_id = reader.packet_id()?;
    let reason = decode_reason_code(reader, version)?;
    if !reader.is_empty() {
        reader.properties(version, &[REASON_STRING])?;
    }
    Ok(Packet::Ack(kind, packet_id, reason))
}

/// Reads an optional reason code. A packet without one, as in all versions before 5, reports
/// success.
fn decode_reason_code(reader: &mut Reader<'_>, version: Version) -> Result<Reason, Fault> {
    if version == Version::V5 && !reader.is_empty() {
        reader.byte().map(Reason)
    } else {
        Ok(Reason::SUCCESS)
    }
}

/// Decodes a SUBSCRIBE. In version 5, an invalid topic filter becomes `None`, so that the SUBACK
/// can refuse it alone.
fn decode_subscribe(reader: &mut Reader<'_>, version: Version) -> Result<Packet, Fault> {
    let packet_id = reader.packet_id()?;
    let subscription_id = reader
        .properties(version, &[SUBSCRIPTION_ID])?
        .subscription_id;
    let requests = read_filters(reader, |reader| {
        let text = reader.text()?;
        let options = reader.byte()?;
        let reserved = if version == Version::V5 { 0xC0 } else { 0xFC };
        MALFORMED.ensure(options & reserved == 0, "a reserved option is set")?;

        let qos = options & 3;
        let no_local = options & 4 != 0;
        let retain_as_published = options & 8 != 0;
        PROTOCOL_ERROR.ensure(qos < 3, "the QoS is 3")?;

        let retain_handling = match options >> 4 {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            2 => RetainHandling::Never,
            _ => return Err(PROTOCOL_ERROR.error("the retain handling is 3")),
        };

        let Some((group, filter)) = split_filter(text) else {
            // Versions before 5 have no reason code for an invalid filter, so the whole packet is
            // malformed there.
            return MALFORMED
                .ensure(version == Version::V5, "a topic filter is not valid")
                .map(|()| None);
        };

        PROTOCOL_ERROR.ensure(
            group.is_none() || !no_local,
            "a shared subscription has No Local",
        )?;
        // With QoS 2, a message could never go to another member.
        let qos = if group.is_some() { qos.min(1) } else { qos };
        let subscription = Subscription {
            filter: filter.into(),
            qos,
            skips_own: no_local,
            keeps_retain: retain_as_published,
            id: subscription_id,
            ..Subscription::default()
        };
        Ok(Some(SubscriptionRequest {
            group: group.map(str::to_owned),
            subscription,
            retain_handling,
        }))
    })?;
    Ok(Packet::Subscribe(packet_id, requests))
}

/// Calls `read` for each topic filter up to the end of the packet. Fails if there is none, or more
/// than 1,024.
fn read_filters<'a, T>(
    reader: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, Fault>,
) -> Result<Vec<T>, Fault> {
    const FILTERS_MAX: usize = 1_024;
    PROTOCOL_ERROR.ensure(!reader.is_empty(), "the packet has no topic filter")?;
    let mut filters = Vec::new();
    while !reader.is_empty() {
        Reason::QUOTA_EXCEEDED.ensure(
            filters.len() < FILTERS_MAX,
            "a packet has at most 1,024 topic filters",
        )?;
        filters.push(read(reader)?);
    }
    Ok(filters)
}
