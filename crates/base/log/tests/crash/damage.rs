//! Damages one file after a crash: flips a bit or cuts off its end.
//!
//! Each of these outcomes is allowed: all records are still there, an error names a file, or
//! records are missing or quarantined and an ERROR line says so. Not allowed are a panic, a record
//! that nobody wrote, records that are missing without an ERROR line, and a part of the log that
//! cannot be read and is not quarantined. Damage that recovery does not notice must be found by an
//! examination.
//!
//! After a killed process, that holds for every acknowledged record. A power cut may take the
//! record of the durable end. Damage to the last entries of the journal then needs no ERROR line,
//! but a copy of their bytes must be kept.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::Env;
use env::disk::OpenMode;
use env::sim::{CrashLoss, SimDisk};
use log::{Log, LogDir, Unthrottled};
use records::Offset;
use uuid::Uuid;

use crate::check;
use crate::common::errors;
use crate::common::machine::LOG_DIR;
use crate::model::{Appended, Model};
use crate::trial::{Part, Trial};

/// All files in a directory and its subdirectories.
fn files(disk: &dyn env::Disk, path: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in disk.read_dir(path).unwrap_or_default() {
        let path = path.join(&entry.name);
        if entry.is_dir {
            found.extend(files(disk, &path));
        } else {
            found.push(path);
        }
    }
    found
}

/// The journal file and the position from which its entries are not proven. This is the valid entry
/// with the highest number, because a crash may tear an entry that was not acknowledged, and such
/// an entry proves nothing. If the entry before it was still being written at the same time, it is
/// that one. A power loss may tear both, so damage there cannot be told from a crash.
fn unproven_position(disk: &dyn env::Disk) -> Option<(PathBuf, u64)> {
    let mut entries = BTreeMap::new();
    for path in files(disk, &Path::new(LOG_DIR).join("journal")) {
        let bytes = disk.read(&path, 1 << 20).unwrap_or_default();
        for position in (0..bytes.len()).step_by(4096) {
            if let Some((number, behind)) = valid_entry(&bytes[position..]) {
                entries.insert(number, (behind, path.clone(), position as u64));
            }
        }
    }

    let (last, (behind, ..)) = entries.last_key_value()?;
    let (_, path, position) = entries.range(last.saturating_sub(*behind)..).next()?.1;
    Some((path.clone(), *position))
}

/// If a valid journal entry begins here, returns its number and how many entries right before it
/// were still being written.
fn valid_entry(bytes: &[u8]) -> Option<(u64, u64)> {
    let number = |from: usize| {
        bytes
            .get(from..from + 4)?
            .try_into()
            .map(u32::from_be_bytes)
            .ok()
    };
    let len = usize::try_from(number(24)?).ok()?;
    let is_whole =
        number(0)? == 0x574a_0001 && number(4)? == records::crc::crc32c(bytes.get(8..len)?);
    let sequence = bytes.get(8..16)?.try_into().map(u64::from_be_bytes).ok()?;
    is_whole.then_some((sequence, u64::from(number(28)?)))
}

/// What is left of the file `durable-ends` after a crash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DurableEnds {
    /// It covers everything that was acknowledged.
    Current,
    MaybeOutdated,
}

/// The damage that was done to a file.
struct FileDamage {
    what: String,
    /// Whether the damage may look like the end of the journal after a power loss.
    is_like_a_crash: bool,
    /// Whether one bit was flipped, as opposed to a truncated file.
    is_flip: bool,
}

impl Trial {
    /// Damages a copy of the disk and checks what the log makes of it.
    pub fn damage(&mut self, ends: DurableEnds) -> Result<(), String> {
        let disk = Arc::new(self.sim.disk.duplicate());
        let env = Env {
            disk: disk.clone(),
            ..self.env.clone()
        };
        let Some(FileDamage {
            what,
            is_like_a_crash,
            is_flip,
        }) = self.damage_file(&disk)
        else {
            return Ok(());
        };

        let is_like_a_crash = is_like_a_crash && ends == DurableEnds::MaybeOutdated;
        self.work.count(
            "damages after a kill",
            u64::from(ends == DurableEnds::Current),
        );
        self.note(|| format!("damage: {what}"));
        self.work.count("damages", 1);
        errors::take();
        let told = self
            .check_damaged(&env, is_like_a_crash, is_flip)
            .and_then(|told| match what.contains(".txnindex") {
                true => self.check_without_index(&disk).map(|()| told),
                false => Ok(told),
            })
            .map_err(|fault| format!("{what}: {fault}"))?;
        let silent = errors::take().is_empty() && !told;
        self.work.count(
            if silent {
                "damages without effect"
            } else {
                "damages reported"
            },
            1,
        );
        Ok(())
    }

