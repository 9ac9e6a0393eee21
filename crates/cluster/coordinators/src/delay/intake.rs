//! Hides the delayed records of a produced batch.
//!
//! The batch keeps its producer, its sequence numbers and all its records. So the log checks
//! duplicates and transactions as for any other batch.

use records::id::ORIGINAL_ID_HEADER;
use records::stamps::{AUTHOR_HEADER, write_record};
use records::{Batch, Record, Timestamp, check_records};

use super::limits::{DELAY_MS_MAX, RECORD_BYTES_MAX};
use super::stored::{
    BatchVisibility, DELIVER_AFTER, DELIVER_AT, HIDDEN_HEADER, RecordContent, assemble_batch,
    has_hidden_records, records_with_bytes, waiting_label,
};

/// Why a batch is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DelayError {
    /// A header has no valid number.
    #[error("the header {0} must hold milliseconds as decimal digits, such as \"1500\"")]
    NotANumber(&'static str),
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
    #[error(
        "the header {HIDDEN_HEADER} and bit 14 of a batch's attributes are reserved for the broker"
    )]
    Reserved,
    /// The converted batch cannot be built.
    #[error("the batch cannot be stored with its delays: {0}")]
    Unwritable(String),
}

/// Rewrites a produced batch so that the records with a delay header are hidden from consumers
/// until they are due. Returns the batch to store in place of `bytes`, or an error with the index
/// of the offending record.
///
/// `None` if no record has to change. Also `None` if `bytes` is not one valid batch that
/// decompresses to at most `section_bytes_max`: the log rejects that with its own errors.
///
/// A delayed record keeps its author (the user that produced it): `batch_author`, or else its
/// header [`AUTHOR_HEADER`]. No record keeps that header.
pub fn hide_delayed_records(
    bytes: &[u8],
    now: Timestamp,
    section_bytes_max: usize,
    batch_author: Option<&[u8]>,
) -> Result<Option<Vec<u8>>, (i32, DelayError)> {
    let is_single_valid_batch =
        |batch: &Batch<'_>| batch.bytes.len() == bytes.len() && batch.check_crc().is_ok();
    let Some(batch) = Batch::parse(bytes).ok().filter(is_single_valid_batch) else {
        return Ok(None);
    };
    // Only the broker may write a batch with hidden records.
    if has_hidden_records(&batch.header) {
        return Err((0, DelayError::Reserved));
    }

    let Ok(section) = batch.uncompressed_records(section_bytes_max) else {
        return Ok(None);
    };
    if check_records(&section, &batch.header).is_err() {
        return Ok(None);
    }

    // Invariant: `rewritten` has the converted form of `section[..copied_up_to]`. It stays empty
    // until a record changes.
    let mut rewritten = Vec::new();
    let mut copied_up_to = 0;
    let mut position = 0;
    let mut has_delayed = false;
    for (record, bytes) in records_with_bytes(&batch, &section).flatten() {
        let start = position;
        position += bytes.len();

        let index = record.offset_delta;
        let due = parse_due_time(&record, now).map_err(|error| (index, error))?;
        let is_author = |name: &[u8]| name == AUTHOR_HEADER.as_bytes();
        let author_header = record.headers.filter(|(name, _)| is_author(name)).last();
        if due.is_none() && author_header.is_none() {
            continue;
        }

        if rewritten.is_empty() {
            rewritten.reserve(section.len());
        }
        rewritten.extend_from_slice(section.get(copied_up_to..start).unwrap_or_default());
        copied_up_to = position;

        let Some(due) = due else {
            write_record(
                &mut rewritten,
                &record,
                record.headers.filter(|(name, _)| !is_author(name)),
            );
            continue;
        };
        if bytes.len() > RECORD_BYTES_MAX {
            return Err((index, DelayError::TooLarge));
        }

        let author = batch_author.or(author_header.and_then(|(_, value)| value));
        // Drop the old message id. Otherwise a deduplicating consumer would skip a reminder that it
        // has scheduled again.
        let removed_headers: &[&str] = if has_id_from_earlier_delivery(&record, now) {
            &[DELIVER_AT, DELIVER_AFTER, AUTHOR_HEADER, ORIGINAL_ID_HEADER]
        } else {
            &[DELIVER_AT, DELIVER_AFTER, AUTHOR_HEADER]
        };
        RecordContent::without_headers(&record, removed_headers).write_with_header(
            &mut rewritten,
            record.timestamp_delta,
            index,
            HIDDEN_HEADER,
            &waiting_label(due, author),
        );
        has_delayed = true;
    }

    if rewritten.is_empty() {
        return Ok(None);
    }

    rewritten.extend_from_slice(section.get(copied_up_to..).unwrap_or_default());
    let visibility = if has_delayed {
        BatchVisibility::HasHidden
    } else {
        BatchVisibility::AllVisible
    };
    let rewritten_batch = assemble_batch(batch.header, &rewritten, visibility);
    rewritten_batch
        .map(Some)
        .map_err(|error| (0, DelayError::Unwritable(error.to_string())))
}

/// Whether the broker added the record's message id header when it delivered the record after an
/// earlier delay. The broker puts that header directly before a [`DELIVER_AT`] header, whose time
/// has passed.
fn has_id_from_earlier_delivery(record: &Record<'_>, now: Timestamp) -> bool {
    let mut is_from_delivery = false;
    let mut follows_id = false;
    for (name, value) in record.headers {
        if follows_id {
            let due = value.and_then(|value| std::str::from_utf8(value).ok()?.parse::<i64>().ok());
            is_from_delivery = name == DELIVER_AT.as_bytes() && due.is_some_and(|ms| ms <= now.0);
        }
        follows_id = name == ORIGINAL_ID_HEADER.as_bytes();
    }
    // If the last header is an id, no delivery time follows it, so the client has set it.
    is_from_delivery && !follows_id
}

/// Reads a record's delay header, and returns the delivery time if that is after `now`.
///
/// A time in the past does not count. So a consumer can send a delivered record again with one more
/// header.
fn parse_due_time(record: &Record<'_>, now: Timestamp) -> Result<Option<Timestamp>, DelayError> {
    let mut due_at = None;
    for (name, value) in record.headers {
        let (header, base_time) = match std::str::from_utf8(name) {
            Ok(DELIVER_AT) => (DELIVER_AT, Timestamp(0)),
            Ok(DELIVER_AFTER) => (DELIVER_AFTER, now),
            // Only the broker may write this header.
            Ok(HIDDEN_HEADER) => return Err(DelayError::Reserved),
            _ => continue,
        };

        let millis = value.and_then(|value| std::str::from_utf8(value).ok()?.parse::<i64>().ok());
        let due = base_time.plus_ms(
            millis
                .filter(|ms| *ms >= 0)
                .ok_or(DelayError::NotANumber(header))?,
        );
        if due.ms_since(now) > DELAY_MS_MAX {
            return Err(DelayError::TooFar(header));
        }
        if due > now && due_at.replace(due).is_some() {
            return Err(DelayError::Ambiguous);
        }
    }
    Ok(due_at)
}
