//! Compares an open log with its model.

use log::{AppendError, AppendOrigin, Log, Unthrottled};
use records::{
    Batch, BatchBuilder, BatchHeader, Codec, EndTxnMarker, Offset, ProducerEpoch, ProducerId,
    Timestamp, recompress_section, sequence,
};

use crate::common::committed::committed;
use crate::common::reading::read;
use crate::model::{Appended, Kind, Model, Sequenced};

/// Encodes a batch as a producer sends it, or as a coordinator writes a marker.
pub fn encode(batch: &Appended, codec: Codec) -> Vec<u8> {
    let mut builder = BatchBuilder::new(codec);
    if let Some(by) = batch.producer {
        let id = ProducerId(by.id);
        let epoch = ProducerEpoch(by.epoch);
        if batch.is_marker() {
            let committed = batch.kind == Kind::Commit;
            let marker = EndTxnMarker {
                committed,
                coordinator_epoch: 1,
            };
            return BatchBuilder::end_txn(marker, id, epoch, batch.timestamps[0])
                .unwrap()
                .to_vec();
        }
        builder = builder.producer(id, epoch, by.sequence);
    }

    if batch.kind == Kind::Transactional {
        builder = builder.transactional();
    }

    for (value, timestamp) in batch.values.iter().zip(&batch.timestamps) {
        builder.push(*timestamp, Some(b"key"), Some(value.as_bytes()), &[]);
    }
    builder.build().unwrap().to_vec()
}

/// Encodes a batch as a leader sends it to a follower.
pub fn encode_copy(batch: &Appended, codec: Codec) -> Vec<u8> {
    let whole = if batch.is_marker() {
        batch.clone()
    } else {
        batch.whole()
    };
    let bytes = encode(&whole, Codec::None);
    let whole = Batch::parse(&bytes).unwrap();
    let header = BatchHeader {
        base_offset: batch.base,
        leader_epoch: batch.epoch,
        ..whole.header
    };
    if batch.deltas.is_empty() {
        let header = BatchHeader {
            record_count: 0,
            ..header
        };
        return recompress_section(&Batch { header, bytes: &[] }, Codec::None, None, &[]).unwrap();
    }

    let codec = if batch.is_marker() {
        Codec::None
    } else {
        codec
    };
    let mut copy = BatchBuilder::new(codec)
        .base_offset(batch.base)
        .leader_epoch(batch.epoch)
        .last_offset_delta(header.last_offset_delta);
    if header.attributes.is_transactional() {
        copy = copy.transactional();
    }
    if header.attributes.is_control() {
        copy = copy.control();
    }
    if let Some(id) = header.producer_id {
        copy = copy.producer(id, header.producer_epoch, header.base_sequence);
    }

    for record in whole.records(whole.record_section()).flatten() {
        if batch.deltas.contains(&record.offset_delta) {
            copy.push_record(record.timestamp(&header), &record);
        }
    }
    copy.build().unwrap().to_vec()
}

/// Reads all batches from `from` on.
pub fn contents(log: &Log, from: Offset, bytes_max: usize) -> Result<Vec<Appended>, String> {
    contents_to(log, from, log.log_end(), bytes_max)
}

/// Reads all batches like a consumer that continues after each damaged range.
pub fn undamaged(log: &Log) -> Result<Vec<Appended>, String> {
    let mut at = log.log_start();
    let end = log.log_end();
    let mut found = Vec::new();
    for damage in log.damaged_ranges() {
        if at < damage.start_offset {
            found.extend(contents_to(log, at, damage.start_offset, usize::MAX)?);
        }
        for inside in [damage.start_offset, damage.end_offset - 1] {
            if inside >= log.log_start() && damage.start_offset < damage.end_offset {
                let read = log.read(inside, end, usize::MAX);
                if !read.is_err_and(|error| error.is_damage()) {
                    return Err(format!("offset {inside} is damaged, but is served"));
                }
            }
        }
        at = at.max(damage.end_offset);
    }

    found.extend(contents_to(log, at, end, usize::MAX)?);
    Ok(found)
}

/// Reads the batches from one offset to another.
pub fn contents_to(
    log: &Log,
    from: Offset,
    end: Offset,
    bytes_max: usize,
) -> Result<Vec<Appended>, String> {
    let mut found: Vec<Appended> = Vec::new();
    let mut at = from;
    while at < end {
        let goes_on = read(log, at, end, bytes_max, |batch, section| {
            let header = batch.header;
            let mut read = Appended {
                base: header.base_offset,
                span: header.last_offset_delta + 1,
                deltas: Vec::new(),
                values: Vec::new(),
                timestamps: Vec::new(),
                epoch: header.leader_epoch,
                producer: header.producer_id.map(|id| Sequenced {
                    id: id.0,
                    epoch: header.producer_epoch.0,
                    sequence: header.base_sequence,
                }),
                kind: match header.attributes.is_transactional() {
                    true => Kind::Transactional,
                    false => Kind::Plain,
                },
            };

            for record in batch.records(section) {
                let record = record.map_err(|error| error.to_string())?;
                if header.attributes.is_control() {
                    let marker = EndTxnMarker::parse(&record).map_err(|error| error.to_string())?;
                    read.kind = if marker.committed {
                        Kind::Commit
                    } else {
                        Kind::Abort
                    };
                    read.values.push(String::new());
                } else {
                    let value = String::from_utf8_lossy(record.value.unwrap_or_default());
                    read.values.push(value.into_owned());
                }

                read.timestamps.push(record.timestamp(&header));
                read.deltas.push(record.offset_delta);
            }

            if let Some(before) = found.last()
                && before.next() > read.base
            {
                return Err(format!(
                    "offset {} follows a batch that ends at {}",
                    read.base,
                    before.next()
                ));
            }

            found.push(read);
            Ok(())
        })?;

        let next = found.last().map_or(at, Appended::next);
        if goes_on < next || goes_on > end {
            return Err(format!("the slice continues at {goes_on}, expected {next}"));
        }
        at = goes_on;
    }
    Ok(found)
}

