//! The bytes of messages: properties, batches, compressed bodies, and the form in which consumers get them. No I/O.

use std::borrow::Cow;
use std::io::Read;
use std::net::SocketAddrV4;

use bytes::{Buf, BufMut};
use records::Codec;

use super::frame::len32;
use super::limits::PROPERTY_BYTES_MAX;

const MAGIC: u32 = 0xDAA3_20A7;
const AFTER_NAME: char = '\u{1}';
const AFTER_VALUE: char = '\u{2}';

/// The bits of `sysFlag` for a compressed body, and for the message of a committed transaction.
pub(crate) const COMPRESSED: i32 = 1;
pub(crate) const COMMITTED: i32 = 8;
/// No bytes, in zlib's format.
pub(crate) const EMPTY_COMPRESSED: &[u8] = &[0x78, 0x9c, 0x03, 0, 0, 0, 0, 1];

const OFFSET_BITS: u32 = 46;
const IN_RETRY_TOPIC: i64 = 1 << 62;

/// The names and values in a text of properties.
pub(crate) fn properties(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split(AFTER_VALUE).filter_map(|it| it.split_once(AFTER_NAME)).filter(|it| !it.0.is_empty())
}

/// A text of properties that is being written.
pub(crate) struct Properties(String);

impl Default for Properties {
    /// Reserves room for the properties of a usual message.
    fn default() -> Properties {
        Properties(String::with_capacity(256))
    }
}

impl Properties {
    /// Appends a property. One with a separator byte, or beyond the size limit, is left out, because it would corrupt the message or the
    /// rest of its pull.
    pub(crate) fn add(&mut self, name: &str, value: &str) {
        let is_clean = |text: &str| !text.bytes().any(|it| matches!(it, 1 | 2));
        if is_clean(name)
            && is_clean(value)
            && self.0.len() + name.len() + value.len() + 2 <= PROPERTY_BYTES_MAX
        {
            self.0.push_str(name);
            self.0.push(AFTER_NAME);
            self.0.push_str(value);
            self.0.push(AFTER_VALUE);
        }
    }
}

/// A message as its producer has written it.
pub(crate) struct ProducerMessage<'a> {
    pub flag: i32,
    pub body: &'a [u8],
    pub properties: Cow<'a, str>,
}

/// Takes the next message of a batch. `None` if it is malformed.
pub(crate) fn next_draft<'a>(batch: &mut &'a [u8]) -> Option<ProducerMessage<'a>> {
    // The size, a magic number and a checksum. Clients leave the last two at 0.
    batch.split_off(..12)?;
    let flag = batch.try_get_i32().ok()?;
    let len = batch.try_get_u32().ok()?.try_into().ok()?;
    let body = batch.split_off(..len)?;
    let len = batch.try_get_u16().ok()?.into();
    Some(ProducerMessage {
        flag,
        body,
        properties: String::from_utf8_lossy(batch.split_off(..len)?),
    })
}

/// The plain body. `None` if it is damaged, or longer than `bytes_max`.
pub(crate) fn unpack(body: &[u8], system_flag: i32, bytes_max: usize) -> Option<Cow<'_, [u8]>> {
    let plain = match (system_flag & COMPRESSED != 0, system_flag >> 8 & 7) {
        (false, _) => Cow::Borrowed(body),
        (true, 0 | 3) => {
            let mut plain = Vec::new();
            let limit = u64::from(len32(bytes_max)) + 1;
            flate2::read::ZlibDecoder::new(body).take(limit).read_to_end(&mut plain).ok()?;
            plain.into()
        }
        (true, 1) => records::codec::decompress(Codec::Lz4, body, bytes_max).ok()?.into(),
        (true, 2) => records::codec::decompress(Codec::Zstd, body, bytes_max).ok()?.into(),
        (true, _) => return None,
    };
    Some(plain).filter(|it| it.len() <= bytes_max)
}

/// The partition and the offset of a message, which clients know as one number, `commitLogOffset`. The topic does not fit in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub is_retry: bool,
    pub partition: i32,
    pub offset: i64,
}

impl Position {
    pub(crate) fn from_number(number: i64) -> Position {
        Position {
            is_retry: number & IN_RETRY_TOPIC != 0,
            partition: (number >> OFFSET_BITS & 0xFFFF).try_into().unwrap_or(0),
            offset: number & ((1 << OFFSET_BITS) - 1),
        }
    }

    pub(crate) fn number(self) -> i64 {
        let topic = if self.is_retry { IN_RETRY_TOPIC } else { 0 };
        topic
            | i64::from(self.partition & 0xFFFF) << OFFSET_BITS
            | self.offset & ((1 << OFFSET_BITS) - 1)
    }

    /// The message id that encodes this position and a broker's address. Tools connect to that address.
    pub(crate) fn id(self, host: SocketAddrV4) -> String {
        let address = u128::from(host.ip().to_bits()) << 32 | u128::from(host.port());
        let bits = address << 64 | u128::from(self.number().cast_unsigned());
        let mut id = String::with_capacity(32);
        let digits = bits.to_be_bytes().into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
        id.extend(digits.map(|it| char::from(if it < 10 { b'0' + it } else { b'A' + it - 10 })));
        id
    }
}

/// A message as consumers get it.
pub(crate) struct Delivery<'a> {
    pub topic: &'a str,
    pub position: Position,
    pub flag: i32,
    pub system_flag: i32,
    pub born: (i64, SocketAddrV4),
    pub stored: (i64, SocketAddrV4),
    pub failures: i32,
    pub body: &'a [u8],
    pub properties: Properties,
}

impl Delivery<'_> {
    /// Appends the message in the binary layout in which classic clients receive it.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        /// All but the body, the topic and the properties.
        const FIXED_LEN: usize = 91;
        let properties = self.properties.0.as_bytes();
        let crc = crc_fast::crc32_iso_hdlc(self.body);
        let len = FIXED_LEN + self.body.len() + self.topic.len() + properties.len();

        out.reserve(len);
        out.put_u32(len32(len));
        out.put_u32(MAGIC);
        out.put_u32(crc & 0x7FFF_FFFF);
        out.put_i32(self.position.partition);
        out.put_i32(self.flag);
        out.put_i64(self.position.offset);
        out.put_i64(self.position.number());
        out.put_i32(self.system_flag);

        for (time, host) in [self.born, self.stored] {
            out.put_i64(time);
            out.put_u32(host.ip().to_bits());
            out.put_u32(host.port().into());
        }

        out.put_i32(self.failures);
        // The position of the half message.
        out.put_i64(0);

        for (len_len, bytes) in [(4, self.body), (1, self.topic.as_bytes()), (2, properties)] {
            out.put_uint(len32(bytes.len()).into(), len_len);
            out.put_slice(bytes);
        }
    }
}
