//! The quarantined ranges of a log, and the file that lists them.
//!
//! A range extends from the end of the last valid batch before the damage to the start of the first
//! valid batch after it, in positions and in offsets. It has bytes but no offsets if something was
//! written between two batches. It has offsets but no bytes if records are missing. A range is
//! never served or truncated, and only a repair overwrites it. The records before and after it are read, compacted
//! segment by segment, and deleted as usual. A range disappears together with its segment.
//!
//! On disk: `quarantine` in the partition directory, a text file with a checksum. It is replaced as
//! a whole and synced before a new range takes effect. A log without damage has no such file. If
//! the file itself is damaged, nothing is lost, because it can be rebuilt from the segments.

use std::fmt::Write as _;
use std::path::Path;

use env::Env;
use records::{Offset, crc};

use crate::damage::{Damage, Hole};
use crate::error::LogError;
use crate::examine::DamagedPart;
use crate::files;
use crate::names;

/// Largest file that is read, in bytes. It has room for 100,000 ranges.
const FILE_MAX: u64 = 16 << 20;

impl Damage {
    pub(crate) fn of(flaw: DamagedPart, segment: Offset, found_ms: i64) -> Damage {
        let DamagedPart { position, end_position, first, end, what } = flaw;
        Damage { segment, position, end_position, first, end, found_ms, what }
    }
}

/// The damaged ranges of a log in offset order. A log without damage has no such list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quarantine {
    ranges: Vec<Damage>,
}

impl Quarantine {
    pub fn ranges(&self) -> &[Damage] {
        &self.ranges
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The range that contains `offset`.
    pub fn of(&self, offset: Offset) -> Option<&Damage> {
        self.ranges.iter().find(|range| range.first <= offset && offset < range.end)
    }

    /// The start of the next damaged range after `offset`. Reading can continue up to there.
    pub fn next_after(&self, offset: Offset) -> Option<Offset> {
        let firsts = self.ranges.iter().map(|range| range.first);
        firsts.filter(|first| *first > offset).min()
    }

    /// The damaged or missing parts of a segment's file.
    pub fn holes(&self, segment: Offset) -> Option<Vec<Hole>> {
        let of_it = self.ranges.iter().filter(|range| range.segment == segment);
        let hole = |range: &Damage| Hole {
            position: range.position,
            end_position: range.end_position,
            end: range.end,
        };
        let holes: Vec<Hole> = of_it.map(hole).collect();
        (!holes.is_empty()).then_some(holes)
    }

    /// Adds a range and merges it with the ranges it overlaps. Returns `None` if a known range
    /// covers it.
    pub fn add(&mut self, new: &Damage) -> Option<&Damage> {
        let covers = |known: &Damage| {
            known.segment == new.segment
                && known.position <= new.position
                && known.end_position >= new.end_position
                && known.first <= new.first
                && known.end >= new.end
        };
        if self.ranges.iter().any(covers) {
            return None;
        }

        let mut merged = new.clone();
        self.ranges.retain(|known| {
            let is_disjoint = known.segment != merged.segment
                || known.position >= merged.end_position.max(merged.position + 1)
                || known.end_position.max(known.position + 1) <= merged.position;
            if !is_disjoint {
                merged.position = merged.position.min(known.position);
                merged.end_position = merged.end_position.max(known.end_position);
                merged.first = merged.first.min(known.first);
                merged.end = merged.end.max(known.end);
            }
            is_disjoint
        });

        let sort_key = |range: &Damage| (range.first, range.segment, range.position);
        let at = self.ranges.partition_point(|known| sort_key(known) < sort_key(&merged));
        self.ranges.insert(at, merged);
        self.ranges.get(at)
    }

    /// Removes the ranges that do not satisfy `fits`. Returns whether there were any.
    pub fn retain(&mut self, fits: impl Fn(&Damage) -> bool) -> bool {
        let before = self.ranges.len();
        self.ranges.retain(fits);
        self.ranges.len() != before
    }

    /// The content of the file.
    pub fn encode(&self) -> String {
        let mut text = format!("0\n{}\n", self.ranges.len());
        for range in &self.ranges {
            let Damage { segment, position, end_position, first, end, found_ms, what } = range;
            let what = what.replace(['\n', '\r'], " ");
            // Writing to a string cannot fail.
            let _ = writeln!(
                text,
                "{segment} {position} {end_position} {first} {end} {found_ms} {what}"
            );
        }

        let sum = crc::crc32c(text.as_bytes());
        let _ = writeln!(text, "crc32c {sum:08x}");
        text
    }

    /// Parses the content of the file. Returns `None` if it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Quarantine> {
        let text = std::str::from_utf8(bytes).ok()?;
        let (covered, sum) = text.strip_suffix('\n')?.rsplit_once('\n')?;
        let covered = text.get(..=covered.len())?;
        if sum != format!("crc32c {:08x}", crc::crc32c(covered.as_bytes())) {
            return None;
        }

        let mut lines = covered.lines();
        if lines.next()? != "0" {
            return None;
        }

        let count: usize = lines.next()?.parse().ok()?;
        let ranges = lines.map(parse_line).collect::<Option<Vec<Damage>>>()?;
        (ranges.len() == count).then_some(Quarantine { ranges })
    }

    /// Reads the file in a partition directory. The result is empty if there is no file, and `None`
    /// if the file is damaged.
    pub fn read(env: &Env, dir: &Path) -> Result<Option<Quarantine>, LogError> {
        let path = dir.join(names::QUARANTINE);
        match env.disk.read(&path, FILE_MAX) {
            Ok(bytes) => Ok(Quarantine::decode(&bytes)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Ok(Some(Quarantine::default()))
            }
            Err(error) => Err(LogError::io(&path, "read", error)),
        }
    }

    /// Replaces the file with the current list, or removes it if the list is empty.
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
fn parse_line(line: &str) -> Option<Damage> {
    let mut words = line.splitn(7, ' ');
    let range = Damage {
        segment: Offset(words.next()?.parse().ok()?),
        position: words.next()?.parse().ok()?,
        end_position: words.next()?.parse().ok()?,
        first: Offset(words.next()?.parse().ok()?),
        end: Offset(words.next()?.parse().ok()?),
        found_ms: words.next()?.parse().ok()?,
        what: words.next()?.to_owned(),
    };
    (range.position <= range.end_position && range.first <= range.end).then_some(range)
}

#[cfg(test)]
mod tests;