/// Checks after a crash that all promises were kept. Then sets the model to what the log contains.
pub fn recovered(log: &Log, model: &mut Model) -> Result<(), String> {
    let start = log.log_start();
    let end = log.log_end();
    if end < model.acknowledged {
        let promised = model.acknowledged;
        return Err(format!(
            "acknowledged up to {promised}, but the log ends at {end}"
        ));
    }

    if start < model.log_start_min || start > model.log_start_max {
        return Err(format!(
            "the log starts at {start}, expected between {} and {}",
            model.log_start_min, model.log_start_max
        ));
    }

    if log.durable_end() != end {
        return Err(format!(
            "the log was recovered up to {end}, but is durable only up to {}",
            log.durable_end()
        ));
    }

    model.history.append(&mut model.uncertain);
    if end > model.end() {
        return Err(format!(
            "the log ends at {end}, but records were written only up to {}",
            model.end()
        ));
    }

    model.truncate(end);
    if model.end() != end {
        return Err(format!("the log ends at {end}, which is inside a batch"));
    }

    model.acknowledged = end;
    model.log_start_min = start;
    model.log_start_max = start;
    model.log_start_refused = start;
    matches(log, model, usize::MAX)?;

    match log.scrub(&Unthrottled) {
        Ok(done) if done.new_damaged_ranges == 0 && log.damaged_ranges().is_empty() => {}
        other => {
            return Err(format!(
                "the log reports damage without a cause: {other:?}, {:?}",
                log.damaged_ranges()
            ));
        }
    }

    epochs(log, model)?;
    let middle = model.end_before(start.plus((end - start) / 2)).max(start);
    transactions(log, model, start, middle, false)?;
    transactions(log, model, middle, end, true)?;
    transactions(log, model, start, end, true)?;
    producers(log, model)
}

/// Checks what a reader of committed records needs to know from `from` on. If the log may not know
/// all transactions that ended, it may tell the reader to wait, but not to go on too far.
pub fn transactions(
    log: &Log,
    model: &Model,
    from: Offset,
    high_watermark: Offset,
    is_known: bool,
) -> Result<(), String> {
    let stable = log.last_stable_offset(high_watermark);
    let expected = model.last_stable(high_watermark, log.log_start());
    if stable > expected || (is_known && stable != expected) {
        return Err(format!(
            "the last stable offset is {stable}, expected {expected} at {high_watermark}"
        ));
    }

    let found = log
        .aborted_transactions(from, stable)
        .map_err(|error| error.to_string())?;
    let found: Vec<_> = found
        .iter()
        .map(|it| (it.producer_id.0, it.first_offset, it.marker_offset))
        .collect();
    let aborted = model
        .transactions()
        .into_iter()
        .filter_map(|it| match it.end {
            Some((marker, Kind::Abort)) => Some((it.producer, it.first, marker)),
            _ => None,
        });
    let is_here = |(_, first, marker): &(i64, Offset, Offset)| {
        from < stable && *first < stable && *marker >= from
    };
    let expected: Vec<_> = aborted.filter(is_here).collect();

    // A reader needs no list for a range without a transactional batch, so the log does not rebuild
    // one for it.
    let needs_list = model
        .history
        .iter()
        .any(|batch| batch.kind != Kind::Plain && batch.next() > from && batch.base < stable);
    let is_needless_part = !needs_list && found.iter().all(|it| expected.contains(it));
    if found != expected && !is_needless_part {
        return Err(format!(
            "the aborted transactions in {from}..{stable} are {found:?}, expected {expected:?}"
        ));
    }

    let is_aborted = |batch: &Appended| {
        let is_of = |(producer, first, marker): &(i64, Offset, Offset)| {
            batch.producer.is_some_and(|by| by.id == *producer)
                && (*first..*marker).contains(&batch.base)
        };
        batch.kind != Kind::Plain && (batch.is_marker() || expected.iter().any(is_of))
    };

    let offsets = |batch: &Appended| {
        let base = batch.base;
        batch
            .deltas
            .iter()
            .map(move |delta| base.plus(i64::from(*delta)))
            .collect::<Vec<_>>()
    };
    let expected: Vec<Offset> = model
        .history
        .iter()
        .filter(|batch| !is_aborted(batch))
        .flat_map(offsets)
        .filter(|offset| (from..stable).contains(offset))
        .collect();

    let found = committed(log, from, stable, 900)?;
    if found != expected {
        return Err(format!(
            "committed records are at {found:?}, expected {expected:?}"
        ));
    }
    Ok(())
}