    /// Checks that a damaged list of aborted transactions has no effect.
    fn check_without_index(&mut self, disk: &Arc<SimDisk>) -> Result<(), String> {
        self.work.count("damaged lists", 1);
        disk.crash(CrashLoss::Nothing);
        let env = Env {
            disk: disk.clone(),
            ..self.env.clone()
        };
        let dir = LogDir::open_with(&env, Path::new(LOG_DIR), 1, None, self.journal_config());
        let dir = dir.map_err(|error| error.to_string())?;

        for n in 0..self.parts.len() {
            let config = self.config(n);
            let part = &self.parts[n];
            let id = Uuid::from_u128(part.topic_id);
            let log = dir.open_log(&part.topic, part.number, id, config);
            let log = log.map_err(|error| error.to_string())?;
            let mut model = part.model.clone();
            model.history.append(&mut model.uncertain);
            model.truncate(log.log_end());
            check::transactions(&log, &model, log.log_start(), log.log_end(), true)?;
        }
        Ok(())
    }

    fn damage_file(&mut self, disk: &SimDisk) -> Option<FileDamage> {
        let paths = files(disk, Path::new(LOG_DIR));
        let at = usize::try_from(self.dice(paths.len() as u64)).unwrap();
        let path = paths.get(at)?;
        let file = (disk as &dyn env::Disk).open(path, OpenMode::Write).ok()?;
        let len = file.len().ok().filter(|len| *len > 0)?;

        if self.dice(3) == 0 {
            let left = self.dice(len);
            let unproven = unproven_position(disk);
            file.set_len(left).ok()?;
            let what = format!("{} truncated from {len} to {left} bytes", path.display());
            let is_like_a_crash = unproven.is_some_and(|(of, _)| of == *path);
            return Some(FileDamage {
                what,
                is_like_a_crash,
                is_flip: false,
            });
        }

        // Prefer the start, because most of a journal file is zeros that are never read.
        let position = self.dice(if self.dice(2) == 0 { len } else { len.min(300) });
        let bit = u32::try_from(self.dice(8)).unwrap();
        let unproven = unproven_position(disk);
        disk.flip_bit(path, position, bit);

        let what = format!(
            "flipped bit {bit} of byte {position} in {} ({len} bytes)",
            path.display()
        );
        let is_like_a_crash = unproven.is_some_and(|(of, from)| of == *path && from <= position);
        Some(FileDamage {
            what,
            is_like_a_crash,
            is_flip: true,
        })
    }

    /// Opens the damaged logs and checks them. Returns whether damage was reported.
    fn check_damaged(&mut self, env: &Env, silent: bool, is_flip: bool) -> Result<bool, String> {
        let dir = match LogDir::open_with(env, Path::new(LOG_DIR), 1, None, self.journal_config()) {
            Ok(dir) => dir,
            Err(error) => return check_names_file(&error.to_string()),
        };
        // An entry with a flipped bit is still there, unlike the lost end of a file.
        let journal = files(&*env.disk, &Path::new(LOG_DIR).join("journal"));
        let has_copy = journal
            .iter()
            .any(|path| path.to_string_lossy().ends_with(".torn"));
        let silent = silent && (has_copy || !is_flip);

        let mut told = false;
        for n in 0..self.parts.len() {
            let config = self.config(n);
            let part = &self.parts[n];
            let opened = if self.mutant == crate::Mutant::CutAtDamage {
                let path = Path::new(LOG_DIR).join(format!("{}-{}", part.topic, part.number));
                let id = Uuid::from_u128(part.topic_id);
                Log::open(env, &path, id, config, false, Offset::ZERO).map(Arc::new)
            } else {
                dir.open_log(
                    &part.topic,
                    part.number,
                    Uuid::from_u128(part.topic_id),
                    config,
                )
            };

            told |= match opened {
                Ok(log) => {
                    let told = check_log(&log, part, silent)?;
                    if is_flip && self.mutant == crate::Mutant::None {
                        check_offsets_not_reused(&log, part)?;
                    }
                    told
                }
                Err(error) => check_names_file(&error.to_string())?,
            };
        }
        Ok(told)
    }
}

