//! Reads the fields and the properties of one packet.

use bytes::Bytes;

use super::packets::{Fault, Reason, Version};
use super::property::*;
use crate::limits::USER_PROPERTIES_MAX;
use crate::machine::Properties;

const MALFORMED: Reason = Reason::MALFORMED_PACKET;
const TRUNCATED: Fault = Fault {
    reason: MALFORMED,
    text: "the packet ends in the middle of a field",
};

pub(super) struct Reader<'a> {
    frame: &'a Bytes,
    rest: &'a [u8],
}

/// The properties of a packet.
#[derive(Default)]
pub(super) struct PacketProperties {
    /// Has bit `n` set if the packet has the property with the number `n`.
    seen: u64,
    pub message: Option<Box<Properties>>,
    pub message_expiry_seconds: Option<u32>,
    pub session_expiry_seconds: Option<u32>,
    pub will_delay_seconds: Option<u32>,
    pub subscription_id: Option<u32>,
    pub packet_bytes_max: Option<u32>,
    pub receive_max: Option<u16>,
    pub alias: Option<u16>,
}

impl PacketProperties {
    pub(super) fn has(&self, property: u8) -> bool {
        self.seen & (1 << property) != 0
    }

    fn message(&mut self) -> &mut Properties {
        self.message.get_or_insert_default()
    }
}

/// Decodes MQTT's Variable Byte Integer. Returns its value and its length in bytes, or `None` if
/// its last byte has not arrived.
pub(super) fn varint(bytes: &[u8]) -> Result<Option<(u32, usize)>, Fault> {
    let mut value = 0;
    for (position, byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7f) << (7 * position);
        if byte & 0x80 == 0 {
            return Ok(Some((value, position + 1)));
        }
    }
    MALFORMED
        .ensure(bytes.len() < 4, "a length has more than four bytes")
        .map(|()| None)
}

