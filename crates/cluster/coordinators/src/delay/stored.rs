//! Hidden records in a log: how they are written, found, and left out for consumers.
//!
//! An unused attribute bit flags a batch with hidden records. In such a batch, a record is hidden if its last
//! header is [`HIDDEN`]. The header's value is a kind and big-endian numbers; docs/design/delayed-delivery.md
//! has the table. Records of an unknown kind stay hidden.

use records::id::{FIRST_ID, derived_id, full_id, is_id};
use records::{
    Attributes, Batch, BatchBuilder, BatchError, BatchHeader, BuildError, Codec, CodecError,
    EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Record, RecordError, Timestamp,
    recompress_section, varint,
};

use super::key::Key;
use super::limits::{BATCH_BYTES, SECTION_BYTES_MAX};
use super::pending::{End, Note};
use super::round::{Purpose, SelectedTimer};
use super::timers::{Mark, Timer, Timers};
use crate::schema::cursor::Reader;

/// Without an author, this header is no longer than the one it replaces.
pub(crate) const HIDDEN: &str = "walser-held";

const HAS_HIDDEN: i16 = 1 << 14;

/// A record whose author is denied waits for a second, and then twice as long each time, up to this.
const POSTPONED_MS_MAX: i64 = 600_000;

const WAITING: u8 = 0;
const MOVED: u8 = 1;
const MARK: u8 = 2;
const SNAPSHOT: u8 = 3;
const HALF: u8 = 4;
const CHECKED: u8 = 5;
const ENDED: u8 = 6;
const RECALLED: u8 = 7;

