//! The quarantined ranges of a log, and the file that lists them.
//!
//! A range extends from the end of the last valid batch before the damage to the start of the first
//! valid batch after it, in positions and in offsets. It has bytes but no offsets if something was
//! written between two batches. It has offsets but no bytes if records are missing. A range is
//! never served or truncated, and only a repair overwrites it. The records before and after it are
//! read, compacted segment by segment, and deleted as usual. A range disappears together with its
//! segment.
//!
//! On disk: `quarantine` in the partition directory, a text file with a checksum. It is replaced as
//! a whole and synced before a new range takes effect. A log without damage has no such file. If
//! the file itself is damaged, nothing is lost, because it can be rebuilt from the segments.

use std::fmt::Write as _;
use std::path::Path;

use env::Env;
use records::{Offset, crc};

use crate::damage::{DamagedRange, DamagedRegion};
use crate::error::LogError;
use crate::examine::DamagedPart;
use crate::files;
use crate::names;

/// Largest file that is read, in bytes. That is enough for 100,000 ranges.
const FILE_BYTES_MAX: u64 = 16 << 20;

impl DamagedRange {
    /// The damaged range for a `part` that a check of the given segment has found.
    pub(crate) fn from_part(
        part: DamagedPart,
        segment_base_offset: Offset,
        detected_at_ms: i64,
    ) -> DamagedRange {
        let DamagedPart {
            position,
            end_position,
            start_offset,
            end_offset,
            what,
        } = part;
        DamagedRange {
            segment_base_offset,
            position,
            end_position,
            start_offset,
            end_offset,
            detected_at_ms,
            what,
        }
    }
}

/// The damaged ranges of a log in offset order. A log without damage has no such list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quarantine {
    ranges: Vec<DamagedRange>,
}

impl Quarantine {
    pub fn ranges(&self) -> &[DamagedRange] {
        &self.ranges
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The range that contains `offset`.
    pub fn range_at(&self, offset: Offset) -> Option<&DamagedRange> {
        self.ranges
            .iter()
            .find(|range| range.start_offset <= offset && offset < range.end_offset)
    }

    /// The start of the next damaged range after `offset`. Reading can continue up to there.
    pub fn next_range_start(&self, offset: Offset) -> Option<Offset> {
        let starts = self.ranges.iter().map(|range| range.start_offset);
        starts.filter(|start| *start > offset).min()
    }

    /// The damaged or missing parts of the file of the segment with this base offset, which reads
    /// skip. `None` if it has none.
    pub fn damaged_regions(&self, base_offset: Offset) -> Option<Vec<DamagedRegion>> {
        let segment_ranges = self
            .ranges
            .iter()
            .filter(|range| range.segment_base_offset == base_offset);
        let to_region = |range: &DamagedRange| DamagedRegion {
            position: range.position,
            end_position: range.end_position,
            end_offset: range.end_offset,
        };
        let regions: Vec<DamagedRegion> = segment_ranges.map(to_region).collect();
        (!regions.is_empty()).then_some(regions)
    }

    /// Adds a damaged range, merged with the ranges of its segment that it overlaps, and returns
    /// the result. Returns `None` if an existing range already covers it.
    pub fn add(&mut self, new_range: &DamagedRange) -> Option<&DamagedRange> {
        let covers = |existing: &DamagedRange| {
            existing.segment_base_offset == new_range.segment_base_offset
                && existing.position <= new_range.position
                && existing.end_position >= new_range.end_position
                && existing.start_offset <= new_range.start_offset
                && existing.end_offset >= new_range.end_offset
        };
        if self.ranges.iter().any(covers) {
            return None;
        }

        let mut merged = new_range.clone();
        self.ranges.retain(|existing| {
            // A range of missing records has no bytes. It counts as one byte long, so that it can
            // overlap.
            let is_disjoint = existing.segment_base_offset != merged.segment_base_offset
                || existing.position >= merged.end_position.max(merged.position + 1)
                || existing.end_position.max(existing.position + 1) <= merged.position;
            if !is_disjoint {
                merged.position = merged.position.min(existing.position);
                merged.end_position = merged.end_position.max(existing.end_position);
                merged.start_offset = merged.start_offset.min(existing.start_offset);
                merged.end_offset = merged.end_offset.max(existing.end_offset);
            }
            is_disjoint
        });

        let sort_key = |range: &DamagedRange| {
            (
                range.start_offset,
                range.segment_base_offset,
                range.position,
            )
        };
        let insert_index = self
            .ranges
            .partition_point(|existing| sort_key(existing) < sort_key(&merged));
        self.ranges.insert(insert_index, merged);
        self.ranges.get(insert_index)
    }

    /// Removes the ranges that do not satisfy `should_retain`. Returns whether there were any.
    pub fn retain(&mut self, should_retain: impl Fn(&DamagedRange) -> bool) -> bool {
        let len_before = self.ranges.len();
        self.ranges.retain(should_retain);
        self.ranges.len() != len_before
    }

    /// Formats the `quarantine` file, which lists a partition's damaged ranges: the version 0, a
    /// count, a line for each range, and a checksum.
    pub fn encode(&self) -> String {
        let mut text = format!("0\n{}\n", self.ranges.len());
        for range in &self.ranges {
            let DamagedRange {
                segment_base_offset,
                position,
                end_position,
                start_offset,
                end_offset,
                detected_at_ms,
                what,
            } = range;
            let what = what.replace(['\n', '\r'], " ");
            // Writing to a string cannot fail.
            let _ = writeln!(
                text,
                "{segment_base_offset} {position} {end_position} {start_offset} {end_offset} {detected_at_ms} {what}"
            );
        }

        let checksum = crc::crc32c(text.as_bytes());
        let _ = writeln!(text, "crc32c {checksum:08x}");
        text
    }

    /// Parses the `quarantine` file, which lists a partition's damaged ranges. Returns `None` if
    /// the file itself is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Quarantine> {
        let text = std::str::from_utf8(bytes).ok()?;
        let (checksummed_text, checksum_line) = text.strip_suffix('\n')?.rsplit_once('\n')?;
        // The checksum includes the line break before its own line.
        let checksummed_text = text.get(..=checksummed_text.len())?;
        if checksum_line != format!("crc32c {:08x}", crc::crc32c(checksummed_text.as_bytes())) {
            return None;
        }

        let mut lines = checksummed_text.lines();
        if lines.next()? != "0" {
            return None;
        }

        let count: usize = lines.next()?.parse().ok()?;
        let ranges = lines
            .map(parse_line)
            .collect::<Option<Vec<DamagedRange>>>()?;
        (ranges.len() == count).then_some(Quarantine { ranges })
    }

