//! The id of a record whose producer has given it none.
//!
//! The id is derived from the record's location (topic, partition, offset) and content. A copy of
//! the record, such as a dead letter, has the original's id in a header.

use ring::digest::{Context, SHA256};

use crate::murmur2::murmur2;

/// The header in which a copied record has the id of the original.
pub const ORIGINAL_ID_HEADER: &str = "walser-id";
/// The header with the id that a producer of RocketMQ has given a message.
pub const ROCKETMQ_ID_HEADER: &str = "rocketmq.id";
/// The header that tells a record from an earlier one at the same offset of a topic with the same
/// name. Its value is the time at which the offsets became free. The leader adds it where the
/// timestamp may not tell the two apart, and it counts for the checksum like any header.
pub const OFFSET_REUSE_HEADER: &str = "walser-reused";

/// Separates the derived id from the checksum in a full id.
const SEPARATOR: char = '-';

/// Derives an id from a record's topic, partition, offset and timestamp. RocketMQ's consumers and
/// the command line get this id.
#[must_use]
pub fn derived_id(topic: &str, partition: i32, offset: i64, timestamp: i64) -> String {
    format!(
        "{:08X}{timestamp:012X}{partition:04X}{offset:012X}",
        murmur2(topic.as_bytes())
    )
}

/// Builds a record's full id: `position_id`, which is derived from its topic, partition, offset and
/// timestamp, followed by 64 bits of the SHA-256 of its key, value and headers.
///
/// The content is needed because a topic that was recreated or recovered can have another record at
/// the same offset, with the same timestamp from its producer. A CRC would not do: it is the same
/// for all values of one length that end with their own CRC.
#[must_use]
pub fn full_id<'a>(
    position_id: &str,
    key_and_value: [Option<&'a [u8]>; 2],
    headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> String {
    let mut digest = Context::new(&SHA256);
    for part in key_and_value
        .into_iter()
        .chain(headers.flat_map(|(name, value)| [Some(name), value]))
    {
        // The length keeps the parts apart, and -1 tells null from empty.
        let len = part
            .and_then(|bytes| i32::try_from(bytes.len()).ok())
            .unwrap_or(-1);
        digest.update(&len.to_be_bytes());
        digest.update(part.unwrap_or_default());
    }
    let checksum = digest
        .finish()
        .as_ref()
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes));
    format!("{position_id}{SEPARATOR}{checksum:016X}")
}

/// Whether a header has an id, so that a copy of its record needs no [`ORIGINAL_ID_HEADER`].
#[must_use]
pub fn is_id_header((name, value): (&[u8], Option<&[u8]>)) -> bool {
    [ORIGINAL_ID_HEADER, ROCKETMQ_ID_HEADER]
        .iter()
        .any(|header| header.as_bytes() == name)
        && value.is_some_and(|value| !value.is_empty())
}

/// Strips the content checksum from a record id of the form `POSITION-CHECKSUM`. The position part
/// encodes topic, timestamp, partition and offset in at least 36 hex digits. Any other text is
/// returned unchanged.
#[must_use]
pub fn without_checksum(id: &str) -> &str {
    let is_hex = |text: &str| {
        text.bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'))
    };
    match id.split_once(SEPARATOR) {
        Some((position_id, checksum))
            if position_id.len() >= 36
                && checksum.len() == 16
                && is_hex(position_id)
                && is_hex(checksum) =>
        {
            position_id
        }
        _ => id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Receivers store these ids, and the Python package computes them too.
    #[test]
    fn the_form_of_an_id_stays() {
        let derived = derived_id("abc", 3, 255, 1_800_000_000_000);
        assert_eq!(derived, "1C94221B01A3185C500000030000000000FF");
        let full = full_id(
            &derived,
            [Some(b"k"), None],
            [(&b"h"[..], Some(&b""[..]))].into_iter(),
        );
        assert_eq!(full, format!("{derived}-6BE377C29048A8E3"));
        assert_eq!(
            [&full, &derived, "order-12345678"].map(without_checksum),
            [&derived, &derived, "order-12345678"]
        );
    }

    #[test]
    fn values_that_end_with_their_own_crc_get_different_ids() {
        let [first, second] = [b"first", b"other"].map(|text| {
            let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, text).to_le_bytes();
            full_id(
                "place",
                [None, Some(&[text, &crc[..4]].concat())],
                std::iter::empty(),
            )
        });
        assert_ne!(first, second);
    }
}
