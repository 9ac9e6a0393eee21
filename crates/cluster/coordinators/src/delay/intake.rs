//! Hides the delayed records of a produced batch.
//!
//! The batch keeps its producer, its sequence numbers and all its records. So the log checks duplicates and
//! transactions as for any other batch.

use records::id::FIRST_ID;
use records::stamps::{AUTHOR, write_record};
use records::{Batch, Record, Timestamp, check_records};

use super::limits::{DELAY_MS_MAX, RECORD_BYTES_MAX};
use super::stored::{
    Content, DELIVER_AFTER, DELIVER_AT, HIDDEN, assemble, has_hidden, waiting_label, with_bytes,
};

/// Why a batch is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HoldRefusal {
    /// A header has no valid number.
    #[error("the header {0} must hold milliseconds as decimal digits, such as \"1500\"")]
    NoNumber(&'static str),
    /// The delay is too long.
    #[error("the header {0} asks for a delay of more than 366 days; its unit is milliseconds")]
    TooFar(&'static str),
    /// The record has several delay headers.
    #[error(
        "a record can have only one header {DELIVER_AT} or {DELIVER_AFTER} that is still ahead"
    )]
    Ambiguous,
    /// The record is too large.
    #[error("a delayed record can have at most {RECORD_BYTES_MAX} bytes before compression")]
    TooLarge,
    /// The batch looks like one that the broker wrote.
    #[error("the header {HIDDEN} and bit 14 of a batch's attributes are reserved for the broker")]
    Reserved,
    /// The converted batch cannot be built.
    #[error("the batch cannot be stored with its delays: {0}")]
    Unwritable(String),
}

/// Returns the batch to store in place of `bytes`, or a refusal with the index of the record to blame.
///
/// `None` if no record has to wait. Also `None` if `bytes` is not one valid batch that unpacks to at most
/// `section_bytes_max`: the log refuses that with its own errors.
///
/// A waiting record keeps its author: `batch_author`, or else its header [`AUTHOR`]. No record keeps
/// that header.
pub fn hold(
    bytes: &[u8],
    now: Timestamp,
    section_bytes_max: usize,
    batch_author: Option<&[u8]>,
) -> Result<Option<Vec<u8>>, (i32, HoldRefusal)> {
    let is_whole =
        |batch: &Batch<'_>| batch.bytes.len() == bytes.len() && batch.check_crc().is_ok();
    let Some(batch) = Batch::parse(bytes).ok().filter(is_whole) else { return Ok(None) };
    if has_hidden(&batch.header) {
        return Err((0, HoldRefusal::Reserved));
    }

    let Ok(section) = batch.uncompressed_records(section_bytes_max) else { return Ok(None) };
    if check_records(&section, &batch.header).is_err() {
        return Ok(None);
    }

    // Invariant: `stored` has the converted form of `section[..copied]`. It stays empty until a
    // record changes.
    let mut stored = Vec::new();
    let mut copied = 0;
    let mut position = 0;
    let mut has_waiting = false;
    for (record, bytes) in with_bytes(&batch, &section).flatten() {
        let start = position;
        position += bytes.len();

        let index = record.offset_delta;
        let due = delay(&record, now).map_err(|refusal| (index, refusal))?;
        let is_author = |name: &[u8]| name == AUTHOR.as_bytes();
        let author_header = record.headers.filter(|(name, _)| is_author(name)).last();
        if due.is_none() && author_header.is_none() {
            continue;
        }

        if stored.is_empty() {
            stored.reserve(section.len());
        }
        stored.extend_from_slice(section.get(copied..start).unwrap_or_default());
        copied = position;

        let Some(due) = due else {
            write_record(&mut stored, &record, record.headers.filter(|(name, _)| !is_author(name)));
            continue;
        };
        if bytes.len() > RECORD_BYTES_MAX {
            return Err((index, HoldRefusal::TooLarge));
        }

        let author = batch_author.or(author_header.and_then(|(_, value)| value));
        // Otherwise an inbox would skip a reminder that its consumer has scheduled again.
        let removed: &[&str] = if has_id_of_delivery(&record, now) {
            &[DELIVER_AT, DELIVER_AFTER, AUTHOR, FIRST_ID]
        } else {
            &[DELIVER_AT, DELIVER_AFTER, AUTHOR]
        };
        Content::without(&record, removed).write(
            &mut stored,
            record.timestamp_delta,
            index,
            HIDDEN,
            &waiting_label(due, author),
        );
        has_waiting = true;
    }

    if stored.is_empty() {
        return Ok(None);
    }

    stored.extend_from_slice(section.get(copied..).unwrap_or_default());
    let built = assemble(batch.header, &stored, has_waiting);
    built.map(Some).map_err(|error| (0, HoldRefusal::Unwritable(error.to_string())))
}

/// Whether a record's id came with an earlier delivery, which puts it right before the due time.
fn has_id_of_delivery(record: &Record<'_>, now: Timestamp) -> bool {
    let mut is_from_delivery = false;
    let mut follows_id = false;
    for (name, value) in record.headers {
        if follows_id {
            let due = value.and_then(|value| std::str::from_utf8(value).ok()?.parse::<i64>().ok());
            is_from_delivery = name == DELIVER_AT.as_bytes() && due.is_some_and(|ms| ms <= now.0);
        }
        follows_id = name == FIRST_ID.as_bytes();
    }
    is_from_delivery && !follows_id
}

/// Reads a record's delay header, and returns the delivery time if that is after `now`.
///
/// A time in the past does not count. So a consumer can send a delivered record again with one more header.
fn delay(record: &Record<'_>, now: Timestamp) -> Result<Option<Timestamp>, HoldRefusal> {
    let mut due_at = None;
    for (name, value) in record.headers {
        let (header, since) = match std::str::from_utf8(name) {
            Ok(DELIVER_AT) => (DELIVER_AT, Timestamp(0)),
            Ok(DELIVER_AFTER) => (DELIVER_AFTER, now),
            Ok(HIDDEN) => return Err(HoldRefusal::Reserved),
            _ => continue,
        };

        let number = value.and_then(|value| std::str::from_utf8(value).ok()?.parse::<i64>().ok());
        let due = since.plus_ms(number.filter(|ms| *ms >= 0).ok_or(HoldRefusal::NoNumber(header))?);
        if due.ms_since(now) > DELAY_MS_MAX {
            return Err(HoldRefusal::TooFar(header));
        }
        if due > now && due_at.replace(due).is_some() {
            return Err(HoldRefusal::Ambiguous);
        }
    }
    Ok(due_at)
}