    /// Reads the list of damaged ranges in a partition directory. The result is empty if there is
    /// no file, and `None` if the file itself is damaged.
    pub fn read(env: &Env, dir: &Path) -> Result<Option<Quarantine>, LogError> {
        let path = dir.join(names::QUARANTINE);
        match env.disk.read(&path, FILE_BYTES_MAX) {
            Ok(bytes) => Ok(Quarantine::decode(&bytes)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Ok(Some(Quarantine::default()))
            }
            Err(error) => Err(LogError::io(&path, "read", error)),
        }
    }

    /// Durably replaces the list of damaged ranges in a partition directory, or removes the file if
    /// the list is empty.
    pub fn write(&self, env: &Env, dir: &Path) -> Result<(), LogError> {
        let path = dir.join(names::QUARANTINE);
        if self.is_empty() {
            files::remove(&*env.disk, &path)?;
            return files::sync_dir(&*env.disk, dir);
        }
        files::replace(&*env.disk, &path, self.encode().as_bytes())
    }
}

/// Parses one line of the quarantine file into a damaged range. `None` if it is malformed.
fn parse_line(line: &str) -> Option<DamagedRange> {
    let mut words = line.splitn(7, ' ');
    let range = DamagedRange {
        segment_base_offset: Offset(words.next()?.parse().ok()?),
        position: words.next()?.parse().ok()?,
        end_position: words.next()?.parse().ok()?,
        start_offset: Offset(words.next()?.parse().ok()?),
        end_offset: Offset(words.next()?.parse().ok()?),
        detected_at_ms: words.next()?.parse().ok()?,
        what: words.next()?.to_owned(),
    };
    (range.position <= range.end_position && range.start_offset <= range.end_offset)
        .then_some(range)
}

#[cfg(test)]
mod tests;
