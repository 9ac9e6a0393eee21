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

use records::stamps::{ProducerIdentity, remove_forged_stamps};
use records::{
    Batch, BatchHeader, Codec, EndTxnMarker, HEADER_LEN, LeaderEpoch, Offset, PREFIX_LEN, Record,
    RecordError, RecordsSummary, Timestamp, TimestampType, batches, check_records, patched_header,
    recompress_section,
};
use smallvec::SmallVec;

use crate::config::{Compression, LogConfig};
use crate::error::{AppendError, RejectedRecord, codec_error};
use crate::producers::verification::VerificationGuard;
use crate::section::UncompressedRecords;

/// Who appends a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A client's produce request. Everything is checked.
    Client,
    /// A client's produce request that begins a transaction in this log. The transaction's
    /// coordinator was asked, and knows that the partition belongs to it.
    Transaction(VerificationGuard),
    /// A coordinator of this broker. It may write control records, and its sequence numbers are not
    /// checked.
    Coordinator,
    /// A group coordinator of this broker, with the first offsets that a transaction commits in
    /// this log. The transaction's coordinator was asked.
    TransactionOffsets(VerificationGuard),
    /// The broker itself.
    Internal,
    /// The broker, with copies of delayed records. They were accepted before, so no size limit
    /// applies.
    Delay,
}

impl AppendOrigin {
    /// Whether the batch comes from a client, so that everything about it has to be checked.
    pub(crate) fn is_client(self) -> bool {
        matches!(self, AppendOrigin::Client | AppendOrigin::Transaction(_))
    }

    /// The guard that shows that the transaction coordinator was asked, if the batch begins a
    /// transaction in this log.
    pub(crate) fn verification(self) -> Option<VerificationGuard> {
        match self {
            AppendOrigin::Transaction(verification)
            | AppendOrigin::TransactionOffsets(verification) => Some(verification),
            AppendOrigin::Client
            | AppendOrigin::Coordinator
            | AppendOrigin::Internal
            | AppendOrigin::Delay => None,
        }
    }
}

/// What the log has to know about a client's batch, beyond its [`AppendOrigin`].
#[derive(Clone, Copy, Debug, Default)]
pub struct AppendOptions<'a> {
    /// The client whose stamps have to be checked. `None` keeps all stamps.
    pub claimant: Option<ProducerIdentity<'a>>,
    /// The bytes that the broker has added to the batch. They do not count against its size limit.
    pub added_bytes: usize,
    /// The append fails with [`AppendError::OutOfOrder`] unless the log ends here.
    pub expected_end: Option<Offset>,
}

/// Most records that an error lists. This keeps the reply small, and a client with more invalid
/// records learns nothing from the rest.
const REJECTED_RECORDS_MAX: usize = 100;

/// A batch that is ready to be written, except for its base offset and leader epoch.
#[derive(Debug)]
pub(crate) struct PreparedBatch<'a> {
    /// The header as it will be written.
    pub header: BatchHeader,
    /// The encoded header, of which the first `header_len` bytes are written. `rest` has the
    /// batch's remaining bytes.
    header_bytes: [u8; HEADER_LEN],
    header_len: usize,
    rest: Cow<'a, [u8]>,
}

/// The batches of one append.
pub(crate) type PreparedBatches<'a> = SmallVec<PreparedBatch<'a>, 1>;

impl<'a> PreparedBatch<'a> {
    /// A batch that is written as it was received. Only its first bytes, which have the base offset
    /// and leader epoch, are replaced.
    fn verbatim(batch: &Batch<'a>) -> PreparedBatch<'a> {
        PreparedBatch {
            header: batch.header,
            header_bytes: batch.header.to_bytes(),
            header_len: PREFIX_LEN,
            rest: Cow::Borrowed(batch.bytes.get(PREFIX_LEN..).unwrap_or_default()),
        }
    }

    /// Sets the base offset and the leader epoch.
    pub fn assign_offset(&mut self, base_offset: Offset, epoch: LeaderEpoch) {
        self.header.base_offset = base_offset;
        self.header.leader_epoch = epoch;
        self.header_bytes = self.header.to_bytes();
    }

    /// Size of the batch on disk, in bytes.
    pub fn len(&self) -> usize {
        self.header_len + self.rest.len()
    }

    /// The parts to write, in order.
    pub fn buffers(&self) -> [IoSlice<'_>; 2] {
        [
            IoSlice::new(self.header_bytes.get(..self.header_len).unwrap_or_default()),
            IoSlice::new(&self.rest),
        ]
    }
}

/// Validates the batches of an append and converts them to the form in which they are stored. Only
/// the broker itself may append several at once, and only if the later ones have no producer id.
pub(crate) fn prepare_batches<'a>(
    bytes: &'a [u8],
    origin: AppendOrigin,
    options: AppendOptions<'_>,
    config: &LogConfig,
    now: ClockBounds,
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
        prepared.push(prepare_batch(&batch, origin, options, config, now)?);
    }

    if prepared.is_empty() {
        return Err(AppendError::invalid("there is no record batch to append"));
    }
    Ok(prepared)
}

