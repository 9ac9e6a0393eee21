//! Hidden records in a log: how they are written, found, and left out for consumers.
//!
//! An unused attribute bit flags a batch with hidden records. In such a batch, a record is hidden
//! if its last header is [`HIDDEN_HEADER`]. The header's value is a kind and big-endian numbers;
//! docs/design/delayed-delivery.md has the table. Records of an unknown kind stay hidden.

use records::id::{ORIGINAL_ID_HEADER, derived_id, full_id, is_id_header};
use records::{
    Attributes, Batch, BatchBuilder, BatchError, BatchHeader, BuildError, Codec, CodecError,
    Cursor, EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Record, RecordError,
    Timestamp, recompress_section, varint,
};

use super::key::FiringKey;
use super::limits::{BATCH_BYTES, SECTION_BYTES_MAX};
use super::pending::{HalfOutcome, PendingMessageChange};
use super::selection::{SelectedTimer, TimerAction};
use super::timers::{DelayTimer, DelayTimers, TimerCheckpoint};

/// The name of the header that hides a record from consumers. Its value is called the label.
/// Without an author, this header is no longer than the one it replaces.
pub(crate) const HIDDEN_HEADER: &str = "walser-held";

const HAS_HIDDEN_ATTRIBUTE: i16 = 1 << 14;

/// A record whose author is denied waits for a second, and then twice as long each time, up to
/// this.
const POSTPONED_MS_MAX: i64 = 600_000;

const KIND_WAITING: u8 = 0;
const KIND_MOVED: u8 = 1;
const KIND_CHECKPOINT: u8 = 2;
const KIND_SNAPSHOT: u8 = 3;
const KIND_HALF: u8 = 4;
const KIND_CHECKED: u8 = 5;
const KIND_ENDED: u8 = 6;
const KIND_RECALLED: u8 = 7;

/// Why a batch cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum BatchRewriteError {
    /// Its header or checksum is wrong.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// It cannot be decompressed.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// A record is malformed.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The result cannot be encoded.
    #[error(transparent)]
    Build(#[from] BuildError),
}

