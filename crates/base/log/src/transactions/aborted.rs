//! The aborted transactions whose markers are in one segment, in memory and in the `.txnindex`
//! file.
//!
//! The file has Kafka's entries. Kafka ignores what follows the last whole entry, and there we
//! store the size of the segment and a checksum. They tell whether the file is damaged, and whether
//! an older version has changed the segment, because that does not know the file.
//!
//! A segment without aborted transactions has a file without entries. So a missing file says
//! nothing, and neither does one without a checksum: the markers are *unindexed* until a reader
//! needs them ([`super::search`]). Entries are sorted by their markers.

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
    pub first_offset: Offset,
    /// The offset of its marker.
    pub marker_offset: Offset,
}

/// An aborted transaction as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TxnIndexEntry {
    pub transaction: AbortedTransaction,
    /// All transactions that began before this offset had ended when this one was aborted. So a
    /// search for transactions before it can stop here.
    pub last_stable_offset: Offset,
}

/// A `.txnindex` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TxnIndexFile {
    pub entries: Vec<TxnIndexEntry>,
    /// The size of the segment when the file was written. Unknown if Kafka wrote it.
    pub segment_size: Option<u32>,
}

impl TxnIndexFile {
    /// Encodes a `.txnindex` file: Kafka's entries, followed by the segment's size and a checksum,
    /// which Kafka ignores.
    pub fn encode(entries: &[TxnIndexEntry], segment_size: u32) -> Vec<u8> {
        let mut file = Vec::with_capacity(entries.len() * ENTRY_LEN + TRAILER_LEN);
        for TxnIndexEntry {
            transaction,
            last_stable_offset,
        } in entries
        {
            let AbortedTransaction {
                producer_id,
                first_offset,
                marker_offset,
            } = transaction;
            file.extend_from_slice(&VERSION.to_be_bytes());
            for field in [
                producer_id.0,
                first_offset.0,
                marker_offset.0,
                last_stable_offset.0,
            ] {
                file.extend_from_slice(&field.to_be_bytes());
            }
        }

        file.extend_from_slice(&segment_size.to_be_bytes());
        let checksum = crc::crc32c(&file);
        file.extend_from_slice(&checksum.to_be_bytes());
        file
    }

    /// Parses a `.txnindex` file. Walser's files end with the segment's size and a checksum, and
    /// Kafka's do not. The error says what is wrong with the file.
    pub fn decode(file: &[u8]) -> Result<TxnIndexFile, &'static str> {
        let (chunks, trailer) = file.as_chunks::<ENTRY_LEN>();
        if file.is_empty() {
            return Err("it is empty");
        }

        let segment_size = match *trailer {
            [] => None,
            [a, b, c, d, ref checksum @ ..] if checksum.len() == 4 => {
                let checksummed_bytes = file.get(..file.len() - checksum.len()).unwrap_or_default();
                if crc::crc32c(checksummed_bytes).to_be_bytes() != *checksum {
                    return Err("its checksum does not match its content");
                }
                Some(u32::from_be_bytes([a, b, c, d]))
            }
            _ => return Err("it ends inside an entry"),
        };

        let mut entries: Vec<TxnIndexEntry> = Vec::with_capacity(chunks.len());
        for chunk in chunks {
            let entry = parse_entry(chunk).ok_or("an entry has an unknown version")?;
            let AbortedTransaction {
                first_offset,
                marker_offset,
                ..
            } = entry.transaction;
            let is_later = entries
                .last()
                .is_none_or(|previous| marker_offset > previous.transaction.marker_offset);
            if first_offset < Offset::ZERO || first_offset > marker_offset || !is_later {
                return Err("its offsets are not in order");
            }
            entries.push(entry);
        }
        Ok(TxnIndexFile {
            entries,
            segment_size,
        })
    }
}

/// Parses one entry of a `.txnindex` file. `None` if its version is unknown.
fn parse_entry(chunk: &[u8; ENTRY_LEN]) -> Option<TxnIndexEntry> {
    let (version, rest) = chunk.split_first_chunk()?;
    let (fields, _) = rest.as_chunks::<8>();
    let &[producer_id, first_offset, marker_offset, last_stable_offset] = fields else {
        return None;
    };
    let offset = |bytes| Offset(i64::from_be_bytes(bytes));
    let producer_id = ProducerId(i64::from_be_bytes(producer_id));
    let transaction = AbortedTransaction {
        producer_id,
        first_offset: offset(first_offset),
        marker_offset: offset(marker_offset),
    };
    (i16::from_be_bytes(*version) == VERSION).then_some(TxnIndexEntry {
        transaction,
        last_stable_offset: offset(last_stable_offset),
    })
}

/// Adds the aborted transactions in `entries` that have records in `from..to` to `aborted`. Returns
/// whether the search is over, because an entry's last stable offset shows that no later entry can
/// have any.
pub(crate) fn collect_aborted(
    entries: &[TxnIndexEntry],
    from: Offset,
    to: Offset,
    aborted: &mut Vec<AbortedTransaction>,
) -> bool {
    let first_index = entries.partition_point(|entry| entry.transaction.marker_offset < from);
    for TxnIndexEntry {
        transaction,
        last_stable_offset,
    } in entries.get(first_index..).unwrap_or_default()
    {
        if transaction.first_offset < to {
            aborted.push(*transaction);
        }
        if *last_stable_offset >= to {
            return true;
        }
    }
    false
}