/// Checks that the offsets of lost records are not used again. The flipped bit can damage only one
/// entry of the journal, and another one still says how far the partition was durable.
fn check_offsets_not_reused(log: &Log, part: &Part) -> Result<(), String> {
    let end = log.log_end();
    let proven = part.proven;
    if end >= proven {
        return Ok(());
    }
    let name = format!("{}-{}", part.topic, part.number);
    Err(format!(
        "{name} ends at {end}, but offsets up to {proven} are known to be used"
    ))
}

fn check_names_file(error: &str) -> Result<bool, String> {
    if error.contains(LOG_DIR) {
        Ok(true)
    } else {
        Err(format!("the error names no file: {error}"))
    }
}

/// Checks a log that was opened. After an examination, it may only contain batches that were
/// written, in their places. A missing batch must be quarantined or reported.
fn check_log(log: &Log, part: &Part, silent: bool) -> Result<bool, String> {
    let mut model: Model = part.model.clone();
    model.history.append(&mut model.uncertain);
    let name = format!("{}-{}", part.topic, part.number);
    log.scrub(&Unthrottled)
        .map_err(|error| format!("{name} cannot be examined: {error}"))?;

    let damages = log.damaged_ranges();
    let found = check::undamaged(log)
        .map_err(|error| format!("{name}: {error}, with the damage {damages:?}"))?;
    if !damages.is_empty() && !errors::any() {
        return Err(format!(
            "{name} is damaged, and nobody was told: {damages:?}"
        ));
    }

    let mut told = !damages.is_empty();
    // The checksum does not cover the base offset, and a wrong one may fit into a gap.
    let is_moved = |written: &Appended, found: &Appended| {
        let base = found.base;
        let epoch = found.epoch;
        part.is_compacted
            && Appended {
                base,
                epoch,
                ..written.clone()
            } == *found
    };

    for batch in &found {
        // The checksum does not cover the leader epoch, and recovery trusts it.
        let same = |written: &&Appended| {
            let epoch = batch.epoch;
            Appended {
                epoch,
                ..(*written).clone()
            } == *batch
        };
        if model.history.iter().any(|written| same(&written)) {
            continue;
        }
        if model.history.iter().any(|written| is_moved(written, batch)) {
            continue;
        }
        if !model.gone.iter().any(|written| same(&written)) {
            return Err(format!(
                "{name} contains a batch that nobody wrote: {batch:?}"
            ));
        }

        if !silent && !errors::any() {
            return Err(format!(
                "{name} contains a truncated batch, and nobody was told: {batch:?}"
            ));
        }
        told = true;
    }

    let start = log.log_start();
    let end = log.log_end();
    let missing = end < part.marked || start > model.log_start_max;
    if missing && !silent && !errors::any() {
        return Err(format!(
            "{name} has offsets {start}..{end}, but {}..{} was acknowledged, and nobody was told",
            model.log_start_max, part.marked
        ));
    }

    for written in &model.history {
        let is_due = written.base >= start && written.next() <= end.min(part.marked);
        let is_damaged = |base: Offset| {
            damages
                .iter()
                .any(|range| range.start_offset <= base && written.next() <= range.end_offset)
        };
        let is_found = || {
            found
                .iter()
                .any(|batch| batch.base == written.base || is_moved(written, batch))
        };
        if is_due && !is_damaged(written.base) && !is_found() && !silent && !errors::any() {
            return Err(format!("{name} lacks {written:?}, and nobody was told"));
        }
    }
    Ok(missing || told)
}
