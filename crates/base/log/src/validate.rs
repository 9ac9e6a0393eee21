//! The checks that a leader makes before it appends, and the form in which a batch is written.
//!
//! These checks run outside the append lock, on the bytes as they were received. Nothing is copied
//! unless the topic uses another codec, or a record has a false stamp or needs a mark ([`reuse`]):
//! only the header changes, and the record section stays where it is. The records are read once,
//! because only they show whether the header is right. For this, a compressed batch is
//! decompressed, up to a size limit.
//!
//! Deliberately not here: sequence numbers, because checking them needs the state of the log.

mod reuse;

use std::borrow::Cow;
use std::io::IoSlice;

use records::stamps::{Claimant, remove_false_claims};
use records::{
    Batch, BatchHeader, Codec, EndTxnMarker, HEADER_LEN, LeaderEpoch, Offset, PREFIX_LEN, Record,
    RecordError, RecordsSummary, Timestamp, TimestampType, batches, check_records, patched_header,
    recompress_section,
};
use smallvec::SmallVec;

use crate::config::{Compression, LogConfig};
use crate::error::{AppendError, RecordFault, codec_error};
use crate::producers::verification::Verification;
use crate::section::Section;

/// Who appends a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client's produce request. Everything is checked.
    Client,
    /// A client's produce request that begins a transaction in this log. The transaction's
    /// coordinator was asked, and knows that the partition belongs to it.
    Transaction(Verification),
    /// A coordinator of this broker. It may write control records, and its sequence numbers are not
    /// checked.
    Coordinator,
    /// A group coordinator of this broker, with the first offsets that a transaction commits in this
    /// log. The transaction's coordinator was asked.
    TransactionOffsets(Verification),
    /// The broker itself.
    Internal,
    /// The broker, with copies of delayed records. They were accepted before, so no size limit applies.
    Delay,
}

impl Origin {
    /// Whether the batch comes from a client, so that everything about it has to be checked.
    pub(crate) fn is_client(self) -> bool {
        matches!(self, Origin::Client | Origin::Transaction(_))
    }

    pub(crate) fn verification(self) -> Option<Verification> {
        match self {
            Origin::Transaction(verification) | Origin::TransactionOffsets(verification) => {
                Some(verification)
            }
            Origin::Client | Origin::Coordinator | Origin::Internal | Origin::Delay => None,
        }
    }
}

/// What the log has to know about a client's batch, beyond its [`Origin`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Intake<'a> {
    /// The client whose stamps have to be checked. `None` keeps all stamps.
    pub claimant: Option<Claimant<'a>>,
    /// The bytes that the broker has added to the batch. They do not count against its size limit.
    pub added_bytes: usize,
    /// The append fails with [`AppendError::OutOfOrder`] unless the log ends here.
    pub expected_end: Option<Offset>,
}

/// Most records that an error lists. This keeps the reply small, and a client with more invalid
/// records learns nothing from the rest.
const FAULTS_MAX: usize = 100;

/// A batch that is ready to be written, except for its base offset and leader epoch.
#[derive(Debug)]
pub(crate) struct Prepared<'a> {
    /// The header as it will be written.
    pub header: BatchHeader,
    head: [u8; HEADER_LEN],
    head_len: usize,
    rest: Cow<'a, [u8]>,
}

/// The batches of one append.
pub(crate) type PreparedBatches<'a> = SmallVec<[Prepared<'a>; 1]>;

impl<'a> Prepared<'a> {
    fn verbatim(batch: &Batch<'a>) -> Prepared<'a> {
        Prepared {
            header: batch.header,
            head: batch.header.to_bytes(),
            head_len: PREFIX_LEN,
            rest: Cow::Borrowed(batch.bytes.get(PREFIX_LEN..).unwrap_or_default()),
        }
    }

    /// Sets the base offset and the leader epoch.
    pub fn place(&mut self, base: Offset, epoch: LeaderEpoch) {
        self.header.base_offset = base;
        self.header.leader_epoch = epoch;
        self.head = self.header.to_bytes();
    }

    /// Size of the batch on disk, in bytes.
    pub fn len(&self) -> usize {
        self.head_len + self.rest.len()
    }

    /// The parts to write, in order.
    pub fn parts(&self) -> [IoSlice<'_>; 2] {
        [IoSlice::new(self.head.get(..self.head_len).unwrap_or_default()), IoSlice::new(&self.rest)]
    }
}

/// Checks the batches of an append and converts them to the form in which they are stored.
pub(crate) fn prepare<'a>(
    bytes: &'a [u8],
    origin: Origin,
    intake: Intake<'_>,
    config: &LogConfig,
    now: Now,
) -> Result<PreparedBatches<'a>, AppendError> {
    let mut prepared = PreparedBatches::new();
    for batch in batches(bytes) {
        let batch = batch?;
        if !prepared.is_empty() {
            if origin.is_client() {
                return Err(AppendError::invalid(
                    "a produce request must hold exactly one record batch per partition",
                ));
            }
            if batch.header.producer_id.is_some() {
                return Err(AppendError::invalid(
                    "a batch with a producer id must be appended on its own",
                ));
            }
        }
        prepared.push(prepare_one(&batch, origin, intake, config, now)?);
    }

    if prepared.is_empty() {
        return Err(AppendError::invalid("there is no record batch to append"));
    }
    Ok(prepared)
}

