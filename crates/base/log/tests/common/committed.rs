//! Writes transactions as a leader does, and reads a log like a consumer that wants only committed
//! records.

use std::collections::BTreeSet;

use log::{AppendError, AppendInfo, AppendOrigin, Log};
use records::{BatchHeader, ControlKind, LeaderEpoch, Offset};

use super::reading::read;

/// Appends a client's batch. If it begins a transaction, the coordinator agrees.
pub fn produce(log: &Log, bytes: &[u8], epoch: LeaderEpoch) -> Result<AppendInfo, AppendError> {
    let header = BatchHeader::parse(bytes)?;
    let id = header
        .producer_id
        .filter(|_| header.attributes.is_transactional());
    let verification = match id {
        Some(id) => log.start_verification(id, header.producer_epoch)?,
        None => None,
    };
    log.append_as_leader(
        bytes,
        epoch,
        verification.map_or(AppendOrigin::Client, AppendOrigin::Transaction),
    )
}

/// A batch of a fetch response.
struct Fetched {
    header: BatchHeader,
    is_abort: bool,
    offsets: Vec<Offset>,
}

/// The offsets of all committed records from `from` up to the last stable offset `to`. Filters each
/// response as Kafka's consumer does: a producer's batches are skipped from the first offset of an
/// aborted transaction up to its marker.
pub fn committed(
    log: &Log,
    from: Offset,
    to: Offset,
    bytes_max: usize,
) -> Result<Vec<Offset>, String> {
    let mut at = from;
    let mut found = Vec::new();
    while at < to {
        if log
            .read(at, to, bytes_max)
            .is_ok_and(|slice| slice.is_empty())
        {
            // A follower's log can have a gap right before the last stable offset.
            break;
        }

        let mut response = Vec::new();
        let next = read(log, at, to, bytes_max, |batch, section| {
            let header = batch.header;
            let offset = |delta: i32| header.base_offset.plus(i64::from(delta));
            let mut batch_has_abort = false;
            let mut offsets = Vec::new();
            for record in batch.records(section) {
                let record = record.map_err(|error| error.to_string())?;
                batch_has_abort |= header.attributes.is_control()
                    && ControlKind::parse_key(record.key) == Ok(ControlKind::Abort);
                offsets.push(offset(record.offset_delta));
            }

            response.push(Fetched {
                header,
                is_abort: batch_has_abort,
                offsets,
            });
            Ok(())
        })?;

        let mut aborted = log
            .aborted_transactions(at, next)
            .map_err(|error| error.to_string())?;
        aborted.sort_by_key(|aborted| aborted.first_offset);
        let mut coming = aborted.into_iter().peekable();
        let mut skipped = BTreeSet::new();
        for Fetched {
            header,
            is_abort,
            offsets,
        } in response
        {
            while let Some(begun) = coming.next_if(|next| next.first_offset <= header.last_offset())
            {
                skipped.insert(begun.producer_id);
            }

            let producer = header.producer_id.unwrap_or_default();
            if is_abort {
                skipped.remove(&producer);
            }

            let is_skipped = header.attributes.is_transactional() && skipped.contains(&producer);
            if !header.attributes.is_control() && !is_skipped {
                found.extend(offsets.into_iter().filter(|offset| *offset >= from));
            }
        }
        at = next;
    }
    Ok(found)
}