/// A hidden record.
#[derive(Debug)]
pub enum HiddenRecord<'a> {
    /// A delayed record.
    Waiting(DelayTimer, Record<'a>),
    /// A checkpoint that names the delayed records that are done.
    Checkpoint(TimerCheckpoint),
    /// The input of [`DelayTimers::from_snapshot`].
    Snapshot(&'a [u8], Offset),
    /// The input of [`PendingMessages::apply`](super::PendingMessages::apply).
    Change(PendingMessageChange, Offset),
}

/// Key, value and headers of a record, encoded up to one last header that is still missing.
#[derive(Debug)]
pub struct RecordContent {
    bytes: Vec<u8>,
    codec: Codec,
    /// What follows the numbers in the label of a delayed record: nothing, or one byte that counts
    /// how often the record was postponed, and then its author.
    postponements_and_author: Vec<u8>,
    /// The record waits until this time instead of being delivered.
    postponed_until: Option<Timestamp>,
}

impl RecordContent {
    /// Stands for a recalled record, which gets a checkpoint but no copy.
    pub const RECALLED: RecordContent = RecordContent::new(Vec::new());

    const fn new(bytes: Vec<u8>) -> RecordContent {
        RecordContent {
            bytes,
            codec: Codec::None,
            postponements_and_author: Vec::new(),
            postponed_until: None,
        }
    }

    /// Copies the delayed record at `offset` out of its batch, without the header that hides it.
    /// Also returns the size of the copy in memory.
    ///
    /// The copy gets the message id that the record has here, so that the id does not depend on
    /// where and when a leader delivers it.
    #[must_use]
    pub fn copy_delayed(
        record: &Record<'_>,
        batch: &BatchHeader,
        (topic, partition): (&str, i32),
        offset: Offset,
    ) -> (RecordContent, usize) {
        let message_id = (!{ record.headers }.any(is_id_header)).then(|| {
            let derived = derived_id(topic, partition, offset.0, record.timestamp(batch).0);
            full_id(&derived, [record.key, record.value], record.headers)
        });
        let content =
            RecordContent::with_message_id(record, &[HIDDEN_HEADER], message_id.as_deref());

        // The hiding header's value has the kind, the due time and, once the record was moved, its
        // original offset. After them come the number of postponed deliveries and the user that
        // produced the record.
        let author_fields = match hidden_label(record).and_then(<[u8]>::split_first) {
            Some((&KIND_WAITING, rest)) => rest.get(size_of::<i64>()..),
            Some((&KIND_MOVED, rest)) => rest.get(2 * size_of::<i64>()..),
            _ => None,
        };
        let author_fields = author_fields.unwrap_or_default().to_vec();
        let size = content.bytes.capacity() + author_fields.len();
        (
            RecordContent {
                codec: batch.codec(),
                postponements_and_author: author_fields,
                ..content
            },
            size,
        )
    }

    /// The encoded author of a delayed record, if it has one.
    #[must_use]
    pub fn author(&self) -> Option<&[u8]> {
        self.postponements_and_author.get(1..)
    }

    /// Makes a due record that has an author wait again, instead of being delivered.
    pub fn postpone(&mut self, now: Timestamp) {
        let Some(postponements) = self.postponements_and_author.first_mut() else {
            return;
        };
        let wait_ms = 2_i64
            .saturating_pow(u32::from(*postponements))
            .saturating_mul(1_000);
        self.postponed_until = Some(now.plus_ms(wait_ms.min(POSTPONED_MS_MAX)));
        *postponements = postponements.saturating_add(1);
    }

    /// The label for a copy of the record that stays hidden.
    fn label_with_author(&self, kind: u8, numbers: &[i64]) -> Vec<u8> {
        [
            &encode_label(kind, numbers)[..],
            &self.postponements_and_author,
        ]
        .concat()
    }

    /// Copies a record without the headers of these names.
    pub(super) fn without_headers(record: &Record<'_>, names: &[&str]) -> RecordContent {
        RecordContent::with_message_id(record, names, None)
    }

    /// Encodes the key, value and headers of `record`, leaving out `removed_headers` and adding a
    /// header with `message_id`. The header count includes one more header, which the caller
    /// appends when it writes the record.
    fn with_message_id(
        record: &Record<'_>,
        removed_headers: &[&str],
        message_id: Option<&str>,
    ) -> RecordContent {
        /// Capacity for the lengths of key and value, and the number of headers.
        const LENGTH_FIELDS_BYTES: usize = 15;
        let message_id = message_id.map(str::as_bytes);
        let parts = [
            record.key,
            record.value,
            Some(record.headers.raw()),
            message_id,
        ];
        let size: usize = parts.into_iter().flatten().map(<[u8]>::len).sum();
        let mut bytes = Vec::with_capacity(size + LENGTH_FIELDS_BYTES + ORIGINAL_ID_HEADER.len());
        put_bytes(&mut bytes, record.key);
        put_bytes(&mut bytes, record.value);

        let headers = record.headers.filter(|(name, _)| {
            removed_headers
                .iter()
                .all(|removed| removed.as_bytes() != *name)
        });
        let headers = headers
            .chain(message_id.map(|message_id| (ORIGINAL_ID_HEADER.as_bytes(), Some(message_id))));
        put_len(&mut bytes, headers.clone().count() + 1);
        for (name, value) in headers {
            put_bytes(&mut bytes, Some(name));
            put_bytes(&mut bytes, value);
        }
        RecordContent::new(bytes)
    }

    /// Appends the record to the records section of a batch, with `header_name` and `header_value`
    /// as its last header.
    pub(super) fn write_with_header(
        &self,
        section: &mut Vec<u8>,
        timestamp_delta: i64,
        offset_delta: i32,
        header_name: &str,
        header_value: &[u8],
    ) {
        let prefixed_len =
            |len: usize| varint::len_i32(i32::try_from(len).unwrap_or(i32::MAX)) + len;
        let fixed_fields_len = 1 + varint::len_i64(timestamp_delta) + varint::len_i32(offset_delta);
        put_len(
            section,
            fixed_fields_len
                + self.bytes.len()
                + prefixed_len(header_name.len())
                + prefixed_len(header_value.len()),
        );
        // The record's attributes, which are unused.
        section.push(0);
        varint::write_i64(section, timestamp_delta);
        varint::write_i32(section, offset_delta);
        section.extend_from_slice(&self.bytes);
        put_bytes(section, Some(header_name.as_bytes()));
        put_bytes(section, Some(header_value));
    }
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    varint::write_i32(out, i32::try_from(len).unwrap_or(i32::MAX));
}

fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else {
        return varint::write_i32(out, -1);
    };
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Encodes the value of a [`HIDDEN_HEADER`] header: the kind, then the numbers in big-endian order.
fn encode_label(kind: u8, numbers: &[i64]) -> Vec<u8> {
    std::iter::once(kind)
        .chain(numbers.iter().flat_map(|number| number.to_be_bytes()))
        .collect()
}

/// The value of the header that hides a newly produced delayed record: its due time and, if it has
/// an author (the user that produced it), a count of postponements and that author.
pub(super) fn waiting_label(due: Timestamp, author: Option<&[u8]>) -> Vec<u8> {
    let mut label = encode_label(KIND_WAITING, &[due.0]);
    if let Some(author) = author {
        // It has not been postponed yet.
        label.push(0);
        label.extend_from_slice(author);
    }
    label
}

/// The value of a record's [`HIDDEN_HEADER`] header. `None` if the record is visible.
fn hidden_label<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    record
        .headers
        .last()
        .filter(|(name, _)| *name == HIDDEN_HEADER.as_bytes())?
        .1
}