/// Validates one batch, recompresses it if the topic uses another codec, and sets its timestamp type and maximum timestamp. Only the
/// records of a client's batch are checked.
fn prepare_one<'a>(
    batch: &Batch<'a>,
    origin: Origin,
    intake: Intake<'_>,
    config: &LogConfig,
    now: Now,
) -> Result<Prepared<'a>, AppendError> {
    let intake =
        Intake { added_bytes: intake.added_bytes + copy_allowance(batch.bytes, config), ..intake };
    check_size(batch.bytes.len().saturating_sub(intake.added_bytes), origin, config)?;
    batch.check_crc()?;
    let header = &batch.header;
    check_header(header, origin)?;
    let create_time = config.timestamp_type == TimestampType::CreateTime;
    let target = match config.compression {
        Compression::Codec(codec, level)
            if codec != header.codec() && !header.attributes.is_control() =>
        {
            Some((codec, level))
        }
        Compression::Codec(..) | Compression::Producer => None,
    };

    let mut section = None;
    let mut corrected = None;
    let mut marked = None;
    let max_timestamp = if origin.is_client() {
        if create_time && header.attributes.timestamp_type() == TimestampType::LogAppendTime {
            return Err(AppendError::InvalidTimestamp {
                message: "a producer must not use the timestamp type LogAppendTime".to_owned(),
                records: Vec::new(),
            });
        }

        let section = section.insert(decompressed(batch, config)?);
        let summary = check_records(section, header).map_err(|error| record_error(&error))?;
        if config.cleanup.compact && summary.without_key > 0 && !header.attributes.is_control() {
            return Err(missing_keys(batch, section));
        }

        check_decompressed(batch, section, config)?;
        if summary.has_stamps
            && let Some(claimant) = intake.claimant
        {
            corrected = remove_false_claims(batch.records(section), claimant);
        }
        if create_time {
            check_timestamps(batch, section, &summary, config, now)?;
            let section = corrected.as_deref().unwrap_or(section);
            marked =
                reuse::marked_section(batch, section, &summary, config, now.earliest..=now.latest)?;
        }
        summary.max_timestamp
    } else {
        header.max_timestamp
    };

    let mut out = match (corrected, target) {
        (None, None) => Prepared::verbatim(batch),
        (Some(corrected), _) => {
            let (codec, level) = target.unwrap_or((header.codec(), None));
            recompress(batch, codec, level, &corrected)?
        }
        (None, Some((codec, level))) => {
            let section = match section {
                Some(section) => section,
                None => decompressed(batch, config)?,
            };
            recompress(batch, codec, level, &section)?
        }
    };
    // Another codec can make the batch larger.
    if target.is_some() {
        check_size(out.len().saturating_sub(intake.added_bytes), origin, config)?;
    }
    // After the checks of size, because the broker's marks do not count against the topic's limit.
    if let Some(marked) = marked {
        let (codec, level) = target.unwrap_or((header.codec(), None));
        out = recompress(batch, codec, level, &marked)?;
    }

    let attributes = out.header.attributes.with_timestamp_type(config.timestamp_type);
    let max_timestamp = if create_time { max_timestamp } else { now.latest };
    if attributes != out.header.attributes || max_timestamp != out.header.max_timestamp {
        restamp(&mut out, batch, attributes, max_timestamp);
    }
    Ok(out)
}

