//! The aborted transactions whose markers are in one segment, in memory and in the `.txnindex` file.
//!
//! The file has Kafka's entries. Kafka ignores what follows the last whole entry, and there we store
//! the size of the segment and a checksum. They tell whether the file is damaged, and whether an
//! older version has changed the segment, because that does not know the file.
//!
//! A segment without aborted transactions has a file without entries. So a missing file says
//! nothing, and neither does one without a checksum: the markers are *unlisted* until a reader needs
//! them ([`super::search`]). Entries are sorted by their markers.

use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use records::{Offset, ProducerId, crc};

/// Size of an entry in bytes.
pub(crate) const ENTRY_LEN: usize = 2 + 8 + 8 + 8 + 8;
/// Size of what follows the entries: the size of the segment, and a checksum.
const TRAILER_LEN: usize = 4 + 4;
/// The only version of an entry.
const VERSION: i16 = 0;

/// A transaction whose records must be skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The producer.
    pub producer_id: ProducerId,
    /// The offset of its first record.
    pub first: Offset,
    /// The offset of its marker.
    pub last: Offset,
}

/// An aborted transaction as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub transaction: AbortedTransaction,
    /// All transactions that began before this offset had ended when this one was aborted. So a
    /// search for transactions before it can stop here.
    pub stable: Offset,
}

/// A `.txnindex` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexFile {
    pub entries: Vec<Entry>,
    /// The size of the segment when the file was written. Unknown if Kafka wrote it.
    pub segment_size: Option<u32>,
}

impl IndexFile {
    /// The content of the file.
    pub fn encode(entries: &[Entry], segment_size: u32) -> Vec<u8> {
        let mut file = Vec::with_capacity(entries.len() * ENTRY_LEN + TRAILER_LEN);
        for Entry { transaction, stable } in entries {
            let AbortedTransaction { producer_id, first, last } = transaction;
            file.extend_from_slice(&VERSION.to_be_bytes());
            for number in [producer_id.0, first.0, last.0, stable.0] {
                file.extend_from_slice(&number.to_be_bytes());
            }
        }

        file.extend_from_slice(&segment_size.to_be_bytes());
        let checksum = crc::crc32c(&file);
        file.extend_from_slice(&checksum.to_be_bytes());
        file
    }

    /// Parses a file. The error says what is wrong with it.
    pub fn decode(file: &[u8]) -> Result<IndexFile, &'static str> {
        let (chunks, trailer) = file.as_chunks::<ENTRY_LEN>();
        if file.is_empty() {
            return Err("it is empty");
        }

        let segment_size = match *trailer {
            [] => None,
            [a, b, c, d, ref checksum @ ..] if checksum.len() == 4 => {
                let covered = file.get(..file.len() - checksum.len()).unwrap_or_default();
                if crc::crc32c(covered).to_be_bytes() != *checksum {
                    return Err("its checksum does not match its content");
                }
                Some(u32::from_be_bytes([a, b, c, d]))
            }
            _ => return Err("it ends inside an entry"),
        };

        let mut entries: Vec<Entry> = Vec::with_capacity(chunks.len());
        for chunk in chunks {
            let entry = parse(chunk).ok_or("an entry has an unknown version")?;
            let AbortedTransaction { first, last, .. } = entry.transaction;
            let is_later = entries.last().is_none_or(|before| last > before.transaction.last);
            if first < Offset::ZERO || first > last || !is_later {
                return Err("its offsets are not in order");
            }
            entries.push(entry);
        }
        Ok(IndexFile { entries, segment_size })
    }
}

fn parse(chunk: &[u8; ENTRY_LEN]) -> Option<Entry> {
    let (version, rest) = chunk.split_first_chunk()?;
    let (numbers, _) = rest.as_chunks::<8>();
    let &[producer_id, first, last, stable] = numbers else { return None };
    let offset = |bytes| Offset(i64::from_be_bytes(bytes));
    let producer_id = ProducerId(i64::from_be_bytes(producer_id));
    let transaction = AbortedTransaction { producer_id, first: offset(first), last: offset(last) };
    (i16::from_be_bytes(*version) == VERSION)
        .then_some(Entry { transaction, stable: offset(stable) })
}

/// Adds the transactions with records in `from..to` to `found`. Returns whether the search is over,
/// because no later entry can have any.
pub(crate) fn collect(
    entries: &[Entry],
    from: Offset,
    to: Offset,
    found: &mut Vec<AbortedTransaction>,
) -> bool {
    let begin = entries.partition_point(|entry| entry.transaction.last < from);
    for Entry { transaction, stable } in entries.get(begin..).unwrap_or_default() {
        if transaction.first < to {
            found.push(*transaction);
        }
        if *stable >= to {
            return true;
        }
    }
    false
}