/// Validates one batch, recompresses it if the topic uses another codec, and sets its timestamp
/// type and maximum timestamp. Only the records of a client's batch are checked. Those may also
/// lose stamps (headers that the broker vouches for) that are false, and get a header that keeps
/// their ids unique in a log whose offsets were used before.
fn prepare_batch<'a>(
    batch: &Batch<'a>,
    origin: AppendOrigin,
    options: AppendOptions<'_>,
    config: &LogConfig,
    now: ClockBounds,
) -> Result<PreparedBatch<'a>, AppendError> {
    let options = AppendOptions {
        added_bytes: options.added_bytes + copied_record_allowance(batch.bytes, config),
        ..options
    };
    check_size(
        batch.bytes.len().saturating_sub(options.added_bytes),
        origin,
        config,
    )?;
    batch.check_crc()?;
    let header = &batch.header;
    check_header(header, origin)?;
    let uses_create_time = config.timestamp_type == TimestampType::CreateTime;
    let target_codec = match config.compression {
        Compression::Codec(codec, level)
            if codec != header.codec() && !header.attributes.is_control() =>
        {
            Some((codec, level))
        }
        Compression::Codec(..) | Compression::Producer => None,
    };

    let mut section = None;
    let mut without_false_stamps = None;
    let mut with_reuse_headers = None;
    let max_timestamp = if origin.is_client() {
        if uses_create_time && header.attributes.timestamp_type() == TimestampType::LogAppendTime {
            return Err(AppendError::InvalidTimestamp {
                message: "a producer must not use the timestamp type LogAppendTime".to_owned(),
                records: Vec::new(),
            });
        }

        let section = section.insert(decompress_records(batch, config)?);
        let summary =
            check_records(section, header).map_err(|error| invalid_record_error(&error))?;
        if config.cleanup.compact && summary.keyless_count > 0 && !header.attributes.is_control() {
            return Err(missing_keys_error(batch, section));
        }

        check_decompressed_sizes(batch, section, config)?;
        if summary.has_stamps
            && let Some(claimant) = options.claimant
        {
            without_false_stamps = remove_forged_stamps(batch.records(section), claimant);
        }
        if uses_create_time {
            check_timestamps(batch, section, &summary, config, now)?;
            let section = without_false_stamps.as_deref().unwrap_or(section);
            with_reuse_headers = reuse::add_reuse_headers(
                batch,
                section,
                &summary,
                config,
                now.earliest..=now.latest,
            )?;
        }
        summary.max_timestamp
    } else {
        header.max_timestamp
    };

    let mut prepared = match (without_false_stamps, target_codec) {
        (None, None) => PreparedBatch::verbatim(batch),
        (Some(without_false_stamps), _) => {
            let (codec, level) = target_codec.unwrap_or((header.codec(), None));
            recompress(batch, codec, level, &without_false_stamps)?
        }
        (None, Some((codec, level))) => {
            let section = match section {
                Some(section) => section,
                None => decompress_records(batch, config)?,
            };
            recompress(batch, codec, level, &section)?
        }
    };
    // Another codec can make the batch larger.
    if target_codec.is_some() {
        check_size(
            prepared.len().saturating_sub(options.added_bytes),
            origin,
            config,
        )?;
    }
    // After the checks of size, because the headers that the broker adds do not count against the
    // topic's limit.
    if let Some(with_reuse_headers) = with_reuse_headers {
        let (codec, level) = target_codec.unwrap_or((header.codec(), None));
        prepared = recompress(batch, codec, level, &with_reuse_headers)?;
    }

    let attributes = prepared
        .header
        .attributes
        .with_timestamp_type(config.timestamp_type);
    let max_timestamp = if uses_create_time {
        max_timestamp
    } else {
        now.latest
    };
    if attributes != prepared.header.attributes || max_timestamp != prepared.header.max_timestamp {
        rewrite_header(&mut prepared, batch, attributes, max_timestamp);
    }
    Ok(prepared)
}

