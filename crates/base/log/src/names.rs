//! Names of files and directories, and the text form of ids, as in Kafka.

use std::ops::Range;

use env::disk::DirEntry;
use records::Offset;
use uuid::Uuid;

/// The file with the records of a segment.
pub const LOG: &str = "log";
/// The index from offsets to positions.
pub const INDEX: &str = "index";
/// The index from timestamps to offsets.
pub const TIME_INDEX: &str = "timeindex";
/// The aborted transactions whose markers are in the segment.
pub const TXN_INDEX: &str = "txnindex";
/// The state of all producers before the segment with the same base offset.
pub const SNAPSHOT: &str = "snapshot";
/// An empty file that is named after the log start.
pub const START: &str = "start";
/// Suffix of a run of the index of keys.
pub const KEYS: &str = ".keys";
/// Suffix of a file that is about to be deleted.
pub const DELETED: &str = ".deleted";
/// Suffix of a file that compaction is writing.
pub const CLEANED: &str = ".cleaned";
/// Suffix of a compacted segment that is about to replace others.
pub const SWAP: &str = ".swap";
/// Suffix of the first segment of a log that is being restarted at another offset.
pub const RESTART: &str = ".restart";
/// Suffix of a partition directory that is about to be deleted.
pub const DELETED_DIR: &str = "-delete";
/// Suffix of a partition directory that was moved out of the way of another topic.
pub const STRAY_DIR: &str = "-stray";
/// Suffix of a partition directory that is kept until a new copy of the replica is complete.
pub const REPLACED_DIR: &str = "-replaced";
/// Suffix of a copy of the bytes that a start has removed from the end of a file.
pub const TORN: &str = ".torn";
/// Suffix of a journal file.
pub const JOURNAL: &str = ".journal";
/// The file that lists the start offset of each leader epoch.
pub const EPOCHS: &str = "leader-epoch-checkpoint";
/// The file that lists the damaged ranges of a partition.
pub const QUARANTINE: &str = "quarantine";
/// The file that names the topic id of a partition directory.
pub const PARTITION_METADATA: &str = "partition.metadata";

/// The name of a file of the segment with this base offset.
#[must_use]
pub fn segment_file(base_offset: Offset, extension: &str) -> String {
    format!("{:020}.{extension}", base_offset.0)
}

/// Parses the name of a segment's file into its base offset, which has 20 digits, and its
/// extension.
#[must_use]
pub fn parse_segment_file(name: &str) -> Option<(Offset, &str)> {
    let (digits, extension) = name.split_once('.')?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((Offset(digits.parse().ok()?), extension))
}

/// The offsets in the names of all files with this extension.
pub(crate) fn file_offsets(entries: &[DirEntry], extension: &str) -> impl Iterator<Item = Offset> {
    let parsed = entries
        .iter()
        .filter_map(|entry| parse_segment_file(&entry.name));
    parsed
        .filter(move |(_, file_extension)| *file_extension == extension)
        .map(|(offset, _)| offset)
}

/// The name of the run of the index of keys that covers these offsets.
#[must_use]
pub fn keys_file(offsets: &Range<Offset>) -> String {
    format!("{:020}.{:020}{KEYS}", offsets.start.0, offsets.end.0)
}

/// Parses the name of a run into its offsets.
#[must_use]
pub fn parse_keys_file(name: &str) -> Option<Range<Offset>> {
    let (start, rest) = parse_segment_file(name)?;
    let (end, _) = parse_segment_file(rest)?;
    Some(start..end).filter(|offsets| keys_file(offsets) == name)
}

/// The name of a partition directory.
#[must_use]
pub fn partition_dir(topic: &str, partition: i32) -> String {
    format!("{topic}-{partition}")
}

/// Parses the name of a partition directory, `TOPIC-PARTITION`, into topic and partition index.
/// `None` for any other name, including that of a deleted partition.
#[must_use]
pub fn parse_partition_dir(name: &str) -> Option<(&str, i32)> {
    if name.ends_with(DELETED_DIR) {
        return None;
    }
    let (topic, digits) = name.rsplit_once('-')?;
    let is_well_formed = !topic.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let partition = digits.parse().ok()?;
    // Each partition has only one name, so leading zeros are not allowed.
    (is_well_formed && digits.len() == i32::to_string(&partition).len())
        .then_some((topic, partition))
}

/// Longest file name, in bytes.
const NAME_MAX: usize = 255;

/// The new name of a directory that is moved out of the way. Shortens a long name so that the
/// result is still a valid file name.
#[must_use]
pub fn renamed_dir(name: &str, unique: &str, suffix: &str) -> String {
    let suffix = format!(".{unique}{suffix}");
    let name: String = name
        .chars()
        .take(NAME_MAX.saturating_sub(suffix.len()))
        .collect();
    format!("{name}{suffix}")
}

const BASE64_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Formats an id like Kafka: 22 characters of URL-safe base64 without padding.
#[must_use]
pub fn format_id(id: Uuid) -> String {
    let bits = id.as_u128();
    let mut text = String::with_capacity(22);
    // 21 characters hold 6 bits each. The last character holds the remaining 2 bits as its highest
    // bits.
    for shift in (0..21).map(|n| 122 - 6 * n) {
        text.push(base64_char(bits >> shift));
    }
    text.push(base64_char(bits << 4));
    text
}

fn base64_char(bits: u128) -> char {
    let index = usize::try_from(bits & 63).unwrap_or(0);
    BASE64_ALPHABET
        .get(index)
        .map_or('A', |&byte| char::from(byte))
}

/// Parses an id in Kafka's text form: 22 characters of URL-safe base64 without padding. The last
/// character holds only 2 bits, and its other 4 must be zero.
#[must_use]
pub fn parse_id(text: &str) -> Option<Uuid> {
    let bytes = text.as_bytes();
    if bytes.len() != 22 {
        return None;
    }

    let mut bits = 0_u128;
    for (index, byte) in bytes.iter().enumerate() {
        let value = BASE64_ALPHABET.iter().position(|symbol| symbol == byte)?;
        let value = u128::try_from(value).ok()?;
        if index < 21 {
            bits = (bits << 6) | value;
        } else if value & 0b1111 == 0 {
            bits = (bits << 2) | (value >> 4);
        } else {
            return None;
        }
    }
    Some(Uuid::from_u128(bits))
}

/// Locked while a process uses the log directory.
pub(crate) const LOCK: &str = ".lock";

/// The file with the identity of the log directory.
pub(crate) const META: &str = "meta.properties";

/// An operator creates this file in an empty directory that replaces a lost log directory.
pub const REPLACES_LOST: &str = ".replaces-lost";

/// The ballast file. It reserves space, and is removed when the disk is full.
pub(crate) const BALLAST: &str = ".ballast";

/// Exists while a process has the directory open, and after its crash.
pub(crate) const IN_USE: &str = ".in-use";

/// The node writes and reads this file to measure the disk.
pub const PROBE: &str = ".probe";

/// The file that says how far the journal and the partitions are durable.
pub(crate) const DURABLE_ENDS: &str = "durable-ends";

/// The file that lets the opening of a log skip the synced part of its active segment.
pub(crate) const RESUME_POINTS: &str = "resume-points";

/// The file with the state of every partition.
pub(crate) const CATALOGUE: &str = "catalogue";

#[cfg(test)]
mod tests;
