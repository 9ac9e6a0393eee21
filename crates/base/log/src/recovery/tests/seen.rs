//! Everything that the users of a log directory can see of its records, as lines of text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use env::sim::Sim;
use records::{Batch, Offset, Timestamp, batches};

use super::folder::{self, BEGIN, DATA, HIGH_WATERMARK, TOPICS};
use crate::testing::produce;
use crate::{Cleaner, Direction, Log, LogConfig, LogDir};

type Seen<T> = Result<T, Box<dyn std::error::Error>>;

pub fn all(sim: &Sim) -> Vec<String> {
    let env = sim.env();
    let dir = LogDir::open(&env, Path::new(DATA), 1).unwrap();
    let mut lines = Vec::new();
    let mut see = |what: &str, seen: &dyn std::fmt::Debug| lines.push(format!("{what}: {seen:?}"));
    let saved = dir.saved_high_watermark(folder::id("events"), 0);
    see(
        "the high watermark is right or unknown",
        &[Offset::ZERO, HIGH_WATERMARK].contains(&saved),
    );
    let logs = TOPICS.map(|topic| folder::open(&dir, topic));
    see(
        "opened",
        &logs
            .each_ref()
            .map(|log| log.as_ref().map(|it| it.log_start()..it.log_end())),
    );
    let [Ok(events), Ok(table), Ok(damaged), Ok(older)] = logs else {
        return lines;
    };

    let damages = damaged
        .damaged_ranges()
        .into_iter()
        .map(|it| it.start_offset..it.end_offset);
    see("quarantined", &damages.collect::<Vec<_>>());
    for log in [&events, &older] {
        see("epochs", &log.epochs.read().entries());
    }
    see("committed", &committed(&events));
    see("found by time", &by_time(&events));
    see("found by key", &by_key(&events));
    see("expired", &expired(sim, &events));
    see("repeated batches", &repeated(&events));

    // The new active segment begins with what the files of a sealed one say.
    see("truncated", &events.truncate_to(Offset(28)));
    see("open after a truncation", &events.first_open_transaction());
    see("committed after a truncation", &committed(&events));
    see("expired after a truncation", &expired(sim, &events));

    see("open in the table", &table.first_open_transaction());
    folder::compact(sim, &Cleaner::open(&env, &dir), &table);
    let values = committed(&table).map(|records| {
        let mut last: BTreeMap<_, _> = records
            .into_iter()
            .map(|(_, key, has)| (key, has))
            .collect();
        last.retain(|_, has_value| *has_value);
        last
    });
    see("keys after a compaction", &values);
    lines
}

/// The offset and key of the batch's only record, and whether it has a value.
fn record(batch: &Batch<'_>) -> Option<(i64, String, bool)> {
    let record = batch.records(batch.record_section()).next()?.ok()?;
    let key = String::from_utf8_lossy(record.key?).into_owned();
    Some((batch.header.base_offset.0, key, record.value.is_some()))
}

/// What a consumer with `read_committed` gets.
fn committed(log: &Log) -> Seen<Vec<(i64, String, bool)>> {
    let mut at = log.log_start();
    let end = log.last_stable_offset(log.log_end());
    let mut found = Vec::new();
    while at < end {
        let slice = log.read(at, end, 200)?;
        let aborted = log.aborted_transactions(at, slice.next_offset)?;
        for batch in batches(&slice.load()?) {
            let batch = batch?;
            let header = batch.header;
            let is_aborted = aborted.iter().any(|it| {
                Some(it.producer_id) == header.producer_id
                    && (it.first_offset..it.marker_offset).contains(&header.base_offset)
            });
            found.extend(record(&batch).filter(|_| !is_aborted && !header.attributes.is_control()));
        }

        assert!(slice.next_offset > at, "a read at {at} returns nothing");
        at = slice.next_offset;
    }
    Ok(found)
}

fn times(log: &Log) -> impl Iterator<Item = i64> {
    (log.log_start().0..log.log_end().0 + 5).map(|offset| BEGIN + offset * 100)
}

fn by_time(log: &Log) -> Seen<Vec<Option<i64>>> {
    let found = times(log).map(|time| log.offset_for_time(Timestamp(time), Offset::MAX));
    found
        .chain([log.max_timestamp(Offset::MAX)])
        .map(|it| Ok(it?.map(|it| it.offset.0)))
        .collect()
}

fn by_key(log: &Log) -> Seen<BTreeSet<i64>> {
    let all = log.log_start()..log.log_end();
    let mut found = BTreeSet::new();
    for range in log.look_up_key(b"a", &all, 0..=i64::MAX, Direction::Forward) {
        let bytes = log.read(range.start, range.end, usize::MAX)?.load()?;
        let records = batches(&bytes).filter_map(|batch| record(&batch.ok()?));
        found.extend(
            records
                .filter(|(_, key, _)| key == "a")
                .map(|(offset, ..)| offset),
        );
    }
    Ok(found)
}

/// Up to where retention would delete, for each time from which it keeps records.
fn expired(sim: &Sim, log: &Log) -> Seen<Vec<i64>> {
    let now = sim.env().clock.wall_ms();
    let config = log.config();
    let up_to = |time: i64| {
        log.set_config(LogConfig {
            retention_ms: Some((now - time).unsigned_abs()),
            ..(*config).clone()
        });
        Ok(log.preview_retention(Offset::MAX)?.0.0)
    };
    times(log).map(up_to).collect()
}

/// The offsets that the last batches of the idempotent producers get when they are sent again.
fn repeated(log: &Log) -> Seen<Vec<(i64, bool)>> {
    let bytes = log.read(Offset(24), Offset::MAX, usize::MAX)?.load()?;
    let idempotent = batches(&bytes)
        .flatten()
        .filter(|it| it.header.producer_id.is_some_and(|id| id.0 < 10));
    let again = |batch: Batch<'_>| {
        let sent = [&[0; 8], &batch.bytes[8..]].concat();
        let info = produce(log, &sent, log.latest_epoch().unwrap_or_default())?;
        Ok((info.first_offset.0, info.is_duplicate))
    };
    idempotent.map(again).collect()
}