/// Whether a batch has hidden records.
#[must_use]
pub fn has_hidden_records(header: &BatchHeader) -> bool {
    header.attributes.bits() & HAS_HIDDEN_ATTRIBUTE != 0
}

/// Whether a batch has records that are hidden from consumers.
#[derive(Clone, Copy)]
pub(super) enum BatchVisibility {
    AllVisible,
    HasHidden,
}

/// Builds a batch from a header and an uncompressed records section. `visibility` sets the
/// attribute bit that tells readers to look for records that are hidden from consumers.
pub(super) fn assemble_batch(
    mut header: BatchHeader,
    section: &[u8],
    visibility: BatchVisibility,
) -> Result<Vec<u8>, BatchRewriteError> {
    let bits = match visibility {
        BatchVisibility::AllVisible => header.attributes.bits() & !HAS_HIDDEN_ATTRIBUTE,
        BatchVisibility::HasHidden => header.attributes.bits() | HAS_HIDDEN_ATTRIBUTE,
    };
    header.attributes = Attributes::from_bits(bits)?;
    Ok(recompress_section(
        &Batch { header, bytes: &[] },
        header.codec(),
        None,
        section,
    )?)
}

/// Iterates over the records in the uncompressed records `section` of a batch, each with its
/// encoded bytes.
pub(super) fn records_with_bytes<'a>(
    batch: &Batch<'_>,
    section: &'a [u8],
) -> impl Iterator<Item = Result<(Record<'a>, &'a [u8]), RecordError>> + use<'a> {
    let mut records = batch.records(section);
    std::iter::from_fn(move || {
        let remaining_before = records.rest();
        let record = records.next()?;
        let bytes = remaining_before
            .get(..remaining_before.len() - records.rest().len())
            .unwrap_or_default();
        Some(record.map(|record| (record, bytes)))
    })
}