/// The aborted transactions of a segment.
#[derive(Debug, Default)]
pub(crate) struct Aborted(RwLock<State>);

#[derive(Debug, Default)]
struct State {
    place: Location,
    /// The list lacks the markers before this offset, and is in no file.
    unlisted: Option<Offset>,
    /// The first offset of the earliest transaction that was open at the segment's base offset, once
    /// that is known; [`Offset::MAX`] if there was none.
    first_open: Option<Offset>,
}

/// Where the list of a segment's aborted transactions is kept.
#[derive(Debug, Default)]
enum Location {
    #[default]
    Nowhere,
    /// The list of the active segment grows with it.
    InMemory(Arc<Vec<Entry>>),
    /// The list is in the file, and in memory while somebody uses it. `first` is the lowest first
    /// offset in it, once that is known.
    InFile { list: Weak<Vec<Entry>>, first: Option<Offset> },
}

/// What is known of a segment's aborted transactions without reading a file.
#[derive(Debug)]
pub(crate) enum CachedList {
    /// There is nothing of interest.
    Nothing,
    /// The complete list.
    List(Arc<Vec<Entry>>),
    /// The list has to be loaded.
    OnDisk,
    /// The markers before this offset have to be read from the batches.
    Unlisted(Offset),
}

impl Aborted {
    /// Adds a transaction whose marker was just appended to the segment.
    pub fn push(&self, entry: Entry) {
        let place = &mut self.0.write().place;
        match place {
            Location::InMemory(list) => Arc::make_mut(list).push(entry),
            Location::Nowhere | Location::InFile { .. } => {
                *place = Location::InMemory(Arc::new(vec![entry]));
            }
        }
    }

    /// Keeps a list in memory. It lacks the markers before `unlisted`.
    pub fn set(&self, list: Arc<Vec<Entry>>, unlisted: Option<Offset>) {
        let mut state = self.0.write();
        state.place = if list.is_empty() { Location::Nowhere } else { Location::InMemory(list) };
        state.unlisted = unlisted;
    }

    /// The list is in the file, or will be once the caller has written it.
    pub fn set_filed(&self, list: &Arc<Vec<Entry>>) {
        let first = list.iter().map(|entry| entry.transaction.first).min();
        let mut state = self.0.write();
        state.place = match first {
            None => Location::Nowhere,
            first => Location::InFile { list: Arc::downgrade(list), first },
        };
        state.unlisted = None;
    }

    /// There is a file, and nobody has read it yet.
    pub fn set_unread(&self) {
        self.0.write().place = Location::InFile { list: Weak::new(), first: None };
    }

    /// The list that is not in a file, and the offset before which it lacks markers.
    pub fn in_memory(&self) -> (Arc<Vec<Entry>>, Option<Offset>) {
        let state = self.0.read();
        match &state.place {
            Location::InMemory(list) => (list.clone(), state.unlisted),
            Location::Nowhere | Location::InFile { .. } => (Arc::default(), state.unlisted),
        }
    }

    /// The list of an active segment, if it is complete.
    pub fn complete(&self) -> Option<Arc<Vec<Entry>>> {
        let (list, unlisted) = self.in_memory();
        unlisted.is_none().then_some(list)
    }

    /// What can be said without reading a file about transactions with records in `from..to`.
    pub fn known(&self, from: Offset, to: Offset) -> CachedList {
        let state = self.0.read();
        match (&state.place, state.unlisted) {
            (_, Some(end)) if end > from => CachedList::Unlisted(end),
            (Location::Nowhere, _) => CachedList::Nothing,
            (Location::InFile { first: Some(first), .. }, _) if *first >= to => CachedList::Nothing,
            (Location::InMemory(list), _) => CachedList::List(list.clone()),
            (Location::InFile { list, .. }, _) => {
                list.upgrade().map_or(CachedList::OnDisk, CachedList::List)
            }
        }
    }

    /// The first offset of the earliest transaction that was open at the segment's base offset, or [`Offset::MAX`] if there was none.
    /// Calls `find` unless the answer is cached, and caches its result if it has one.
    pub fn first_open(&self, find: impl FnOnce() -> Option<Offset>) -> Option<Offset> {
        let known = self.0.read().first_open;
        known.or_else(|| find().inspect(|first| self.0.write().first_open = Some(*first)))
    }
}

#[cfg(test)]
mod tests;