/// Why a batch cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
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
pub enum Hidden<'a> {
    /// A delayed record.
    Waiting(Timer, Record<'a>),
    /// A mark that names the delayed records that are done.
    Mark(Mark),
    /// The input of [`Timers::restore`].
    Snapshot(&'a [u8], Offset),
    /// The input of [`Pending::apply`](super::Pending::apply).
    Note(Note, Offset),
}

/// Key, value and headers of a record, encoded up to one last header that is still missing.
#[derive(Debug)]
pub struct Content {
    bytes: Vec<u8>,
    codec: Codec,
    /// What follows the numbers in the label of a delayed record: nothing, or one byte that counts
    /// how often the record was postponed, and then its author.
    trailer: Vec<u8>,
    /// The record waits until this time instead of being delivered.
    postponed_until: Option<Timestamp>,
}

impl Content {
    /// Stands for a recalled record, which gets a mark but no copy.
    pub const RECALLED: Content = Content::new(Vec::new());

    const fn new(bytes: Vec<u8>) -> Content {
        Content { bytes, codec: Codec::None, trailer: Vec::new(), postponed_until: None }
    }

    /// Copies the delayed record at `offset` out of its batch. Also returns its size.
    ///
    /// The copy gets the id that the record has here, so that the id does not depend on where and
    /// when a leader delivers it.
    #[must_use]
    pub fn of(
        record: &Record<'_>,
        batch: &BatchHeader,
        (topic, partition): (&str, i32),
        offset: Offset,
    ) -> (Content, usize) {
        let id = (!{ record.headers }.any(is_id)).then(|| {
            let derived = derived_id(topic, partition, offset.0, record.timestamp(batch).0);
            full_id(&derived, [record.key, record.value], record.headers)
        });
        let content = Content::with_id(record, &[HIDDEN], id.as_deref());

        let trailer = match label_of(record).and_then(<[u8]>::split_first) {
            Some((&WAITING, rest)) => rest.get(size_of::<i64>()..),
            Some((&MOVED, rest)) => rest.get(2 * size_of::<i64>()..),
            _ => None,
        };
        let trailer = trailer.unwrap_or_default().to_vec();
        let size = content.bytes.capacity() + trailer.len();
        (Content { codec: batch.codec(), trailer, ..content }, size)
    }

    /// The encoded author of a delayed record, if it has one.
    #[must_use]
    pub fn author(&self) -> Option<&[u8]> {
        self.trailer.get(1..)
    }

    /// Makes a due record that has an author wait again, instead of being delivered.
    pub fn postpone(&mut self, now: Timestamp) {
        let Some(postponements) = self.trailer.first_mut() else { return };
        let wait_ms = 2_i64.saturating_pow(u32::from(*postponements)).saturating_mul(1_000);
        self.postponed_until = Some(now.plus_ms(wait_ms.min(POSTPONED_MS_MAX)));
        *postponements = postponements.saturating_add(1);
    }

    /// The label for a copy of the record that stays hidden.
    fn label(&self, kind: u8, numbers: &[i64]) -> Vec<u8> {
        [&label(kind, numbers)[..], &self.trailer].concat()
    }

    /// Copies a record without the headers of these names.
    pub(super) fn without(record: &Record<'_>, names: &[&str]) -> Content {
        Content::with_id(record, names, None)
    }

    /// Like [`Content::without`], and adds `id` after the other headers.
    fn with_id(record: &Record<'_>, names: &[&str], id: Option<&str>) -> Content {
        /// Room for the lengths of key and value, and the number of headers.
        const LENGTHS: usize = 15;
        let id = id.map(str::as_bytes);
        let parts = [record.key, record.value, Some(record.headers.raw()), id];
        let size: usize = parts.into_iter().flatten().map(<[u8]>::len).sum();
        let mut bytes = Vec::with_capacity(size + LENGTHS + FIRST_ID.len());
        put_bytes(&mut bytes, record.key);
        put_bytes(&mut bytes, record.value);

        let headers =
            record.headers.filter(|(name, _)| names.iter().all(|it| it.as_bytes() != *name));
        let headers = headers.chain(id.map(|id| (FIRST_ID.as_bytes(), Some(id))));
        put_len(&mut bytes, headers.clone().count() + 1);
        for (name, value) in headers {
            put_bytes(&mut bytes, Some(name));
            put_bytes(&mut bytes, value);
        }
        Content::new(bytes)
    }

    /// Appends the record to the records section of a batch. `name` and `value` become its last header.
    pub(super) fn write(
        &self,
        section: &mut Vec<u8>,
        timestamp_delta: i64,
        offset_delta: i32,
        name: &str,
        value: &[u8],
    ) {
        let with_len = |len: usize| varint::len_i32(i32::try_from(len).unwrap_or(i32::MAX)) + len;
        let front = 1 + varint::len_i64(timestamp_delta) + varint::len_i32(offset_delta);
        put_len(section, front + self.bytes.len() + with_len(name.len()) + with_len(value.len()));
        section.push(0);
        varint::write_i64(section, timestamp_delta);
        varint::write_i32(section, offset_delta);
        section.extend_from_slice(&self.bytes);
        put_bytes(section, Some(name.as_bytes()));
        put_bytes(section, Some(value));
    }
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    varint::write_i32(out, i32::try_from(len).unwrap_or(i32::MAX));
}

fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else { return varint::write_i32(out, -1) };
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Encodes the value of a [`HIDDEN`] header: the kind, then the numbers in big-endian order.
fn label(kind: u8, numbers: &[i64]) -> Vec<u8> {
    std::iter::once(kind).chain(numbers.iter().flat_map(|number| number.to_be_bytes())).collect()
}

/// The label of a record that begins to wait.
pub(super) fn waiting_label(due: Timestamp, author: Option<&[u8]>) -> Vec<u8> {
    let mut label = label(WAITING, &[due.0]);
    if let Some(author) = author {
        // It has not been postponed yet.
        label.push(0);
        label.extend_from_slice(author);
    }
    label
}

/// The value of a record's [`HIDDEN`] header. `None` if the record is visible.
fn label_of<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    record.headers.last().filter(|(name, _)| *name == HIDDEN.as_bytes())?.1
}

/// Whether a batch has hidden records.
#[must_use]
pub fn has_hidden(header: &BatchHeader) -> bool {
    header.attributes.bits() & HAS_HIDDEN != 0
}

/// Builds a batch from a header and an uncompressed section.
pub(super) fn assemble(
    mut header: BatchHeader,
    section: &[u8],
    has_hidden: bool,
) -> Result<Vec<u8>, Unreadable> {
    let bits = header.attributes.bits() & !HAS_HIDDEN;
    header.attributes = Attributes::from_bits(if has_hidden { bits | HAS_HIDDEN } else { bits })?;
    Ok(recompress_section(&Batch { header, bytes: &[] }, header.codec(), None, section)?)
}

/// The records of a section, each with its bytes.
pub(super) fn with_bytes<'a>(
    batch: &Batch<'_>,
    section: &'a [u8],
) -> impl Iterator<Item = Result<(Record<'a>, &'a [u8]), RecordError>> + use<'a> {
    let mut records = batch.records(section);
    std::iter::from_fn(move || {
        let before = records.rest();
        let record = records.next()?;
        let bytes = before.get(..before.len() - records.rest().len()).unwrap_or_default();
        Some(record.map(|record| (record, bytes)))
    })
}