/// Sets the attributes and the maximum timestamp of a prepared batch. The checksum covers them, so
/// the whole header is replaced, and not only its first bytes.
fn rewrite_header(
    prepared: &mut PreparedBatch<'_>,
    original: &Batch<'_>,
    attributes: records::Attributes,
    max_timestamp: Timestamp,
) {
    let header_bytes = if prepared.header_len == HEADER_LEN {
        // The batch was recompressed, so the header and the section are the new ones.
        let mut batch_bytes = Vec::with_capacity(prepared.len());
        batch_bytes.extend_from_slice(&prepared.header.to_bytes());
        batch_bytes.extend_from_slice(&prepared.rest);
        let batch = Batch {
            header: prepared.header,
            bytes: &batch_bytes,
        };
        patched_header(
            &batch,
            Offset::ZERO,
            LeaderEpoch::NONE,
            attributes,
            max_timestamp,
        )
    } else {
        prepared.rest = match std::mem::take(&mut prepared.rest) {
            Cow::Borrowed(rest) => {
                Cow::Borrowed(rest.get(HEADER_LEN - PREFIX_LEN..).unwrap_or_default())
            }
            owned @ Cow::Owned(_) => owned,
        };
        prepared.header_len = HEADER_LEN;
        patched_header(
            original,
            Offset::ZERO,
            LeaderEpoch::NONE,
            attributes,
            max_timestamp,
        )
    };
    prepared.header_bytes = header_bytes;
    if let Ok(header) = BatchHeader::parse(&header_bytes) {
        prepared.header = header;
    }
}

/// Returns the batch's uncompressed records. Fails if they exceed the topic's limit on the
/// decompressed size.
fn decompress_records<'a>(
    batch: &Batch<'a>,
    config: &LogConfig,
) -> Result<UncompressedRecords<'a>, AppendError> {
    let bytes_max = config.decompressed_bytes_max;
    UncompressedRecords::from_batch(batch, bytes_max)
        .map_err(|error| codec_error(&error, bytes_max))
}

/// Builds the batch to write from the header of `batch` and the uncompressed records in `section`,
/// compressed with `codec`.
fn recompress<'a>(
    batch: &Batch<'_>,
    codec: Codec,
    level: Option<i32>,
    section: &[u8],
) -> Result<PreparedBatch<'a>, AppendError> {
    let mut bytes = recompress_section(batch, codec, level, section)
        .map_err(|error| AppendError::invalid(error.to_string()))?;
    let header = BatchHeader::parse(&bytes)?;
    let rest = bytes.split_off(HEADER_LEN.min(bytes.len()));
    Ok(PreparedBatch {
        header,
        header_bytes: header.to_bytes(),
        header_len: HEADER_LEN,
        rest: Cow::Owned(rest),
    })
}

/// The bytes by which a batch may exceed `max.message.bytes`, because the broker has added headers
/// to a copy of its record: the id of the original, or the history of an AMQP dead letter. Looks
/// only at the first record of an uncompressed batch.
///
/// A dead letter that is sent back to its topic arrives like any client's record. A client that
/// writes these headers itself gains no more than these bytes.
#[must_use]
pub fn copied_record_allowance(batch: &[u8], config: &LogConfig) -> usize {
    const ALLOWANCE_BY_HEADER: [(&str, usize); 2] = [
        (records::id::ORIGINAL_ID_HEADER, 80),
        ("x-last-death-queue", 4 << 10),
    ];
    if batch.len() <= config.max_message_bytes as usize {
        return 0;
    }

    let batch = Batch::parse(batch)
        .ok()
        .filter(|batch| batch.header.codec() == Codec::None);
    let Some(Ok(record)) = batch.and_then(|batch| batch.records(batch.record_section()).next())
    else {
        return 0;
    };
    let has_header = |name: &str| {
        record
            .headers
            .clone()
            .any(|(key, _)| key == name.as_bytes())
    };
    ALLOWANCE_BY_HEADER
        .iter()
        .filter(|(name, _)| has_header(name))
        .map(|(_, bytes)| bytes)
        .sum()
}

fn check_size(size: usize, origin: AppendOrigin, config: &LogConfig) -> Result<(), AppendError> {
    let max = config.max_message_bytes;
    if size > usize::try_from(max).unwrap_or(usize::MAX) && origin != AppendOrigin::Delay {
        return Err(AppendError::BatchTooLarge { size, max });
    }
    Ok(())
}

