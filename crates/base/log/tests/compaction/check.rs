//! Compares an open log with its model.

use std::collections::{BTreeMap, BTreeSet};

use log::{AppendOrigin, Log};
use records::{LeaderEpoch, Offset, Timestamp};

use crate::common::committed::committed;
use crate::common::reading::read;
use crate::model::{Model, Rec};
use crate::trial::DELETE_RETENTION_MS;

/// A record that was read, and whether it is a control record.
pub type Read = (Rec, bool);

/// Reads everything from `from` on, as a consumer would.
pub fn contents(log: &Log, from: Offset, bytes_max: usize) -> Result<Vec<Read>, String> {
    contents_to(log, from, log.log_end(), bytes_max)
}

/// Reads from `from` at least up to `until`, as a consumer would that lags behind. Each read goes
/// up to the log end at that time.
pub fn contents_to(
    log: &Log,
    from: Offset,
    until: Offset,
    bytes_max: usize,
) -> Result<Vec<Read>, String> {
    let mut found: Vec<Read> = Vec::new();
    let mut at = from;
    let mut batch_end = Offset::ZERO;
    while at < until {
        let end = log.log_end();
        let goes_on = read(log, at, end, bytes_max, |batch, section| {
            let header = batch.header;
            if header.base_offset < batch_end {
                return Err(format!(
                    "a batch at offset {} follows one that ends at {batch_end}",
                    header.base_offset
                ));
            }

            batch_end = header.next_offset();
            let mut count = 0;
            let mut latest = Timestamp::NONE;
            for record in batch.records(section) {
                let record = record.map_err(|error| error.to_string())?;
                count += 1;
                let offset = header.base_offset.plus(i64::from(record.offset_delta));
                if offset > header.last_offset() {
                    return Err(format!(
                        "the record at {offset} is after the end of its batch"
                    ));
                }

                let timestamp = record.timestamp(&header);
                latest = latest.max(timestamp);
                let value = record.value.map(<[u8]>::to_vec);
                let key = record.key.unwrap_or_default().to_vec();
                found.push((
                    Rec {
                        offset,
                        key,
                        value,
                        timestamp,
                    },
                    header.attributes.is_control(),
                ));
            }

            if count > 0 && latest != header.max_timestamp {
                return Err(format!(
                    "the max timestamp of the batch at {} is not {latest}",
                    header.base_offset
                ));
            }
            Ok(())
        })?;

        if goes_on < batch_end {
            return Err(format!(
                "the slice continues at {goes_on}, but its last batch ends at {batch_end}"
            ));
        }
        at = goes_on;
    }
    Ok(found)
}

/// Checks everything that must hold at all times.
pub fn holds(log: &Log, model: &Model, now_ms: i64) -> Result<Vec<Read>, String> {
    if log.log_end() != model.end() {
        return Err(format!(
            "the log ends at {}, expected {}",
            log.log_end(),
            model.end()
        ));
    }
    let found = contents(log, log.log_start(), 700)?;
    let written: BTreeMap<Offset, &Rec> = model
        .history
        .iter()
        .flat_map(|batch| batch.records.iter().map(|record| (record.offset, record)))
        .collect();
    for (read, is_control) in &found {
        let same = written.get(&read.offset).is_some_and(|record| {
            record.timestamp == read.timestamp
                && (*is_control || (record.key == read.key && record.value == read.value))
        });
        if !same {
            return Err(format!(
                "read {read:?}, but {:?} was written",
                written.get(&read.offset)
            ));
        }
    }
    let there: BTreeSet<Offset> = found.iter().map(|(read, _)| read.offset).collect();
    if there.len() != found.len() {
        return Err("a record was read twice".to_owned());
    }
    let beyond = written
        .keys()
        .find(|at| **at >= model.limit && !there.contains(at));
    if let Some(at) = beyond {
        return Err(format!(
            "offset {at} is gone, but nothing from {} on may be compacted",
            model.limit
        ));
    }

    let counting = model.counting();
    let mut last: BTreeMap<&[u8], (&Rec, i64)> = BTreeMap::new();
    for (record, at_ms) in &counting {
        last.insert(&record.key, (record, *at_ms));
    }
    for (key, (record, at_ms)) in &last {
        let may_go = record.value.is_none() && now_ms - at_ms >= DELETE_RETENTION_MS;
        if !there.contains(&record.offset) && !may_go {
            return Err(format!(
                "the last record of key {key:?} is gone: {record:?}"
            ));
        }
    }
    readers(model, &found, &last)?;
    committed_readers(log, model, &found)?;
    Ok(found)
}

/// Checks that a consumer of committed records gets all of them that are there, and no others.
fn committed_readers(log: &Log, model: &Model, found: &[Read]) -> Result<(), String> {
    let end = log.last_stable_offset(log.log_end());
    let open = model
        .first_open()
        .unwrap_or(log.log_end())
        .max(log.log_start());
    if end != open {
        return Err(format!("the last stable offset is {end}, expected {open}"));
    }

    let counting = model.counting();
    let counts: BTreeSet<Offset> = counting.iter().map(|(record, _)| record.offset).collect();
    let there = found.iter().map(|(read, _)| read.offset);
    let expected: Vec<Offset> = there
        .filter(|at| *at < end && counts.contains(at))
        .collect();
    let read = committed(log, log.log_start(), end, 900)?;
    if read == expected {
        return Ok(());
    }
    Err(format!(
        "a consumer of committed records got {read:?}, expected {expected:?}"
    ))
}