/// Calls `visit` for each record of the batch that is hidden from consumers. These are delayed
/// records, and the broker's bookkeeping about them. A record of an unknown kind is skipped.
pub fn for_each_hidden_record(
    batch: &Batch<'_>,
    mut visit: impl FnMut(HiddenRecord<'_>),
) -> Result<(), BatchRewriteError> {
    batch.check_crc()?;
    let section = batch.uncompressed_records(SECTION_BYTES_MAX)?;
    for entry in records_with_bytes(batch, &section) {
        let (record, bytes) = entry?;
        let offset = batch.header.base_offset.plus(record.offset_delta.into());
        // Estimate the record's part of the compressed batch.
        let stored_bytes = bytes
            .len()
            .saturating_mul(batch.bytes.len())
            .div_ceil(section.len());
        if let Some(hidden) = parse_hidden_record(
            record,
            offset,
            u32::try_from(stored_bytes).unwrap_or(u32::MAX),
        ) {
            visit(hidden);
        }
    }
    Ok(())
}

/// Decodes a record that a header hides from consumers. The header's value begins with the kind of
/// the record. `None` if the record is visible, malformed or of an unknown kind.
///
/// It is a delayed record, a checkpoint that says which of those are delivered, a snapshot of all
/// that wait, or a change to a transactional or cancelled message. `stored_bytes` is about what the
/// record takes in the log.
fn parse_hidden_record(
    record: Record<'_>,
    offset: Offset,
    stored_bytes: u32,
) -> Option<HiddenRecord<'_>> {
    let (&kind, fields) = hidden_label(&record)?.split_first()?;
    let mut reader = Cursor(fields);
    match kind {
        KIND_WAITING | KIND_MOVED => {
            let due = Timestamp(reader.i64()?);
            // A record that was copied to the end of the log keeps its original offset, which
            // orders records with equal due times.
            let original_offset = if kind == KIND_MOVED {
                Offset(reader.i64()?)
            } else {
                offset
            };
            Some(HiddenRecord::Waiting(
                DelayTimer {
                    key: FiringKey {
                        due_time: due,
                        original_offset,
                    },
                    offset,
                    bytes: stored_bytes,
                },
                record,
            ))
        }
        // A checkpoint can only cover records before it.
        KIND_CHECKPOINT => TimerCheckpoint::decode(&mut reader)
            .filter(|checkpoint| checkpoint.end_offset <= offset)
            .map(HiddenRecord::Checkpoint),
        KIND_SNAPSHOT => Some(HiddenRecord::Snapshot(record.value?, offset)),
        _ => Some(HiddenRecord::Change(
            parse_pending_change(kind, &mut reader)?,
            offset,
        )),
    }
}

/// Parses a stored change to a half record (an uncommitted transactional message): its creation, a
/// check-back with its producer, or its outcome. Also parses a recall, which cancels the delivery
/// of a delayed record. `None` if `kind` is unknown or the fields are malformed.
fn parse_pending_change(kind: u8, reader: &mut Cursor<'_>) -> Option<PendingMessageChange> {
    match kind {
        KIND_HALF => Some(PendingMessageChange::Half(Timestamp(reader.i64()?))),
        KIND_CHECKED => FiringKey::decode(reader).map(PendingMessageChange::Checked),
        KIND_RECALLED => FiringKey::decode(reader).map(PendingMessageChange::Recalled),
        KIND_ENDED => {
            let half_offset = Offset(reader.i64()?);
            let outcome_code = reader.i64()?;
            let mut outcomes = [
                HalfOutcome::Committed,
                HalfOutcome::RolledBack,
                HalfOutcome::DeadLettered,
            ]
            .into_iter();
            Some(PendingMessageChange::Ended(
                half_offset,
                outcomes.find(|outcome| *outcome as i64 == outcome_code)?,
            ))
        }
        _ => None,
    }
}

/// Whether a record was stored with a delay that ends at this time.
#[must_use]
pub fn is_delayed_until(record: &Record<'_>, due: Timestamp) -> bool {
    hidden_label(record)
        .is_some_and(|stored_label| stored_label.starts_with(&encode_label(KIND_WAITING, &[due.0])))
}

/// Builds a batch that stores `change` in a record that is hidden from consumers. The change
/// concerns a half record (an uncommitted transactional message), or cancels the delivery of a
/// delayed record.
///
/// For a new half record, `record` is the message, and is itself the hidden record. For any other
/// change, `record` is a message to deliver now, and follows as a visible copy.
pub fn build_change_batch(
    change: PendingMessageChange,
    record: Option<&Record<'_>>,
    now: Timestamp,
) -> Result<Vec<u8>, BatchRewriteError> {
    let label = match change {
        PendingMessageChange::Half(due) => encode_label(KIND_HALF, &[due.0]),
        PendingMessageChange::Checked(key) => {
            encode_label(KIND_CHECKED, &[key.due_time.0, key.original_offset.0])
        }
        PendingMessageChange::Ended(half_offset, outcome) => {
            encode_label(KIND_ENDED, &[half_offset.0, outcome as i64])
        }
        PendingMessageChange::Recalled(key) => {
            encode_label(KIND_RECALLED, &[key.due_time.0, key.original_offset.0])
        }
    };

    let mut section = Vec::new();
    let mut last_offset_delta = 0;
    match (
        change,
        record.map(|record| RecordContent::without_headers(record, &[HIDDEN_HEADER])),
    ) {
        (_, None) => section = encode_hidden_record(&label, None),
        (PendingMessageChange::Half(_), Some(content)) => {
            content.write_with_header(&mut section, 0, 0, HIDDEN_HEADER, &label);
        }
        (_, Some(content)) => {
            section = encode_hidden_record(&label, None);
            last_offset_delta = 1;
            content.write_with_header(
                &mut section,
                0,
                last_offset_delta,
                DELIVER_AT,
                now.to_string().as_bytes(),
            );
        }
    }
    assemble_batch(
        broker_batch_header(Codec::None, last_offset_delta, now),
        &section,
        BatchVisibility::HasHidden,
    )
}