/// Checks the record count and the producer fields of a header. For a client, also rejects control
/// batches, a transactional batch without a producer id, and a base offset other than 0.
fn check_header(header: &BatchHeader, origin: AppendOrigin) -> Result<(), AppendError> {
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
            return Err(AppendError::invalid(
                "the batch has a producer id, but no producer epoch",
            ));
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
        return Err(AppendError::invalid(
            "clients must not write control records",
        ));
    }
    if header.attributes.is_transactional() && header.producer_id.is_none() {
        return Err(AppendError::invalid(
            "a transactional batch needs a producer id",
        ));
    }

    if header.base_offset != Offset::ZERO {
        return Err(AppendError::invalid(format!(
            "the base offset of a produced batch must be 0, not {}",
            header.base_offset
        )));
    }
    Ok(())
}

/// Converts the error of a malformed batch into an append error, which names the faulty record if
/// one is to blame.
fn invalid_record_error(error: &RecordError) -> AppendError {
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
    let records = index
        .map(|index| RejectedRecord {
            index,
            message: message.clone(),
        })
        .into_iter()
        .collect();
    AppendError::InvalidRecord { message, records }
}

/// The error for a batch that a compacted topic rejects. It lists the first records that have no
/// key. `section` has the uncompressed records.
fn missing_keys_error(batch: &Batch<'_>, section: &[u8]) -> AppendError {
    let records = batch
        .records(section)
        .flatten()
        .filter(|record| record.key.is_none())
        .take(REJECTED_RECORDS_MAX)
        .map(|record| RejectedRecord {
            index: record.offset_delta,
            message: "a compacted topic cannot accept a record without a key".to_owned(),
        })
        .collect();
    AppendError::InvalidRecord {
        message: "one or more records have been rejected: a compacted topic needs keys".to_owned(),
        records,
    }
}

/// Rejects a compressed batch with a record that is larger than `max.decompressed.message.bytes`.
/// `section` has the uncompressed records.
fn check_decompressed_sizes(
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
    match records
        .find(|record| len(record.key) + len(record.value) + record.headers.raw().len() > max)
    {
        Some(record) => Err(AppendError::invalid(format!(
            "record {} has more than the {max} bytes of max.decompressed.message.bytes",
            record.offset_delta
        ))),
        None => Ok(()),
    }
}

/// The range in which the current time lies. The two ends differ while the clocks of a cluster
/// disagree.
#[derive(Clone, Copy)]
pub(crate) struct ClockBounds {
    pub earliest: Timestamp,
    pub latest: Timestamp,
}

/// Rejects a batch with timestamps too far in the past or the future, and lists the records that
/// have them. `now` is a range, because the clocks of a cluster may disagree. Records without a
/// timestamp pass.
fn check_timestamps(
    batch: &Batch<'_>,
    section: &[u8],
    summary: &RecordsSummary,
    config: &LogConfig,
    now: ClockBounds,
) -> Result<(), AppendError> {
    let clamp = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    let earliest = now
        .earliest
        .plus_ms(clamp(config.timestamp_before_max_ms).saturating_neg());
    let latest = now.latest.plus_ms(clamp(config.timestamp_after_max_ms));
    if summary.min_timestamp >= earliest && summary.max_timestamp <= latest {
        return Ok(());
    }

    // A second pass finds out which records are wrong. It is worth the cost only now.
    let rejected_records: Vec<RejectedRecord> = batch
        .records(section)
        .flatten()
        .filter_map(|record| {
            let timestamp = record.timestamp(&batch.header);
            let is_out_of_range = timestamp.is_some() && (timestamp < earliest || timestamp > latest);
            is_out_of_range.then(|| RejectedRecord {
                index: record.offset_delta,
                message: format!(
                    "timestamp {timestamp} is out of range, it must be within [{earliest}, {latest}]"
                ),
            })
        })
        .take(REJECTED_RECORDS_MAX)
        .collect();
    if rejected_records.is_empty() {
        return Ok(());
    }

    Err(AppendError::InvalidTimestamp {
        message: "one or more records have been rejected due to invalid timestamp".to_owned(),
        records: rejected_records,
    })
}

/// The end marker in a control batch. `None` if compaction has emptied the batch.
pub(crate) fn parse_end_txn_marker(batch: &Batch<'_>) -> Option<EndTxnMarker> {
    let section = batch.record_section();
    let record: Record<'_> = batch.records(section).next()?.ok()?;
    EndTxnMarker::parse(&record).ok()
}

#[cfg(test)]
mod tests;
