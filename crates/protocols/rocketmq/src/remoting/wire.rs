//! The bytes of messages: properties, batches, compressed bodies, and the form in which consumers
//! get them. No I/O.

use std::borrow::Cow;
use std::io::Read;
use std::net::SocketAddrV4;

use bytes::{Buf, BufMut};
use records::Codec;

use super::frame::len32;
use super::limits::PROPERTY_BYTES_MAX;

const MAGIC: u32 = 0xDAA3_20A7;
const NAME_TERMINATOR: char = '\u{1}';
const VALUE_TERMINATOR: char = '\u{2}';

/// The bits of `sysFlag` for a compressed body, and for the message of a committed transaction.
pub(crate) const COMPRESSED: i32 = 1;
pub(crate) const COMMITTED: i32 = 8;
/// No bytes, in zlib's format.
pub(crate) const EMPTY_COMPRESSED: &[u8] = &[0x78, 0x9c, 0x03, 0, 0, 0, 0, 1];

const OFFSET_BITS: u32 = 46;
const IN_RETRY_TOPIC: i64 = 1 << 62;

/// The names and values in a text of properties.
pub(crate) fn properties(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split(VALUE_TERMINATOR)
        .filter_map(|pair| pair.split_once(NAME_TERMINATOR))
        .filter(|(name, _)| !name.is_empty())
}

/// A text of properties that is being written.
pub(crate) struct Properties(String);

impl Default for Properties {
    /// Reserves capacity for the properties of a usual message.
    fn default() -> Properties {
        Properties(String::with_capacity(256))
    }
}

impl Properties {
    /// Appends a property. One with a separator byte, or beyond the size limit, is left out,
    /// because it would corrupt the message or the rest of its pull.
    pub(crate) fn add(&mut self, name: &str, value: &str) {
        let has_no_separator = |text: &str| !text.bytes().any(|byte| matches!(byte, 1 | 2));
        if has_no_separator(name)
            && has_no_separator(value)
            && self.0.len() + name.len() + value.len() + 2 <= PROPERTY_BYTES_MAX
        {
            self.0.push_str(name);
            self.0.push(NAME_TERMINATOR);
            self.0.push_str(value);
            self.0.push(VALUE_TERMINATOR);
        }
    }
}

/// A message as its producer has written it.
pub(crate) struct ProducerMessage<'a> {
    pub flag: i32,
    pub body: &'a [u8],
    pub properties: Cow<'a, str>,
}

/// Decodes the next message of a RocketMQ producer's batch, and advances `batch` past it. `None` if
/// it is malformed.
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

/// Decompresses a message body as RocketMQ's `sysFlag` says. `None` if it is damaged, or longer
/// than `bytes_max`.
pub(crate) fn unpack(body: &[u8], system_flag: i32, bytes_max: usize) -> Option<Cow<'_, [u8]>> {
    // Bits 8 to 10 name the codec: 1 is LZ4, 2 is Zstandard, and 0 or 3 is zlib.
    let plain = match (system_flag & COMPRESSED != 0, system_flag >> 8 & 7) {
        (false, _) => Cow::Borrowed(body),
        (true, 0 | 3) => {
            let mut plain = Vec::new();
            // One byte more than the limit shows whether the body exceeds it.
            let limit = u64::from(len32(bytes_max)) + 1;
            flate2::read::ZlibDecoder::new(body)
                .take(limit)
                .read_to_end(&mut plain)
                .ok()?;
            plain.into()
        }
        (true, 1) => records::codec::decompress(Codec::Lz4, body, bytes_max)
            .ok()?
            .into(),
        (true, 2) => records::codec::decompress(Codec::Zstd, body, bytes_max)
            .ok()?
            .into(),
        (true, _) => return None,
    };
    Some(plain).filter(|body| body.len() <= bytes_max)
}

/// The partition and the offset of a message, which clients know as one number, `commitLogOffset`.
/// The topic does not fit in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MessagePosition {
    pub is_retry: bool,
    pub partition: i32,
    pub offset: i64,
}

impl MessagePosition {
    /// Unpacks a `commitLogOffset`: bit 62 marks the retry topic, the next 16 bits hold the
    /// partition, and the rest the offset.
    pub(crate) fn from_commit_log_offset(packed: i64) -> MessagePosition {
        MessagePosition {
            is_retry: packed & IN_RETRY_TOPIC != 0,
            partition: (packed >> OFFSET_BITS & 0xFFFF).try_into().unwrap_or(0),
            offset: packed & ((1 << OFFSET_BITS) - 1),
        }
    }

    pub(crate) fn to_commit_log_offset(self) -> i64 {
        let retry_bit = if self.is_retry { IN_RETRY_TOPIC } else { 0 };
        retry_bit
            | i64::from(self.partition & 0xFFFF) << OFFSET_BITS
            | self.offset & ((1 << OFFSET_BITS) - 1)
    }

    /// Builds RocketMQ's offset message id: a broker's address and this position, as 32 hexadecimal
    /// digits. Tools connect to that address.
    pub(crate) fn to_message_id(self, host: SocketAddrV4) -> String {
        let address = u128::from(host.ip().to_bits()) << 32 | u128::from(host.port());
        let bits = address << 64 | u128::from(self.to_commit_log_offset().cast_unsigned());
        let mut id = String::with_capacity(32);
        let digits = bits
            .to_be_bytes()
            .into_iter()
            .flat_map(|byte| [byte >> 4, byte & 15]);
        id.extend(digits.map(|digit| {
            char::from(if digit < 10 {
                b'0' + digit
            } else {
                b'A' + digit - 10
            })
        }));
        id
    }
}

/// A message as consumers get it.
pub(crate) struct Delivery<'a> {
    pub topic: &'a str,
    pub position: MessagePosition,
    pub flag: i32,
    pub system_flag: i32,
    pub born: (i64, SocketAddrV4),
    pub stored: (i64, SocketAddrV4),
    pub reconsume_times: i32,
    pub body: &'a [u8],
    pub properties: Properties,
}

impl Delivery<'_> {
    /// Appends the message in the binary layout in which RocketMQ's classic clients receive it.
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
        out.put_i64(self.position.to_commit_log_offset());
        out.put_i32(self.system_flag);

        for (time, host) in [self.born, self.stored] {
            out.put_i64(time);
            out.put_u32(host.ip().to_bits());
            out.put_u32(host.port().into());
        }

        out.put_i32(self.reconsume_times);
        // The position of the transaction's half message, which is not reported.
        out.put_i64(0);

        for (prefix_len, bytes) in [(4, self.body), (1, self.topic.as_bytes()), (2, properties)] {
            out.put_uint(len32(bytes.len()).into(), prefix_len);
            out.put_slice(bytes);
        }
    }
}