/// The aborted transactions of a segment.
#[derive(Debug, Default)]
pub(crate) struct TxnIndex(RwLock<TxnIndexState>);

#[derive(Debug, Default)]
struct TxnIndexState {
    location: ListLocation,
    /// The list lacks the markers before this offset, and is in no file.
    unindexed_end: Option<Offset>,
    /// The first offset of the earliest transaction that was open at the segment's base offset,
    /// once that is known; [`Offset::MAX`] if there was none.
    first_open_at_base: Option<Offset>,
}

/// Where the list of a segment's aborted transactions is kept.
#[derive(Debug, Default)]
enum ListLocation {
    #[default]
    Empty,
    /// The list of the active segment grows with it.
    InMemory(Arc<Vec<TxnIndexEntry>>),
    /// The list is in the file, and in memory while somebody uses it. `min_first_offset` is the
    /// lowest first offset in it, once that is known.
    InFile {
        list: Weak<Vec<TxnIndexEntry>>,
        min_first_offset: Option<Offset>,
    },
}

/// What is known of a segment's aborted transactions without reading a file.
#[derive(Debug)]
pub(crate) enum CachedAborted {
    /// There is nothing of interest.
    NoneInRange,
    /// The complete list.
    List(Arc<Vec<TxnIndexEntry>>),
    /// The list has to be loaded.
    OnDisk,
    /// The markers before this offset have to be read from the batches.
    Unindexed(Offset),
}

impl TxnIndex {
    /// Adds an aborted transaction whose marker was just appended to the segment. Only the active
    /// segment gets appends, and its list is in memory unless it is empty.
    pub fn push(&self, entry: TxnIndexEntry) {
        let location = &mut self.0.write().location;
        match location {
            ListLocation::InMemory(list) => Arc::make_mut(list).push(entry),
            ListLocation::Empty | ListLocation::InFile { .. } => {
                *location = ListLocation::InMemory(Arc::new(vec![entry]));
            }
        }
    }

    /// Keeps a list in memory. It lacks the markers before `unindexed_end`.
    pub fn set_in_memory(&self, list: Arc<Vec<TxnIndexEntry>>, unindexed_end: Option<Offset>) {
        let mut state = self.0.write();
        state.location = if list.is_empty() {
            ListLocation::Empty
        } else {
            ListLocation::InMemory(list)
        };
        state.unindexed_end = unindexed_end;
    }

    /// Records that the segment's complete `list` of aborted transactions is in its `.txnindex`
    /// file, or will be once the caller has written it. The list then stays in memory only while
    /// somebody uses it.
    pub fn set_in_file(&self, list: &Arc<Vec<TxnIndexEntry>>) {
        let min_first_offset = list
            .iter()
            .map(|entry| entry.transaction.first_offset)
            .min();
        let mut state = self.0.write();
        state.location = match min_first_offset {
            None => ListLocation::Empty,
            min_first_offset => ListLocation::InFile {
                list: Arc::downgrade(list),
                min_first_offset,
            },
        };
        state.unindexed_end = None;
    }

    /// There is a file, and nobody has read it yet.
    pub fn set_file_unread(&self) {
        self.0.write().location = ListLocation::InFile {
            list: Weak::new(),
            min_first_offset: None,
        };
    }

    /// The segment's aborted transactions that are only in memory, and the offset before which that
    /// list lacks markers, if any. The list is empty if they are in the `.txnindex` file.
    pub fn in_memory(&self) -> (Arc<Vec<TxnIndexEntry>>, Option<Offset>) {
        let state = self.0.read();
        match &state.location {
            ListLocation::InMemory(list) => (list.clone(), state.unindexed_end),
            ListLocation::Empty | ListLocation::InFile { .. } => {
                (Arc::default(), state.unindexed_end)
            }
        }
    }

    /// The list of an active segment, if it is complete.
    pub fn complete_list(&self) -> Option<Arc<Vec<TxnIndexEntry>>> {
        let (list, unindexed_end) = self.in_memory();
        unindexed_end.is_none().then_some(list)
    }

    /// Says what is known, without reading a file, about the segment's aborted transactions with
    /// records in `from..to`: that there are none, their list, or where it has to be read from.
    pub fn lookup_cached(&self, from: Offset, to: Offset) -> CachedAborted {
        let state = self.0.read();
        match (&state.location, state.unindexed_end) {
            (_, Some(unindexed_end)) if unindexed_end > from => {
                CachedAborted::Unindexed(unindexed_end)
            }
            (ListLocation::Empty, _) => CachedAborted::NoneInRange,
            (
                ListLocation::InFile {
                    min_first_offset: Some(min_first_offset),
                    ..
                },
                _,
            ) if *min_first_offset >= to => CachedAborted::NoneInRange,
            (ListLocation::InMemory(list), _) => CachedAborted::List(list.clone()),
            (ListLocation::InFile { list, .. }, _) => list
                .upgrade()
                .map_or(CachedAborted::OnDisk, CachedAborted::List),
        }
    }

    /// The first offset of the earliest transaction that was open at the segment's base offset, or
    /// [`Offset::MAX`] if there was none. Calls `find` unless the answer is cached, and caches its
    /// result if it has one.
    pub fn first_open_at_base(&self, find: impl FnOnce() -> Option<Offset>) -> Option<Offset> {
        let cached = self.0.read().first_open_at_base;
        cached.or_else(|| find().inspect(|first| self.0.write().first_open_at_base = Some(*first)))
    }
}

#[cfg(test)]
mod tests;