/// Visits the hidden records of a batch that has some.
pub fn each_hidden(batch: &Batch<'_>, mut visit: impl FnMut(Hidden<'_>)) -> Result<(), Unreadable> {
    batch.check_crc()?;
    let section = batch.uncompressed_records(SECTION_BYTES_MAX)?;
    for entry in with_bytes(batch, &section) {
        let (record, bytes) = entry?;
        let offset = batch.header.base_offset.plus(record.offset_delta.into());
        let stored_bytes = bytes.len().saturating_mul(batch.bytes.len()).div_ceil(section.len());
        if let Some(hidden) = parse(record, offset, u32::try_from(stored_bytes).unwrap_or(u32::MAX))
        {
            visit(hidden);
        }
    }
    Ok(())
}

/// Decodes a hidden record that takes about `bytes` in the log. `None` if the record is visible, malformed or of an unknown kind.
fn parse(record: Record<'_>, offset: Offset, bytes: u32) -> Option<Hidden<'_>> {
    let (&kind, numbers) = label_of(&record)?.split_first()?;
    let mut reader = Reader::new(numbers);
    match kind {
        WAITING | MOVED => {
            let due = Timestamp(reader.i64().ok()?);
            let origin = if kind == MOVED { Offset(reader.i64().ok()?) } else { offset };
            Some(Hidden::Waiting(Timer { key: Key { due, origin }, offset, bytes }, record))
        }
        MARK => Mark::decode(&mut reader).ok().filter(|it| it.below <= offset).map(Hidden::Mark),
        SNAPSHOT => Some(Hidden::Snapshot(record.value?, offset)),
        _ => Some(Hidden::Note(parse_note(kind, &mut reader)?, offset)),
    }
}

/// Parses the fields of a note, whose type is `kind`. `None` if the type is unknown or the fields are malformed.
fn parse_note(kind: u8, reader: &mut Reader<'_>) -> Option<Note> {
    match kind {
        HALF => Some(Note::Half(Timestamp(reader.i64().ok()?))),
        CHECKED => Key::decode(reader).ok().map(Note::Checked),
        RECALLED => Key::decode(reader).ok().map(Note::Recalled),
        ENDED => {
            let origin = Offset(reader.i64().ok()?);
            let number = reader.i64().ok()?;
            let mut ends = [End::Committed, End::RolledBack, End::SetAside].into_iter();
            Some(Note::Ended(origin, ends.find(|end| *end as i64 == number)?))
        }
        _ => None,
    }
}

/// Whether a record was stored with a delay that ends at this time.
#[must_use]
pub fn is_delayed_until(record: &Record<'_>, due: Timestamp) -> bool {
    label_of(record).is_some_and(|stored| stored.starts_with(&label(WAITING, &[due.0])))
}

/// Builds a batch that begins with a note. For [`Note::Half`], `record` is the half record. After any other
/// note, it becomes a visible copy.
pub fn note_batch(
    what: Note,
    record: Option<&Record<'_>>,
    now: Timestamp,
) -> Result<Vec<u8>, Unreadable> {
    let label = match what {
        Note::Half(due) => label(HALF, &[due.0]),
        Note::Checked(key) => label(CHECKED, &[key.due.0, key.origin.0]),
        Note::Ended(origin, end) => label(ENDED, &[origin.0, end as i64]),
        Note::Recalled(key) => label(RECALLED, &[key.due.0, key.origin.0]),
    };

    let mut section = Vec::new();
    let mut last = 0;
    match (what, record.map(|record| Content::without(record, &[HIDDEN]))) {
        (_, None) => section = note(&label, None),
        (Note::Half(_), Some(content)) => content.write(&mut section, 0, 0, HIDDEN, &label),
        (_, Some(content)) => {
            section = note(&label, None);
            last = 1;
            content.write(&mut section, 0, last, DELIVER_AT, now.to_string().as_bytes());
        }
    }
    assemble(own_header(Codec::None, last, now), &section, true)
}

/// Rebuilds a batch with only its visible records at or after `from`, as if compaction had removed the others. The result is
/// empty if no record is left. Also returns how many bytes had to be decompressed.
pub fn reveal(batch: &Batch<'_>, from: Offset) -> Result<(Vec<u8>, usize), Unreadable> {
    select(batch, from, |record| label_of(record).is_none())
}

/// Like [`reveal`], with `is_visible` choosing the records.
pub fn select(
    batch: &Batch<'_>,
    from: Offset,
    is_visible: impl Fn(&Record<'_>) -> bool,
) -> Result<(Vec<u8>, usize), Unreadable> {
    // The result gets a new checksum, which must not vouch for damaged bytes.
    batch.check_crc()?;
    let section = batch.uncompressed_records(SECTION_BYTES_MAX)?;
    let mut visible = Vec::new();
    let mut record_count = 0;
    for found in with_bytes(batch, &section) {
        let (record, bytes) = found?;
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
        let has_hidden = false;
        visible = assemble(BatchHeader { record_count, ..batch.header }, &visible, has_hidden)?;
    }
    Ok((visible, section.len()))
}

/// Builds a batch that moves a consumer past a batch of hidden records. It is a commit marker at the hidden batch's last offset,
/// from a producer that does not exist. An empty batch would not do, because several clients fail on a response without any
/// record.
pub fn stand_in(hidden: &BatchHeader) -> Result<Vec<u8>, Unreadable> {
    let marker = EndTxnMarker { committed: true, coordinator_epoch: 0 };
    let nobody = ProducerId(i64::MAX);
    let time = hidden.max_timestamp;
    let bytes = BatchBuilder::end_txn(marker, nobody, ProducerEpoch(0), time)?;
    let batch = Batch::parse(&bytes)?;
    let base_offset = hidden.last_offset();
    let leader_epoch = hidden.leader_epoch;
    assemble(
        BatchHeader { base_offset, leader_epoch, ..batch.header },
        batch.record_section(),
        false,
    )
}

/// Builds a batch of the first records in `taken`, and removes them from it. `None` if there are none.
pub fn next_batch(
    taken: &mut &[SelectedTimer<Content>],
    purpose: Purpose,
    now: Timestamp,
) -> Option<Result<Vec<u8>, Unreadable>> {
    /// Upper limit on the deltas and the last header of a record.
    const OVERHEAD: usize = 48;
    let mut size = 0;
    let fitting = taken.iter().take_while(|next| {
        size += next.content.bytes.len() + next.content.trailer.len() + OVERHEAD;
        size <= BATCH_BYTES
    });
    let records = taken.split_off(..fitting.count().max(1))?;

    // The mark comes first, so that a consumer that has seen every record has no lag.
    let mut section = note(&label(MARK, &records.last()?.mark.numbers()), None);
    section.reserve(records.iter().map(|it| it.content.bytes.len() + OVERHEAD).sum());
    let mut last = 0;
    for SelectedTimer { timer, content, .. } in
        records.iter().filter(|it| !it.content.bytes.is_empty())
    {
        let Key { due, origin } = timer.key;
        let (name, value) = match (purpose, content.postponed_until) {
            (Purpose::Fire(_), None) => (DELIVER_AT, due.to_string().into_bytes()),
            (Purpose::Fire(_), Some(until)) => (HIDDEN, content.label(WAITING, &[until.0])),
            (Purpose::Move(_), _) => (HIDDEN, content.label(MOVED, &[due.0, origin.0])),
        };
        last += 1;
        content.write(&mut section, 0, last, name, &value);
    }

    let codec = records.iter().map(|it| it.content.codec).find(|codec| *codec != Codec::None);
    Some(assemble(own_header(codec.unwrap_or(Codec::None), last, now), &section, true))
}

/// Builds a batch with a mark alone. The timers that it covers never fire.
pub fn mark_batch(mark: Mark, now: Timestamp) -> Result<Vec<u8>, Unreadable> {
    assemble(own_header(Codec::None, 0, now), &note(&label(MARK, &mark.numbers()), None), true)
}

/// Builds a batch with a snapshot of the timers.
pub fn snapshot_batch(timers: &Timers, now: Timestamp) -> Result<Vec<u8>, Unreadable> {
    let section = note(&[SNAPSHOT], Some(&timers.snapshot()));
    assemble(own_header(Codec::Lz4, 0, now), &section, true)
}

/// A section with one hidden record of the broker.
fn note(label: &[u8], value: Option<&[u8]>) -> Vec<u8> {
    let mut section = Vec::new();
    let content = Content::without(&Record { value, ..Record::default() }, &[]);
    content.write(&mut section, 0, 0, HIDDEN, label);
    section
}

/// The header of a batch that the broker writes itself, without a producer.
fn own_header(codec: Codec, last_offset_delta: i32, now: Timestamp) -> BatchHeader {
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
