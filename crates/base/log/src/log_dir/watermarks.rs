//! The file `high-watermarks`: how far each replicated partition was known to be committed, and in
//! which run of the node.
//!
//! The log does not know what the offsets mean. It stores them, so that they outlive the process.
//! The file is replaced as a whole. An outdated file is harmless, because its offsets are only
//! lower, and a damaged one is treated as empty.

use std::collections::BTreeMap;
use std::path::Path;

use env::Disk;
use records::Offset;
use records::crc::crc32c;
use uuid::Uuid;

pub(super) const WATERMARKS_FILE: &str = "high-watermarks";

/// "WH" and the version of the format.
const MAGIC: [u8; 4] = *b"WH\0\x01";

/// Topic id, partition and offset.
const ENTRY_BYTES: usize = 16 + 4 + 8;

/// Enough for millions of partitions.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HighWatermarks {
    /// The broker epoch of the process that wrote them; `None` if there is no file.
    pub broker_epoch: Option<i64>,
    /// The offsets by topic id and partition.
    pub offsets: BTreeMap<(Uuid, i32), Offset>,
}

impl HighWatermarks {
    /// Reads the saved high watermarks of a log directory, which need not be open. A missing or
    /// damaged file counts as empty, because the leaders tell the high watermarks again.
    #[must_use]
    pub fn read(disk: &dyn Disk, dir: &Path) -> HighWatermarks {
        let path = dir.join(WATERMARKS_FILE);
        if !disk.exists(&path) {
            return HighWatermarks::default();
        }
        disk.read(&path, FILE_BYTES_MAX).ok().and_then(|bytes| HighWatermarks::decode(&bytes)).unwrap_or_else(|| {
            tracing::warn!(file = %path.display(), "cannot read this file; the leaders tell the high watermarks again");
            HighWatermarks::default()
        })
    }

    /// Encodes the `high-watermarks` file: a magic number, the broker epoch or -1, the offset of
    /// each partition, and a checksum.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &self.broker_epoch.unwrap_or(-1).to_be_bytes()].concat();
        for ((topic_id, partition), offset) in &self.offsets {
            bytes.extend(topic_id.as_bytes());
            bytes.extend(partition.to_be_bytes());
            bytes.extend(offset.0.to_be_bytes());
        }
        bytes.extend(crc32c(&bytes).to_be_bytes());
        bytes
    }

    /// Decodes the `high-watermarks` file. `None` if it is damaged.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<HighWatermarks> {
        let (checksummed_bytes, crc) = bytes.split_last_chunk()?;
        let (broker_epoch, entries) = checksummed_bytes
            .strip_prefix(&MAGIC)?
            .split_first_chunk()?;
        let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
        if crc32c(checksummed_bytes).to_be_bytes() != *crc || !rest.is_empty() {
            return None;
        }

        let entry = |entry: &[u8; ENTRY_BYTES]| {
            let (topic_id, rest) = entry.split_first_chunk()?;
            let (partition, offset) = rest.split_first_chunk()?;
            let offset = Offset(i64::from_be_bytes(*offset.first_chunk()?));
            Some((
                (Uuid::from_bytes(*topic_id), i32::from_be_bytes(*partition)),
                offset,
            ))
        };
        // A negative number stands for none.
        let broker_epoch =
            Some(i64::from_be_bytes(*broker_epoch)).filter(|broker_epoch| *broker_epoch >= 0);
        Some(HighWatermarks {
            broker_epoch,
            offsets: entries.iter().map(entry).collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_round_trips_and_any_damage_is_detected() {
        let offsets = [
            ((Uuid::from_u128(7), 3), Offset(99)),
            ((Uuid::max(), 0), Offset(1 << 40)),
        ];
        let saved = HighWatermarks {
            broker_epoch: Some(12),
            offsets: offsets.into(),
        };
        let file = saved.encode();
        assert_eq!(HighWatermarks::decode(&file), Some(saved));
        for bit in 0..file.len() * 8 {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(HighWatermarks::decode(&flipped), None, "bit {bit}");
            assert_eq!(
                HighWatermarks::decode(&file[..bit / 8]),
                None,
                "{} bytes",
                bit / 8
            );
        }
    }
}
