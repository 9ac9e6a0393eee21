//! Decodes the packets of clients.

use bytes::Bytes;

use super::packets::{Ack, Connect, Fault, Packet, Publish, Reason, Version, split_filter};
use super::property::*;
use super::reader::{Reader, varint};
use crate::machine::{Message, Subscription, Will};
use crate::session::subscribing::{RetainHandling, SubscriptionRequest};

const MALFORMED: Reason = Reason::MALFORMED_PACKET;
const PROTOCOL_ERROR: Reason = Reason::PROTOCOL_ERROR;
const BAD_NAME: &str = "a topic name is not empty, and has no wildcard and at most 200 levels";

/// The size of the packet that begins with these bytes. `None` until its length has arrived.
pub fn frame_len(bytes: &[u8]) -> Result<Option<usize>, Fault> {
    let length = varint(bytes.get(1..).unwrap_or_default())?;
    Ok(length.map(|(rest, length_bytes)| {
        usize::try_from(rest).unwrap_or(usize::MAX).saturating_add(1 + length_bytes)
    }))
}

/// Decodes the first packet of a connection. A fault has the version in which to answer, if the peer speaks MQTT.
pub fn connect(frame: &Bytes) -> Result<Connect, (Option<Version>, Fault)> {
    let (name, level, reader) = protocol(frame).map_err(|fault| (None, fault))?;
    let version = match (name, level & 0x7f) {
        ("MQIsdp", 3) => Version::V31,
        ("MQTT", 4) => Version::V311,
        ("MQTT", 5) => Version::V5,
        ("MQTT" | "MQIsdp", _) => {
            let fault =
                Reason::UNSUPPORTED_PROTOCOL_VERSION.because("the versions are 3.1, 3.1.1 and 5");
            return Err((Some(Version::V311), fault));
        }
        _ => return Err((None, MALFORMED.because("the protocol is not MQTT"))),
    };
    connect_fields(reader, version, level & 0x80 != 0).map_err(|fault| (Some(version), fault))
}

/// Reads the start of a CONNECT. Returns the protocol name, the protocol level, and a reader of the remaining fields.
fn protocol(frame: &Bytes) -> Result<(&str, u8, Reader<'_>), Fault> {
    let (first, mut reader) = Reader::open(frame)?;
    PROTOCOL_ERROR.unless(first == 0x10, "the first packet is not CONNECT")?;
    Ok((reader.text()?, reader.byte()?, reader))
}

/// Decodes the fields of a CONNECT that follow the protocol name and level.
fn connect_fields(
    mut reader: Reader<'_>,
    version: Version,
    is_bridge: bool,
) -> Result<Connect, Fault> {
    let flags = reader.byte()?;
    let keep_alive_seconds = reader.short()?;
    let [is_reserved, is_clean, has_will, is_retained, has_password, has_user] =
        [0, 1, 2, 5, 6, 7].map(|bit| flags & (1 << bit) != 0);
    let qos = (flags >> 3) & 3;
    MALFORMED.unless(!is_reserved, "the reserved flag is set")?;
    MALFORMED.unless(
        qos < 3 && (has_will || (qos == 0 && !is_retained)),
        "the flags of the will do not fit",
    )?;
    MALFORMED.unless(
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

    Reason::BAD_AUTHENTICATION_METHOD.unless(
        !properties.has(AUTHENTICATION_METHOD),
        "authenticate with a password or a certificate",
    )?;
    PROTOCOL_ERROR
        .unless(!properties.has(AUTHENTICATION_DATA), "authentication data need a method")?;
    let client = reader.text()?.to_owned();
    let will = has_will.then(|| will(&mut reader, version, qos, is_retained)).transpose()?;
    let user = has_user.then(|| reader.text().map(str::to_owned)).transpose()?;
    let password = has_password.then(|| reader.binary()).transpose()?;
    reader.end()?;

    let default_expiry = if is_clean || version == Version::V5 { 0 } else { u32::MAX };
    Ok(Connect {
        version,
        is_bridge,
        is_clean,
        keep_alive_seconds,
        client,
        will,
        user,
        password,
        expiry_seconds: properties.expiry_seconds.unwrap_or(default_expiry),
        receive_max: properties.receive_max.unwrap_or(u16::MAX),
        packet_bytes_max: properties.packet_bytes_max.unwrap_or(u32::MAX),
    })
}

/// Decodes the will in the payload of a CONNECT. Its QoS and retain flag come from the connect flags.
fn will(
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
    Reason::TOPIC_NAME_INVALID.unless(names::is_name(&name), BAD_NAME)?;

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
    let delay_seconds = properties.delay_seconds.unwrap_or(0);
    Ok(Box::new(Will { message, delay_seconds, lifetime_seconds: properties.lifetime_seconds }))
}

/// Decodes a whole frame that follows CONNECT.
pub fn packet(frame: &Bytes, version: Version) -> Result<Packet, Fault> {
    let (first, mut reader) = Reader::open(frame)?;
    // Version 3.1 sets the DUP flag on any packet that is sent again, so clear it for PUBREL, SUBSCRIBE and UNSUBSCRIBE.
    let first = if version == Version::V31 && matches!(first, 0x6A | 0x8A | 0xAA) {
        first & !8
    } else {
        first
    };
    let packet = match first {
        0x30..=0x3F => return publish(reader, version, first).map(Packet::Publish),
        0x40 => ack(&mut reader, version, Ack::Accepted)?,
        0x50 => ack(&mut reader, version, Ack::Received)?,
        0x62 => ack(&mut reader, version, Ack::Released)?,
        0x70 => ack(&mut reader, version, Ack::Completed)?,
        0x82 => subscribe(&mut reader, version)?,
        0xA2 => {
            let (id, _) = (reader.id()?, reader.properties(version, &[])?);
            Packet::Unsubscribe(id, read_filters(&mut reader, |it| it.text().map(str::to_owned))?)
        }
        0xC0 => Packet::Ping,
        0xE0 => {
            let reason = reason(&mut reader, version)?;
            let allowed = [SESSION_EXPIRY, REASON_STRING, SERVER_REFERENCE];
            let properties =
                (!reader.is_empty()).then(|| reader.properties(version, &allowed)).transpose()?;
            Packet::Disconnect(reason, properties.and_then(|it| it.expiry_seconds))
        }
        0x10 | 0x20 | 0x90 | 0xB0 | 0xD0 | 0xF0 => {
            return Err(PROTOCOL_ERROR.because("a client cannot send this packet now"));
        }
        _ => return Err(MALFORMED.because("the type of the packet or its flags are reserved")),
    };
    reader.end().map(|()| packet)
}

/// Decodes a PUBLISH. `first` is the packet's first byte, which has the DUP flag, the QoS and the retain flag.
fn publish(mut reader: Reader<'_>, version: Version, first: u8) -> Result<Publish, Fault> {
    let qos = (first >> 1) & 3;
    let is_retained = first & 1 != 0;
    let is_repeated = first & 8 != 0;
    MALFORMED.unless(qos < 3, "the QoS is 3")?;
    MALFORMED.unless(qos > 0 || !is_repeated, "a message with QoS 0 has the DUP flag")?;

    let name = reader.text()?.to_owned();
    let id = if qos > 0 { reader.id()? } else { 0 };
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
    PROTOCOL_ERROR
        .unless(!properties.has(SUBSCRIPTION_ID), "only a server sends subscription identifiers")?;
    if name.is_empty() {
        PROTOCOL_ERROR.unless(
            properties.alias.is_some(),
            "the message has neither a topic name nor an alias",
        )?;
    } else {
        Reason::TOPIC_NAME_INVALID.unless(names::is_name(&name), BAD_NAME)?;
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
        id,
        is_repeated,
        alias: properties.alias,
        lifetime_seconds: properties.lifetime_seconds,
    })
}

