//! Reads the fields and the properties of one packet.

use bytes::Bytes;

use super::packets::{Fault, Reason, Version};
use super::property::*;
use crate::limits::USER_PROPERTIES_MAX;
use crate::machine::Properties;

const MALFORMED: Reason = Reason::MALFORMED_PACKET;
const SHORT: Fault = Fault { reason: MALFORMED, text: "the packet ends in the middle of a field" };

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
    pub lifetime_seconds: Option<u32>,
    pub expiry_seconds: Option<u32>,
    pub delay_seconds: Option<u32>,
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

/// A variable byte integer and its length. `None` if its end is missing.
pub(super) fn varint(bytes: &[u8]) -> Result<Option<(u32, usize)>, Fault> {
    let mut value = 0;
    for (at, byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Ok(Some((value, at + 1)));
        }
    }
    MALFORMED.unless(bytes.len() < 4, "a length has more than four bytes").map(|()| None)
}

impl<'a> Reader<'a> {
    /// The first byte of a whole frame, and a reader of what follows its length.
    pub(super) fn open(frame: &'a Bytes) -> Result<(u8, Reader<'a>), Fault> {
        let mut reader = Reader { frame, rest: frame };
        let first = reader.byte()?;
        reader.varint()?;
        Ok((first, reader))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn end(self) -> Result<(), Fault> {
        MALFORMED.unless(self.is_empty(), "the packet is longer than its fields")
    }

    pub(super) fn rest(self) -> Bytes {
        self.frame.slice_ref(self.rest)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Fault> {
        self.array().map(u8::from_be_bytes)
    }

    pub(super) fn short(&mut self) -> Result<u16, Fault> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn id(&mut self) -> Result<u16, Fault> {
        positive(self.short()?, "the packet identifier is 0")
    }

    pub(super) fn binary(&mut self) -> Result<Bytes, Fault> {
        Ok(self.frame.slice_ref(self.counted()?))
    }

    pub(super) fn text(&mut self) -> Result<&'a str, Fault> {
        let text = str::from_utf8(self.counted()?).ok().filter(|it| names::is_text(it));
        text.ok_or(MALFORMED.because("a string is not UTF-8, or has a control character"))
    }

    /// Reads the property list, which is empty before version 5. Only user properties and those in `allowed` are accepted.
    pub(super) fn properties(
        &mut self,
        version: Version,
        allowed: &[u8],
    ) -> Result<PacketProperties, Fault> {
        let mut properties = PacketProperties::default();
        if version == Version::V5 {
            let len = usize::try_from(self.varint()?).map_err(|_| SHORT)?;
            let mut reader = Reader { frame: self.frame, rest: self.take(len)? };
            while !reader.is_empty() {
                let number = reader.byte()?;
                MALFORMED.unless(
                    number == USER || allowed.contains(&number),
                    "the packet cannot have this property",
                )?;
                Reason::PROTOCOL_ERROR
                    .unless(number == USER || !properties.has(number), "a property is repeated")?;
                properties.seen |= 1 << number;
                reader.property(number, &mut properties)?;
            }
        }
        Ok(properties)
    }

    /// Reads the value of the property `number` into `properties`. A value that the broker does not use is skipped.
    fn property(&mut self, number: u8, properties: &mut PacketProperties) -> Result<(), Fault> {
        match number {
            PAYLOAD_FORMAT => properties.message().is_text = Some(self.flag()?),
            // As in Mosquitto, 0 means that the message does not expire.
            MESSAGE_EXPIRY => properties.lifetime_seconds = Some(self.long()?).filter(|it| *it > 0),
            CONTENT_TYPE => properties.message().content_type = Some(self.text()?.to_owned()),
            RESPONSE_TOPIC => {
                let name = self.text()?;
                Reason::PROTOCOL_ERROR
                    .unless(names::is_name(name), "the response topic is not a topic name")?;
                properties.message().reply_to = Some(name.to_owned());
            }
            CORRELATION_DATA => properties.message().correlation = Some(self.binary()?),
            SUBSCRIPTION_ID => {
                properties.subscription_id =
                    Some(positive(self.varint()?, "the subscription identifier is 0")?);
            }
            SESSION_EXPIRY => properties.expiry_seconds = Some(self.long()?),
            WILL_DELAY => properties.delay_seconds = Some(self.long()?),
            RECEIVE_MAXIMUM => {
                properties.receive_max = Some(positive(self.short()?, "the receive maximum is 0")?);
            }
            MAXIMUM_PACKET_SIZE => {
                properties.packet_bytes_max =
                    Some(positive(self.long()?, "the maximum packet size is 0")?);
            }
            TOPIC_ALIAS => properties.alias = Some(self.short()?),
            TOPIC_ALIAS_MAXIMUM => _ = self.short()?,
            REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => _ = self.flag()?,
            AUTHENTICATION_DATA => _ = self.counted()?,
            USER => {
                let user = &mut properties.message().user;
                Reason::QUOTA_EXCEEDED.unless(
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
        Reason::PROTOCOL_ERROR.unless(byte <= 1, "a flag is neither 0 nor 1").map(|()| byte == 1)
    }

    fn long(&mut self) -> Result<u32, Fault> {
        self.array().map(u32::from_be_bytes)
    }

    fn varint(&mut self) -> Result<u32, Fault> {
        let (value, len) = varint(self.rest)?.ok_or(SHORT)?;
        self.take(len).map(|_| value)
    }

    fn counted(&mut self) -> Result<&'a [u8], Fault> {
        let len = self.short()?;
        self.take(len.into())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        self.take(N)?.try_into().map_err(|_| SHORT)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Fault> {
        self.rest.split_off(..len).ok_or(SHORT)
    }
}

fn positive<T: Default + PartialEq>(value: T, text: &'static str) -> Result<T, Fault> {
    Reason::PROTOCOL_ERROR.unless(value != T::default(), text).map(|()| value)
}
