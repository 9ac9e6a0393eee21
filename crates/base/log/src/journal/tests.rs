//! Tests of the journal on a simulated disk, and what they share.

mod commits;
mod damage;
mod durable_ends;
mod filling;
mod overlap;
mod proofs;
mod recovery;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::Disk;
use env::disk::OpenMode;
use env::sim::{CrashLoss, Sim, SimDisk};
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, Timestamp};
use uuid::Uuid;

use super::*;
use crate::catalogue::Catalogue;
use crate::names::CATALOGUE;
use crate::{AppendInfo, AppendOrigin, Durability, Log, LogConfig, LogDir};

const DATA: &str = "/data";

fn sizes() -> JournalConfig {
    JournalConfig {
        file_bytes: 32 << 10,
        partition_bytes_max: 2000,
        unrecorded_bytes_max: 5000,
    }
}

fn open(sim: &Sim) -> LogDir {
    LogDir::open_with(&sim.env(), Path::new(DATA), 1, None, sizes()).unwrap()
}

/// A log directory on its own machine, with one log.
fn started() -> (Sim, LogDir, Arc<Log>) {
    let sim = Sim::new(1);
    let dir = open(&sim);
    let log = topic(&dir, 1);
    (sim, dir, log)
}

/// Opens the log of [`started`] after a restart.
fn opened(sim: &Sim) -> Arc<Log> {
    topic(&open(sim), 1)
}

fn journal_of(log: &Log) -> &Journal {
    &log.journal.as_ref().unwrap().journal
}

/// Ends the process that has these handles, and loses everything that was not synced.
fn crash<T>(sim: &Sim, handles: T) {
    drop(handles);
    sim.disk.crash(CrashLoss::Everything);
}

fn topic(dir: &LogDir, number: u128) -> Arc<Log> {
    topic_with(dir, number, LogConfig::default())
}

fn topic_with(dir: &LogDir, number: u128, config: LogConfig) -> Arc<Log> {
    dir.open_log(&format!("t{number}"), 0, Uuid::from_u128(number), config)
        .unwrap()
}

fn append(log: &Log, value: &str) -> Offset {
    append_info(log, value).last_offset
}

fn append_info(log: &Log, value: &str) -> AppendInfo {
    let mut batch = BatchBuilder::new(Codec::None);
    batch.push(Timestamp(0), None, Some(value.as_bytes()), &[]);
    let config = LogConfig {
        timestamp_before_max_ms: u64::MAX,
        ..(*log.config()).clone()
    };
    log.set_config(config);
    log.append_as_leader(
        &batch.build().unwrap(),
        LeaderEpoch(0),
        AppendOrigin::Client,
    )
    .unwrap()
}

fn commit(log: &Log, value: &str) {
    append(log, value);
    log.commit().unwrap();
}

/// Appends and commits each of these numbers, which makes one journal entry each.
fn commit_each(log: &Log, numbers: Range<usize>) {
    for n in numbers {
        commit(log, &n.to_string());
    }
}

/// The offset ranges that are damaged.
fn damaged(log: &Log) -> Vec<(i64, i64)> {
    log.damaged_ranges()
        .iter()
        .map(|range| (range.start_offset.0, range.end_offset.0))
        .collect()
}

fn records(log: &Log) -> Vec<String> {
    let slice = log.read(log.log_start(), Offset::MAX, usize::MAX).unwrap();
    let bytes = slice.load().unwrap();
    let text = |batch: records::Batch<'_>| {
        let values: Vec<String> = batch
            .records(batch.record_section())
            .map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap())
            .collect();
        values
    };
    records::batches(&bytes)
        .flat_map(|batch| text(batch.unwrap()))
        .collect()
}

/// The segment of the log of [`started`].
fn segment() -> PathBuf {
    Path::new(DATA).join("t1-0/00000000000000000000.log")
}

fn first_file() -> PathBuf {
    Path::new(DATA).join(DIR_NAME).join("0000.journal")
}

/// The first entry that is needed, according to the catalogue.
fn journal_start(disk: &SimDisk) -> u64 {
    match (disk as &dyn Disk).read(&Path::new(DATA).join(CATALOGUE), 1 << 20) {
        Ok(bytes) => Catalogue::decode(&bytes).unwrap().journal_start,
        Err(_) => 0,
    }
}

/// Damages an entry in the first file. Each takes one page.
fn flip(disk: &SimDisk, entry: u64) {
    assert!(disk.flip_bit(&first_file(), entry * 4096 + 60, 3));
}

/// The damage among the entries that are needed: its position, and the first and last missing
/// entry.
fn journal_damage(disk: &SimDisk, directory: Uuid) -> Vec<(u64, (u64, u64))> {
    let journal_dir = Path::new(DATA).join(DIR_NAME);
    let chain = EntryChain::read(disk, &journal_dir, directory, journal_start(disk)..0).unwrap();
    chain
        .damage
        .iter()
        .map(|damage| {
            (
                damage.position,
                (damage.first_sequence, damage.last_sequence),
            )
        })
        .collect()
}