/// Checks that a consumer that continues from any offset ends in the same state as one that reads
/// everything.
fn readers(
    model: &Model,
    found: &[Read],
    last: &BTreeMap<&[u8], (&Rec, i64)>,
) -> Result<(), String> {
    let counting = model.counting();
    let counts: BTreeSet<Offset> = counting.iter().map(|(record, _)| record.offset).collect();
    let there: BTreeSet<Offset> = found.iter().map(|(read, _)| read.offset).collect();
    for (key, (last, _)) in last {
        let of_key = || {
            counting
                .iter()
                .map(|(record, _)| *record)
                .filter(|r| r.key == *key)
        };
        if there.contains(&last.offset) {
            continue;
        }

        // The tombstone is past its delete horizon. No older record of the key may be left, because
        // nothing would delete it for the consumer.
        let left = of_key().find(|r| r.offset < last.offset && there.contains(&r.offset));
        if let Some(left) = left {
            return Err(format!(
                "{left:?} is visible again, because its tombstone {last:?} is gone"
            ));
        }
    }

    let strange = found.iter().filter(|(_, is_control)| !is_control);
    let aborted = strange.filter(|(read, _)| !counts.contains(&read.offset));
    // Aborted records may still be there, but only if their marker follows them.
    for (read, _) in aborted {
        let at = model
            .history
            .iter()
            .position(|b| b.base <= read.offset && read.offset < b.next());
        let Some(batch) = at.and_then(|at| model.history.get(at)) else {
            continue;
        };
        let marker = model.history.iter().find(|other| {
            other.base > batch.base
                && other.control.is_some()
                && other.by.map(|by| by.id) == batch.by.map(|by| by.id)
        });
        if marker.is_none_or(|marker| !there.contains(&marker.base)) {
            return Err(format!("{read:?} was aborted, but its marker is gone"));
        }
    }
    Ok(())
}

/// Checks that a run up to `end` left no record before it that a later one replaces.
pub fn is_compact(model: &Model, found: &[Read], end: Offset) -> Result<(), String> {
    let counting = model.counting();
    let mut last: BTreeMap<&[u8], Offset> = BTreeMap::new();
    for (record, _) in counting.iter().filter(|(record, _)| record.offset < end) {
        last.insert(&record.key, record.offset);
    }

    for (read, is_control) in found.iter().filter(|(read, _)| read.offset < end) {
        if !is_control && last.get(read.key.as_slice()) != Some(&read.offset) {
            return Err(format!(
                "{read:?} is left, although the log was compacted up to {end}"
            ));
        }
    }
    Ok(())
}

/// Checks that the last batch of each producer is recognized as a duplicate.
pub fn producers(log: &Log, model: &Model) -> Result<(), String> {
    for id in 0..6 {
        let Some(last) = model.last_of(id) else {
            continue;
        };
        match log.append_as_leader(&last.encode(), LeaderEpoch(0), AppendOrigin::Client) {
            Ok(info) if info.is_duplicate && info.first_offset == last.base => {}
            other => {
                return Err(format!(
                    "a duplicate of {} from producer {id} returned {other:?}",
                    last.base
                ));
            }
        }
    }
    Ok(())
}

/// Checks that a lookup by time finds the first record that is not earlier, and that a read from an
/// offset returns the next record.
pub fn lookups(log: &Log, found: &[Read], time: Timestamp, from: Offset) -> Result<(), String> {
    let end = log.log_end();
    let at = |read: &Read| (read.0.offset, read.0.timestamp);
    let expected = found
        .iter()
        .map(at)
        .find(|(_, timestamp)| *timestamp >= time);
    let result = log
        .offset_for_time(time, end)
        .map_err(|error| error.to_string())?;
    let result = result.map(|result| (result.offset, result.timestamp));
    if result != expected {
        return Err(format!(
            "a lookup of time {time} found {result:?}, expected {expected:?}"
        ));
    }

    let greatest = found.iter().map(|(read, _)| read.timestamp).max();
    let expected = found
        .iter()
        .map(at)
        .find(|(_, timestamp)| Some(*timestamp) == greatest);
    let result = log.max_timestamp(end).map_err(|error| error.to_string())?;
    let result = result.map(|result| (result.offset, result.timestamp));
    if result != expected {
        return Err(format!(
            "the latest record is {result:?}, expected {expected:?}"
        ));
    }

    let read = contents(log, from, 300)?;
    let read: Vec<&Read> = read
        .iter()
        .filter(|(read, _)| read.offset >= from)
        .collect();
    let expected: Vec<&Read> = found
        .iter()
        .filter(|(read, _)| read.offset >= from)
        .collect();
    if read != expected {
        return Err(format!(
            "a read from {from} returned {} records, expected {}",
            read.len(),
            expected.len()
        ));
    }
    Ok(())
}