/// Changes fields that the checksum covers, which requires a complete new header.
fn restamp(
    out: &mut Prepared<'_>,
    original: &Batch<'_>,
    attributes: records::Attributes,
    max_timestamp: Timestamp,
) {
    let head = if out.head_len == HEADER_LEN {
        // The batch was recompressed, so the header and the section are the new ones.
        let mut whole = Vec::with_capacity(out.len());
        whole.extend_from_slice(&out.header.to_bytes());
        whole.extend_from_slice(&out.rest);
        let batch = Batch { header: out.header, bytes: &whole };
        patched_header(&batch, Offset::ZERO, LeaderEpoch::NONE, attributes, max_timestamp)
    } else {
        out.rest = match std::mem::take(&mut out.rest) {
            Cow::Borrowed(rest) => {
                Cow::Borrowed(rest.get(HEADER_LEN - PREFIX_LEN..).unwrap_or_default())
            }
            owned @ Cow::Owned(_) => owned,
        };
        out.head_len = HEADER_LEN;
        patched_header(original, Offset::ZERO, LeaderEpoch::NONE, attributes, max_timestamp)
    };
    out.head = head;
    if let Ok(header) = BatchHeader::parse(&head) {
        out.header = header;
    }
}

fn decompressed<'a>(batch: &Batch<'a>, config: &LogConfig) -> Result<Section<'a>, AppendError> {
    let cap = config.decompressed_bytes_max;
    Section::of(batch, cap).map_err(|error| codec_error(&error, cap))
}

/// Compresses a batch's uncompressed records, `section`, with `codec`.
fn recompress<'a>(
    batch: &Batch<'_>,
    codec: Codec,
    level: Option<i32>,
    section: &[u8],
) -> Result<Prepared<'a>, AppendError> {
    let mut bytes = recompress_section(batch, codec, level, section)
        .map_err(|error| AppendError::invalid(error.to_string()))?;
    let header = BatchHeader::parse(&bytes)?;
    let rest = bytes.split_off(HEADER_LEN.min(bytes.len()));
    Ok(Prepared { header, head: header.to_bytes(), head_len: HEADER_LEN, rest: Cow::Owned(rest) })
}

/// The bytes by which a batch may exceed the limit, because the broker has added fields to a copy of its record: the id of the original, or
/// the history of an AMQP dead letter.
///
/// A redrive sends such a record like any client. A client that writes these headers itself gains no more than these bytes.
#[must_use]
pub fn copy_allowance(batch: &[u8], config: &LogConfig) -> usize {
    const BY_HEADER: [(&str, usize); 2] =
        [(records::id::FIRST_ID, 80), ("x-last-death-queue", 4 << 10)];
    if batch.len() <= config.max_message_bytes as usize {
        return 0;
    }

    let batch = Batch::parse(batch).ok().filter(|batch| batch.header.codec() == Codec::None);
    let Some(Ok(record)) = batch.and_then(|batch| batch.records(batch.record_section()).next())
    else {
        return 0;
    };
    let has_header = |name: &str| record.headers.clone().any(|(key, _)| key == name.as_bytes());
    BY_HEADER.iter().filter(|(name, _)| has_header(name)).map(|(_, bytes)| bytes).sum()
}

fn check_size(size: usize, origin: Origin, config: &LogConfig) -> Result<(), AppendError> {
    let max = config.max_message_bytes;
    if size > usize::try_from(max).unwrap_or(usize::MAX) && origin != Origin::Delay {
        return Err(AppendError::BatchTooLarge { size, max });
    }
    Ok(())
}

/// Checks the record count and the producer fields of a header. For a client, also refuses control batches, a transactional batch
/// without a producer id, and a base offset other than 0.
fn check_header(header: &BatchHeader, origin: Origin) -> Result<(), AppendError> {
    if header.record_count <= 0 {
        return Err(AppendError::invalid("the batch has no records"));
    }

    if header.last_offset_delta != header.record_count - 1 {
        return Err(AppendError::invalid(format!(
            "the batch has {} records, but its last offset delta is {}",
            header.record_count, header.last_offset_delta
        )));
    }

    if header.producer_id.is_some() {
        if header.producer_epoch.0 < 0 {
            return Err(AppendError::invalid("the batch has a producer id, but no producer epoch"));
        }
        if header.base_sequence < 0 && !header.attributes.is_control() {
            return Err(AppendError::invalid(format!(
                "the batch has a producer id, but its base sequence is {}",
                header.base_sequence
            )));
        }
    }

    if !origin.is_client() {
        return Ok(());
    }
    if header.attributes.is_control() {
        return Err(AppendError::invalid("clients must not write control records"));
    }
    if header.attributes.is_transactional() && header.producer_id.is_none() {
        return Err(AppendError::invalid("a transactional batch needs a producer id"));
    }

    if header.base_offset != Offset::ZERO {
        return Err(AppendError::invalid(format!(
            "the base offset of a produced batch must be 0, not {}",
            header.base_offset
        )));
    }
    Ok(())
}