/// Rebuilds a batch with only its visible records at or after `from`, as if compaction had removed
/// the others. The result is empty if no record is left. Also returns how many bytes had to be
/// decompressed.
pub fn strip_hidden_records(
    batch: &Batch<'_>,
    from: Offset,
) -> Result<(Vec<u8>, usize), BatchRewriteError> {
    filter_records(batch, from, |record| hidden_label(record).is_none())
}

/// Rebuilds a batch with only the records at or after `from` that `is_visible` accepts, as if
/// compaction had removed the others. The result is empty if no record is left. Also returns how
/// many bytes had to be decompressed.
pub fn filter_records(
    batch: &Batch<'_>,
    from: Offset,
    is_visible: impl Fn(&Record<'_>) -> bool,
) -> Result<(Vec<u8>, usize), BatchRewriteError> {
    // The result gets a new checksum, which must not vouch for damaged bytes.
    batch.check_crc()?;
    let section = batch.uncompressed_records(SECTION_BYTES_MAX)?;
    let mut visible = Vec::new();
    let mut record_count = 0;
    for entry in records_with_bytes(batch, &section) {
        let (record, bytes) = entry?;
        let offset = batch.header.base_offset.plus(record.offset_delta.into());
        if offset >= from && is_visible(&record) {
            if record_count == 0 {
                visible.reserve(section.len());
            }
            visible.extend_from_slice(bytes);
            record_count += 1;
        }
    }

    if record_count > 0 {
        let header = BatchHeader {
            record_count,
            ..batch.header
        };
        visible = assemble_batch(header, &visible, BatchVisibility::AllVisible)?;
    }
    Ok((visible, section.len()))
}

/// Builds a batch that moves a consumer past a batch whose records are all hidden from it, such as
/// delayed records. It is a commit marker at the hidden batch's last offset, from a producer that
/// does not exist. An empty batch would not do, because several clients fail on a response without
/// any record.
pub fn build_placeholder_batch(hidden_header: &BatchHeader) -> Result<Vec<u8>, BatchRewriteError> {
    let marker = EndTxnMarker {
        committed: true,
        coordinator_epoch: 0,
    };
    let unused_producer_id = ProducerId(i64::MAX);
    let time = hidden_header.max_timestamp;
    let bytes = BatchBuilder::end_txn(marker, unused_producer_id, ProducerEpoch(0), time)?;
    let batch = Batch::parse(&bytes)?;
    let base_offset = hidden_header.last_offset();
    let leader_epoch = hidden_header.leader_epoch;
    assemble_batch(
        BatchHeader {
            base_offset,
            leader_epoch,
            ..batch.header
        },
        batch.record_section(),
        BatchVisibility::AllVisible,
    )
}

/// Builds one batch with copies of the first delayed records in `selected_timers`, and removes them
/// from that slice. `None` if the slice is empty.
///
/// With `Fire`, the records are due, so the copies are visible. A record whose delivery was
/// postponed stays hidden, with its new due time. With `Move`, the copies only move to the end of
/// the log, and stay hidden. A hidden checkpoint in the same batch says that the originals are
/// done.
pub fn build_next_batch(
    selected_timers: &mut &[SelectedTimer<RecordContent>],
    action: TimerAction,
    now: Timestamp,
) -> Option<Result<Vec<u8>, BatchRewriteError>> {
    /// Upper limit on the deltas and the last header of a record.
    const RECORD_OVERHEAD_MAX: usize = 48;
    let mut size = 0;
    let fitting = selected_timers.iter().take_while(|next| {
        size += next.content.bytes.len()
            + next.content.postponements_and_author.len()
            + RECORD_OVERHEAD_MAX;
        size <= BATCH_BYTES
    });
    let records = selected_timers.split_off(..fitting.count().max(1))?;

    // The checkpoint comes first, so that a consumer that has seen every record has no lag.
    let mut section = encode_hidden_record(
        &encode_label(KIND_CHECKPOINT, &records.last()?.checkpoint.to_fields()),
        None,
    );
    section.reserve(
        records
            .iter()
            .map(|selected| selected.content.bytes.len() + RECORD_OVERHEAD_MAX)
            .sum(),
    );
    let mut last_offset_delta = 0;
    // A record whose delivery was cancelled has no content, and gets no copy.
    for SelectedTimer { timer, content, .. } in records
        .iter()
        .filter(|selected| !selected.content.bytes.is_empty())
    {
        let FiringKey {
            due_time: due,
            original_offset,
        } = timer.key;
        let (name, value) = match (action, content.postponed_until) {
            (TimerAction::Fire(_), None) => (DELIVER_AT, due.to_string().into_bytes()),
            (TimerAction::Fire(_), Some(until)) => (
                HIDDEN_HEADER,
                content.label_with_author(KIND_WAITING, &[until.0]),
            ),
            (TimerAction::Move(_), _) => (
                HIDDEN_HEADER,
                content.label_with_author(KIND_MOVED, &[due.0, original_offset.0]),
            ),
        };
        last_offset_delta += 1;
        content.write_with_header(&mut section, 0, last_offset_delta, name, &value);
    }

    // Compress the batch if any of the originals was compressed.
    let codec = records
        .iter()
        .map(|selected| selected.content.codec)
        .find(|codec| *codec != Codec::None);
    Some(assemble_batch(
        broker_batch_header(codec.unwrap_or(Codec::None), last_offset_delta, now),
        &section,
        BatchVisibility::HasHidden,
    ))
}

/// Builds a batch with only a checkpoint. The timers that it covers never fire.
pub fn build_checkpoint_batch(
    checkpoint: TimerCheckpoint,
    now: Timestamp,
) -> Result<Vec<u8>, BatchRewriteError> {
    let section = encode_hidden_record(
        &encode_label(KIND_CHECKPOINT, &checkpoint.to_fields()),
        None,
    );
    assemble_batch(
        broker_batch_header(Codec::None, 0, now),
        &section,
        BatchVisibility::HasHidden,
    )
}

/// Builds a batch with a snapshot of the timers.
pub fn build_snapshot_batch(
    timers: &DelayTimers,
    now: Timestamp,
) -> Result<Vec<u8>, BatchRewriteError> {
    let section = encode_hidden_record(&[KIND_SNAPSHOT], Some(&timers.snapshot()));
    assemble_batch(
        broker_batch_header(Codec::Lz4, 0, now),
        &section,
        BatchVisibility::HasHidden,
    )
}

/// A section with one hidden record of the broker.
fn encode_hidden_record(label: &[u8], value: Option<&[u8]>) -> Vec<u8> {
    let mut section = Vec::new();
    let content = RecordContent::without_headers(
        &Record {
            value,
            ..Record::default()
        },
        &[],
    );
    content.write_with_header(&mut section, 0, 0, HIDDEN_HEADER, label);
    section
}

/// The header of a batch that the broker writes itself, without a producer. The offset, the leader
/// epoch, the length and the checksum are filled in later.
fn broker_batch_header(codec: Codec, last_offset_delta: i32, now: Timestamp) -> BatchHeader {
    BatchHeader {
        base_offset: Offset::ZERO,
        batch_length: 0,
        leader_epoch: LeaderEpoch::NONE,
        magic: records::batch::MAGIC_V2,
        crc: 0,
        attributes: Attributes::default().with_codec(codec),
        last_offset_delta,
        base_timestamp: now,
        max_timestamp: now,
        producer_id: None,
        producer_epoch: ProducerEpoch::NONE,
        base_sequence: -1,
        record_count: last_offset_delta + 1,
    }
}

/// The header with the time of delivery, in milliseconds since 1970.
pub const DELIVER_AT: &str = "walser-deliver-at";

/// The header with the delay, in milliseconds from when the leader receives the record.
pub const DELIVER_AFTER: &str = "walser-deliver-after";