impl<'a> Reader<'a> {
    /// The first byte of a whole frame, and a reader of what follows its length.
    pub(super) fn open(frame: &'a Bytes) -> Result<(u8, Reader<'a>), Fault> {
        let mut reader = Reader { frame, rest: frame };
        let first_byte = reader.byte()?;
        reader.varint()?;
        Ok((first_byte, reader))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn ensure_end(self) -> Result<(), Fault> {
        MALFORMED.ensure(self.is_empty(), "the packet is longer than its fields")
    }

    pub(super) fn rest(self) -> Bytes {
        self.frame.slice_ref(self.rest)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Fault> {
        self.array().map(u8::from_be_bytes)
    }

    pub(super) fn read_u16(&mut self) -> Result<u16, Fault> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn packet_id(&mut self) -> Result<u16, Fault> {
        ensure_nonzero(self.read_u16()?, "the packet identifier is 0")
    }

    pub(super) fn binary(&mut self) -> Result<Bytes, Fault> {
        Ok(self.frame.slice_ref(self.length_prefixed()?))
    }

    pub(super) fn text(&mut self) -> Result<&'a str, Fault> {
        let text = str::from_utf8(self.length_prefixed()?)
            .ok()
            .filter(|text| names::is_valid_mqtt_string(text));
        text.ok_or(MALFORMED.error("a string is not UTF-8, or has a control character"))
    }

    /// Reads the property list, which is empty before version 5. Only user properties and those in
    /// `allowed` are accepted.
    pub(super) fn properties(
        &mut self,
        version: Version,
        allowed: &[u8],
    ) -> Result<PacketProperties, Fault> {
        let mut properties = PacketProperties::default();
        if version == Version::V5 {
            let len = usize::try_from(self.varint()?).map_err(|_| TRUNCATED)?;
            let mut reader = Reader {
                frame: self.frame,
                rest: self.take(len)?,
            };
            while !reader.is_empty() {
                let property_id = reader.byte()?;
                MALFORMED.ensure(
                    property_id == USER || allowed.contains(&property_id),
                    "the packet cannot have this property",
                )?;
                Reason::PROTOCOL_ERROR.ensure(
                    property_id == USER || !properties.has(property_id),
                    "a property is repeated",
                )?;
                properties.seen |= 1 << property_id;
                reader.property(property_id, &mut properties)?;
            }
        }
        Ok(properties)
    }

    /// Reads the value of the property `property_id` into `properties`. A value that the broker
    /// does not use is skipped.
    fn property(
        &mut self,
        property_id: u8,
        properties: &mut PacketProperties,
    ) -> Result<(), Fault> {
        match property_id {
            PAYLOAD_FORMAT => properties.message().is_text = Some(self.flag()?),
            // As in Mosquitto, 0 means that the message does not expire.
            MESSAGE_EXPIRY => {
                properties.message_expiry_seconds =
                    Some(self.read_u32()?).filter(|seconds| *seconds > 0);
            }
            CONTENT_TYPE => properties.message().content_type = Some(self.text()?.to_owned()),
            RESPONSE_TOPIC => {
                let name = self.text()?;
                Reason::PROTOCOL_ERROR.ensure(
                    names::is_valid_topic(name),
                    "the response topic is not a topic name",
                )?;
                properties.message().reply_to = Some(name.to_owned());
            }
            CORRELATION_DATA => properties.message().correlation = Some(self.binary()?),
            SUBSCRIPTION_ID => {
                properties.subscription_id = Some(ensure_nonzero(
                    self.varint()?,
                    "the subscription identifier is 0",
                )?);
            }
            SESSION_EXPIRY => properties.session_expiry_seconds = Some(self.read_u32()?),
            WILL_DELAY => properties.will_delay_seconds = Some(self.read_u32()?),
            RECEIVE_MAXIMUM => {
                properties.receive_max = Some(ensure_nonzero(
                    self.read_u16()?,
                    "the receive maximum is 0",
                )?);
            }
            MAXIMUM_PACKET_SIZE => {
                properties.packet_bytes_max = Some(ensure_nonzero(
                    self.read_u32()?,
                    "the maximum packet size is 0",
                )?);
            }
            TOPIC_ALIAS => properties.alias = Some(self.read_u16()?),
            TOPIC_ALIAS_MAXIMUM => _ = self.read_u16()?,
            REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => _ = self.flag()?,
            AUTHENTICATION_DATA => _ = self.length_prefixed()?,
            USER => {
                let user = &mut properties.message().user;
                Reason::QUOTA_EXCEEDED.ensure(
                    user.len() < USER_PROPERTIES_MAX,
                    "a packet has at most 1,000 user properties",
                )?;
                user.push((self.text()?.to_owned(), self.text()?.to_owned()));
            }
            _ => _ = self.text()?,
        }
        Ok(())
    }

    fn flag(&mut self) -> Result<bool, Fault> {
        let byte = self.byte()?;
        Reason::PROTOCOL_ERROR
            .ensure(byte <= 1, "a flag is neither 0 nor 1")
            .map(|()| byte == 1)
    }

    fn read_u32(&mut self) -> Result<u32, Fault> {
        self.array().map(u32::from_be_bytes)
    }

    fn varint(&mut self) -> Result<u32, Fault> {
        let (value, len) = varint(self.rest)?.ok_or(TRUNCATED)?;
        self.take(len).map(|_| value)
    }

    fn length_prefixed(&mut self) -> Result<&'a [u8], Fault> {
        let len = self.read_u16()?;
        self.take(len.into())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        self.take(N)?.try_into().map_err(|_| TRUNCATED)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Fault> {
        self.rest.split_off(..len).ok_or(TRUNCATED)
    }
}

fn ensure_nonzero<T: Default + PartialEq>(value: T, text: &'static str) -> Result<T, Fault> {
    Reason::PROTOCOL_ERROR
        .ensure(value != T::default(), text)
        .map(|()| value)
}