/// Converts the error of a malformed batch into a refusal, which names the faulty record if one is to blame.
fn record_error(error: &RecordError) -> AppendError {
    let index = match error {
        RecordError::TooFew { .. }
        | RecordError::TrailingBytes { .. }
        | RecordError::BadLastOffsetDelta { .. } => None,
        RecordError::BadLength { index }
        | RecordError::BadField { index, .. }
        | RecordError::LongRecord { index }
        | RecordError::BadOffsetDelta { index, .. } => Some(*index),
    };

    let message = error.to_string();
    let records =
        index.map(|index| RecordFault { index, message: message.clone() }).into_iter().collect();
    AppendError::InvalidRecord { message, records }
}

/// The refusal of a batch for a compacted topic. It lists the first records that have no key.
fn missing_keys(batch: &Batch<'_>, section: &[u8]) -> AppendError {
    let records = batch
        .records(section)
        .flatten()
        .filter(|record| record.key.is_none())
        .take(FAULTS_MAX)
        .map(|record| RecordFault {
            index: record.offset_delta,
            message: "a compacted topic cannot accept a record without a key".to_owned(),
        })
        .collect();
    AppendError::InvalidRecord {
        message: "one or more records have been rejected: a compacted topic needs keys".to_owned(),
        records,
    }
}

/// Refuses a compressed batch with a record that is larger than `max.decompressed.message.bytes`.
fn check_decompressed(
    batch: &Batch<'_>,
    section: &[u8],
    config: &LogConfig,
) -> Result<(), AppendError> {
    let max = usize::try_from(config.max_decompressed_message_bytes).unwrap_or(usize::MAX);
    if section.len() <= max || batch.header.codec() == Codec::None {
        return Ok(());
    }

    let len = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
    let mut records = batch.records(section).flatten();
    match records.find(|it| len(it.key) + len(it.value) + it.headers.raw().len() > max) {
        Some(record) => Err(AppendError::invalid(format!(
            "record {} has more than the {max} bytes of max.decompressed.message.bytes",
            record.offset_delta
        ))),
        None => Ok(()),
    }
}

/// The range in which the current time lies. The two ends differ while the clocks of a cluster disagree.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    pub earliest: Timestamp,
    pub latest: Timestamp,
}

/// Refuses a batch with timestamps too far in the past or the future, and lists the records that have them.
fn check_timestamps(
    batch: &Batch<'_>,
    section: &[u8],
    summary: &RecordsSummary,
    config: &LogConfig,
    now: Now,
) -> Result<(), AppendError> {
    let clamp = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    let earliest = now.earliest.plus_ms(clamp(config.timestamp_before_max_ms).saturating_neg());
    let latest = now.latest.plus_ms(clamp(config.timestamp_after_max_ms));
    if summary.min_timestamp >= earliest && summary.max_timestamp <= latest {
        return Ok(());
    }

    // A second pass finds out which records are wrong. It is worth the cost only now.
    let faults: Vec<RecordFault> = batch
        .records(section)
        .flatten()
        .filter_map(|record| {
            let timestamp = record.timestamp(&batch.header);
            let bad = timestamp.is_some() && (timestamp < earliest || timestamp > latest);
            bad.then(|| RecordFault {
                index: record.offset_delta,
                message: format!(
                    "timestamp {timestamp} is out of range, it must be within [{earliest}, {latest}]"
                ),
            })
        })
        .take(FAULTS_MAX)
        .collect();
    if faults.is_empty() {
        return Ok(());
    }

    Err(AppendError::InvalidTimestamp {
        message: "one or more records have been rejected due to invalid timestamp".to_owned(),
        records: faults,
    })
}

/// The end marker in a control batch. `None` if compaction has emptied the batch.
pub(crate) fn marker_of(batch: &Batch<'_>) -> Option<EndTxnMarker> {
    let section = batch.record_section();
    let record: Record<'_> = batch.records(section).next()?.ok()?;
    EndTxnMarker::parse(&record).ok()
}

#[cfg(test)]
mod tests;