fn ack(reader: &mut Reader<'_>, version: Version, kind: Ack) -> Result<Packet, Fault> {
    let id = reader.id()?;
    let reason = reason(reader, version)?;
    if !reader.is_empty() {
        reader.properties(version, &[REASON_STRING])?;
    }
    Ok(Packet::Ack(kind, id, reason))
}

/// Reads an optional reason code. A packet without one, as in all versions before 5, reports success.
fn reason(reader: &mut Reader<'_>, version: Version) -> Result<Reason, Fault> {
    if version == Version::V5 && !reader.is_empty() {
        reader.byte().map(Reason)
    } else {
        Ok(Reason::SUCCESS)
    }
}

/// Decodes a SUBSCRIBE. In version 5, an invalid topic filter becomes `None`, so that the SUBACK can refuse it alone.
fn subscribe(reader: &mut Reader<'_>, version: Version) -> Result<Packet, Fault> {
    let packet_id = reader.id()?;
    let id = reader.properties(version, &[SUBSCRIPTION_ID])?.subscription_id;
    let requests = read_filters(reader, |reader| {
        let text = reader.text()?;
        let options = reader.byte()?;
        let reserved = if version == Version::V5 { 0xC0 } else { 0xFC };
        MALFORMED.unless(options & reserved == 0, "a reserved option is set")?;

        let qos = options & 3;
        let skips_own = options & 4 != 0;
        let keeps_retain = options & 8 != 0;
        PROTOCOL_ERROR.unless(qos < 3, "the QoS is 3")?;

        let retain_handling = match options >> 4 {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            2 => RetainHandling::Never,
            _ => return Err(PROTOCOL_ERROR.because("the retain handling is 3")),
        };

        let Some((group, filter)) = split_filter(text) else {
            // Versions before 5 have no reason code for an invalid filter, so the whole packet is malformed there.
            return MALFORMED
                .unless(version == Version::V5, "a topic filter is not valid")
                .map(|()| None);
        };

        PROTOCOL_ERROR
            .unless(group.is_none() || !skips_own, "a shared subscription has No Local")?;
        // With QoS 2, a message could never go to another member.
        let qos = if group.is_some() { qos.min(1) } else { qos };
        let subscription = Subscription {
            filter: filter.into(),
            qos,
            skips_own,
            keeps_retain,
            id,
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

/// Calls `read` for each topic filter up to the end of the packet. Fails if there is none, or more than 1,024.
fn read_filters<'a, T>(
    reader: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, Fault>,
) -> Result<Vec<T>, Fault> {
    const FILTERS_MAX: usize = 1_024;
    PROTOCOL_ERROR.unless(!reader.is_empty(), "the packet has no topic filter")?;
    let mut all = Vec::new();
    while !reader.is_empty() {
        Reason::QUOTA_EXCEEDED
            .unless(all.len() < FILTERS_MAX, "a packet has at most 1,024 topic filters")?;
        all.push(read(reader)?);
    }
    Ok(all)
}
