//! Text files with one offset per partition: the cleaner's checkpoint, and the checkpoints of a
//! Kafka broker.
//!
//! The format is Kafka's: a version line, a count, and one line `topic partition offset` for each
//! partition. The file is replaced as a whole, so a crash leaves either the old or the new one.
//!
//! The cleaner's file has a checksum in one more such line, under a name that no topic can have.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use records::Offset;
use records::crc::crc32c;

/// The topic in the line that has the checksum.
const CHECKSUM_TOPIC: &str = "#crc32c";

/// Identifies a partition by topic name and partition index.
pub(crate) type TopicPartition = (String, i32);

/// Formats Kafka's offset checkpoint file: the version 0, the number of entries, and a line
/// `topic partition offset` for each.
pub(crate) fn encode<'a>(entries: impl Iterator<Item = (&'a TopicPartition, Offset)>) -> String {
    let mut lines = String::new();
    let mut count = 0_usize;
    for ((topic, partition), offset) in entries {
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "{topic} {partition} {offset}");
        count += 1;
    }
    format!("0\n{count}\n{lines}")
}

/// Like [`encode`], with one more line that holds the checksum of the file as it would be without
/// that line.
pub(crate) fn encode_with_checksum(entries: &BTreeMap<TopicPartition, Offset>) -> String {
    let key = (CHECKSUM_TOPIC.to_owned(), 0);
    let checksum = checksum(entries);
    encode(
        entries
            .iter()
            .map(|(key, offset)| (key, *offset))
            .chain([(&key, checksum)]),
    )
}

/// Removes the checksum line from the decoded entries. Returns whether it matches the remaining
/// entries, or `None` if there is no such line.
pub(crate) fn take_checksum(entries: &mut BTreeMap<TopicPartition, Offset>) -> Option<bool> {
    Some(entries.remove(&(CHECKSUM_TOPIC.to_owned(), 0))? == checksum(entries))
}

fn checksum(entries: &BTreeMap<TopicPartition, Offset>) -> Offset {
    let text = encode(entries.iter().map(|(key, offset)| (key, *offset)));
    Offset(crc32c(text.as_bytes()).into())
}

/// Parses Kafka's offset checkpoint file: the version 0, the number of entries, and a line
/// `topic partition offset` for each. The error is the number of the first invalid line, counted
/// from 1. A wrong count blames line 2.
pub(crate) fn decode(bytes: &[u8]) -> Result<BTreeMap<TopicPartition, Offset>, usize> {
    let text = std::str::from_utf8(bytes).map_err(|_| 1_usize)?;
    let mut lines = text.lines();
    if lines.next() != Some("0") {
        return Err(1);
    }

    let count: usize = lines
        .next()
        .and_then(|line| line.parse().ok())
        .ok_or(2_usize)?;
    let mut entries = BTreeMap::new();
    for (line_number, line) in (3_usize..).zip(lines) {
        let (key, offset) = parse_line(line).ok_or(line_number)?;
        entries.insert(key, offset);
    }
    if entries.len() == count {
        Ok(entries)
    } else {
        Err(2)
    }
}

fn parse_line(line: &str) -> Option<(TopicPartition, Offset)> {
    let mut words = line.split(' ');
    let topic = words.next()?.to_owned();
    let partition = words.next()?.parse().ok()?;
    let offset = Offset(words.next()?.parse().ok()?);
    words
        .next()
        .is_none()
        .then_some(((topic, partition), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_round_trip_and_damaged_ones_are_refused() {
        let entries = BTreeMap::from([
            (("a".to_owned(), 0), Offset(5)),
            (("b-c".to_owned(), 12), Offset(0)),
        ]);
        let text = encode(entries.iter().map(|(key, offset)| (key, *offset)));
        assert_eq!(text, "0\n2\na 0 5\nb-c 12 0\n");
        assert_eq!(decode(text.as_bytes()), Ok(entries));
        for (bad, line) in [
            ("", 1),
            ("1\n0\n", 1),
            ("0\nx\n", 2),
            ("0\n1\n", 2),
            ("0\n1\na 0\n", 3),
        ] {
            assert_eq!(decode(bad.as_bytes()), Err(line), "{bad:?}");
        }
    }
}