/// Checks that the log contains exactly the batches that were written.
pub fn matches(log: &Log, model: &Model, bytes_max: usize) -> Result<(), String> {
    let found = contents(log, log.log_start(), bytes_max)?;
    let expected: Vec<&Appended> = model
        .history
        .iter()
        .filter(|batch| batch.next() > log.log_start())
        .collect();
    if found.iter().ne(expected.iter().copied()) {
        let differs = found
            .iter()
            .zip(&expected)
            .position(|(found, expected)| found != *expected);
        return Err(format!(
            "read {} batches, but {} were written; first difference: read {:?}, written {:?}",
            found.len(),
            expected.len(),
            differs.and_then(|at| found.get(at)),
            differs.and_then(|at| expected.get(at)),
        ));
    }
    Ok(())
}

/// Checks that all durable batches can be read, even if the log is fenced.
pub fn durable(log: &Log, model: &Model) -> Result<(), String> {
    let start = log.log_start();
    let end = log.durable_end();
    let found = contents_to(log, start, end, usize::MAX)?;
    let expected = model
        .history
        .iter()
        .filter(|batch| batch.next() > start && batch.base < end);
    if found.iter().eq(expected) {
        return Ok(());
    }

    Err(format!(
        "the {} batches from {start} to {end} differ from those that were written",
        found.len()
    ))
}

fn epochs(log: &Log, model: &Model) -> Result<(), String> {
    for batch in model
        .history
        .iter()
        .filter(|batch| batch.base >= log.log_start())
    {
        let known = log.epoch_for_offset(batch.base);
        if known != Some(batch.epoch) {
            return Err(format!(
                "the leader epoch at offset {} is {known:?}, but {} was written",
                batch.base, batch.epoch
            ));
        }
    }
    Ok(())
}

/// Checks that the last five remaining batches of each producer are recognized as duplicates, and
/// that a gap in the sequence is refused.
pub fn producers(log: &Log, model: &Model) -> Result<(), String> {
    for id in 0..4 {
        let Some(last) = model.of_producer(id).next_back() else {
            continue;
        };
        let last_epoch = last.producer.map(|by| by.epoch);
        let known = model
            .of_producer(id)
            .rev()
            .take_while(|batch| batch.producer.map(|by| by.epoch) == last_epoch)
            .take(5)
            .take_while(|batch| batch.base >= log.log_start());

        for batch in known {
            let again = log.append_as_leader(
                &encode(&batch.whole(), Codec::None),
                model.epoch,
                AppendOrigin::Client,
            );
            match again {
                Ok(info) if info.is_duplicate && info.first_offset == batch.base => {}
                other => {
                    return Err(format!(
                        "a duplicate of {} from producer {id} returned {other:?}",
                        batch.base
                    ));
                }
            }
        }

        if last.base < log.log_start() {
            continue;
        }

        let mut gap = last.whole();
        if let Some(by) = &mut gap.producer {
            by.sequence = sequence::add(by.sequence, last.span + 1);
        }

        match log.append_as_leader(
            &encode(&gap, Codec::None),
            model.epoch,
            AppendOrigin::Client,
        ) {
            Err(AppendError::OutOfOrderSequence { .. }) => {}
            other => {
                return Err(format!(
                    "a gap in the sequence of producer {id} returned {other:?}"
                ));
            }
        }
    }
    Ok(())
}

/// Checks that a lookup by time finds the first record that is not earlier.
pub fn times(log: &Log, model: &Model, at: Timestamp) -> Result<(), String> {
    let end = log.log_end();
    let records = || {
        model
            .history
            .iter()
            .flat_map(|batch| {
                let offsets = batch
                    .deltas
                    .iter()
                    .map(|delta| batch.base.plus(i64::from(*delta)));
                offsets.zip(batch.timestamps.iter().copied())
            })
            .filter(|(offset, _)| *offset >= log.log_start())
    };

    let expected = records().find(|(_, timestamp)| *timestamp >= at);
    let found = log
        .offset_for_time(at, end)
        .map_err(|error| error.to_string())?;
    let found = found.map(|found| (found.offset, found.timestamp));
    if found != expected {
        return Err(format!(
            "a lookup of time {at} found {found:?}, expected {expected:?}"
        ));
    }

    let greatest = records().map(|(_, timestamp)| timestamp).max();
    let expected = records().find(|(_, timestamp)| Some(*timestamp) == greatest);
    let found = log.max_timestamp(end).map_err(|error| error.to_string())?;
    let found = found.map(|found| (found.offset, found.timestamp));
    if found != expected {
        return Err(format!(
            "the latest record is {found:?}, expected {expected:?}"
        ));
    }
    Ok(())
}
