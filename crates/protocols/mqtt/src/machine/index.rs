//! Indexes where the topic filters of persistent sessions have matched, so that a client that was
//! offline for a day reads little.
//!
//! Invariant: a filter's spans may cover too much, but they leave out no match from `from` to the
//! end of the scan. A checkpoint stores all changed filters before the scanned offsets, and a new
//! leader scans again from those. A checkpoint that takes several steps stores the offsets of its
//! beginning, so a stored filter can be ahead of the stored scan, but never behind it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use gateway::PartitionId;
use names::FilterTrie;
use serde::{Deserialize, Serialize};

use super::changes::{Changes, FILTER, SCANNED, decode_with_trailer, encode};
use super::kept::RetainedMessage;
use super::message::{Epochs, PartitionOffsets, partition_value};
use super::session::{Progress, Subscription};

/// The most spans of a filter in a partition. Beyond it, the oldest two become one.
const SPANS_MAX: usize = 64;
/// Matches that are closer share a span, because one read covers them anyway.
const GAP_MIN: i64 = 64;
/// The most filters that one step of a checkpoint stores. The shard is locked meanwhile.
pub(super) const FILTERS_PER_STEP_MAX: usize = 256;

/// A record of a mapped partition.
#[derive(Debug)]
pub struct ScannedRecord<'a> {
    /// Its offset.
    pub offset: i64,
    /// Its name.
    pub name: std::borrow::Cow<'a, str>,
    /// Its message, if that is to be retained.
    pub retainable: Option<Box<Retainable>>,
}

/// A message with the retain flag.
#[derive(Debug)]
pub struct Retainable {
    /// The shard of its name.
    pub shard: i32,
    /// The message.
    pub retained: RetainedMessage,
    /// The time of this scan.
    pub now_ms: i64,
}

/// What waits for a session in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The partition.
    pub partition: PartitionId,
    /// No cursor is below it.
    pub first: i64,
    /// Below `indexed_end`, only these offsets can have a message with QoS 1 or 2. They are sorted
    /// by their start.
    pub spans: Vec<Range<i64>>,
    /// Nothing is known from here on.
    pub indexed_end: i64,
}

/// What waits for one subscription in one partition.
#[derive(Clone, Copy, Debug)]
pub struct PendingMessages {
    /// The partition.
    pub partition: PartitionId,
    /// No message waits below this offset.
    pub first: i64,
    /// How many wait.
    pub count: u64,
    /// The cursor is among matches with other names between them, so that fewer may wait.
    pub is_estimate: bool,
}

#[derive(Debug, Default)]
pub(super) struct FilterIndex {
    scan_state: ScanState,
    /// Matching changes a filter's spans, and never the shape of the trie.
    filters: FilterTrie<RefCell<IndexedFilter>>,
    changed: BTreeSet<Arc<str>>,
    is_scan_dirty: bool,
    /// Where the scan of each partition ended at the last checkpoint.
    stored_ends: BTreeMap<PartitionId, i64>,
    pending_checkpoint: Option<PendingCheckpoint>,
    /// A scan was moved back, or a partition has lost its prefix. The stored offsets are then wrong
    /// and not only old, so the next step of a checkpoint stores everything.
    is_stored_scan_invalid: bool,
}

/// A checkpoint that has not stored everything yet.
#[derive(Debug)]
struct PendingCheckpoint {
    /// The filters that had changed at its beginning, and are not stored yet.
    filters: BTreeSet<Arc<str>>,
    /// The scan at its beginning, unless that was stored already.
    scan: Option<ScanSnapshot>,
}

#[derive(Debug)]
struct ScanSnapshot {
    /// The encoded [`ScanState`].
    value: Vec<u8>,
    ends: BTreeMap<PartitionId, i64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct ScanState {
    /// When the list of mapped partitions was last known to be complete.
    checked_ms: Option<i64>,
    /// The prefix of each mapped topic at `checked_ms`.
    rules: Prefixes,
    /// For each partition, the offsets that were scanned under its present prefix. The scan goes on
    /// at the range's end.
    offsets: BTreeMap<PartitionId, Range<i64>>,
    /// The present prefix of each partition.
    prefixes: BTreeMap<PartitionId, Arc<str>>,
    /// For each partition, the first leader epoch that the shard has recorded, and the epoch of its
    /// offsets. They are stored in the trailer.
    #[serde(skip)]
    epochs: BTreeMap<PartitionId, (i32, i32)>,
}

/// The MQTT prefix of each mapped topic, by the topic's name.
pub type Prefixes = BTreeMap<Arc<str>, Arc<str>>;

/// Where the scan of a new partition begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScanStart {
    /// The shard has never scanned anything.
    Unknown,
    /// The mapping was added after this time. Older records are not for subscribers.
    Since(i64),
    /// The partition is newer than its mapping, so all its records count.
    Start,
}

/// A filter in the index, with the offsets at which it has matched.
#[derive(Debug)]
struct IndexedFilter {
    filter: Arc<str>,
    subscription_count: usize,
    is_changed: bool,
    /// Sorted by partition. A missing partition was mapped later, and has had no match.
    matches: Vec<(PartitionId, Matches)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Matches {
    /// Nothing is known about matches below this offset.
    from: i64,
    spans: Vec<Range<i64>>,
    /// The number of matches in each span. They are stored in the trailer.
    #[serde(skip)]
    counts: Vec<u64>,
}

impl IndexedFilter {
    fn matches_in(&mut self, partition: PartitionId) -> &mut Matches {
        let index = self
            .matches
            .binary_search_by_key(&partition, |(id, _)| *id)
            .unwrap_or_else(|index| {
                self.matches.insert(index, (partition, Matches::default()));
                index
            });
        let (_, matches) = &mut self.matches[index];
        matches
    }
}

impl Matches {
    /// Records that a filter has matched at `offset`, by extending the last offset range (span) or
    /// starting a new one. Beyond `SPANS_MAX`, it merges the oldest two spans.
    fn add(&mut self, offset: i64) {
        // A record that is scanned again must not be counted twice.
        let is_new = self.spans.last().is_none_or(|span| offset >= span.end);
        // Nor may it widen the last span over all that lies in between.
        if !is_new && self.spans.iter().any(|span| span.contains(&offset)) {
            return;
        }

        match self.spans.last_mut() {
            Some(last) if offset >= last.end + GAP_MIN => self.spans.push(offset..offset + 1),
            // After a replay, the spans can be ahead of the scan.
            Some(last) => *last = last.start.min(offset)..last.end.max(offset + 1),
            None => self.spans.push(offset..offset + 1),
        }

        self.counts.resize(self.spans.len(), 0);
        self.counts[self.spans.len() - 1] += u64::from(is_new);
        if self.spans.len() > SPANS_MAX {
            let count = self.counts.remove(0);
            self.counts[0] += count;
            let oldest = self.spans.remove(0);
            self.spans[0].start = oldest.start.min(self.spans[0].start);
        }
    }
}

impl FilterIndex {
    pub(super) fn replay_scanned(&mut self, value: Option<&[u8]>) {
        let (scanned, epochs) = value.and_then(decode_with_trailer).unwrap_or_default();
        self.scan_state = ScanState { epochs, ..scanned };
        self.stored_ends = self.scan_ends();
    }

    /// Applies a record of the state log to the index of the offset ranges (spans) in which each
    /// topic filter has matched. It replaces the filter's entry, or removes it for a tombstone.
    ///
    /// The number of matches in each span is stored after the spans. Older records lack it, and
    /// count one match per span.
    pub(super) fn replay_filter(&mut self, filter: &str, value: Option<&[u8]>) {
        type Stored = (Vec<(PartitionId, Matches)>, Vec<Vec<u64>>);
        let tracked = value
            .and_then(decode_with_trailer)
            .map(|(mut matches, counts): Stored| {
                let mut counts = counts.into_iter();
                for (_, in_partition) in &mut matches {
                    in_partition.counts = counts.next().unwrap_or_default();
                    in_partition.counts.resize(in_partition.spans.len(), 1);
                }
                RefCell::new(IndexedFilter {
                    filter: filter.into(),
                    subscription_count: 0,
                    is_changed: false,
                    matches,
                })
            });

        // List the filter in `changed`, so that `finish_replay` checks whether a session still uses
        // it.
        match &tracked {
            Some(indexed) => self.changed.insert(indexed.borrow().filter.clone()),
            None => self.changed.remove(filter),
        };
        self.filters.update(filter, |value| *value = tracked);
    }

    /// Ends the replay of the state log, once the subscriptions of all sessions are counted. It
    /// removes the filters that no session uses.
    ///
    /// `changed` keeps the filters that the next checkpoint has to write: the removed ones, and
    /// those that differ from their stored record.
    pub(super) fn finish_replay(&mut self) {
        self.changed.retain(|filter| {
            self.filters.update(filter, |value| {
                value.take_if(|indexed| indexed.get_mut().subscription_count == 0);
                value
                    .as_mut()
                    .is_none_or(|indexed| indexed.get_mut().is_changed)
            })
        });
    }

    /// Counts one more subscription with this topic filter. The index records the offsets at which
    /// each filter matches. For a new filter, it does so from the offset up to which each partition
    /// has been read.
    pub(super) fn track(&mut self, filter: &str) {
        self.filters.update(filter, |value| {
            let tracked = value.get_or_insert_with(|| {
                let filter: Arc<str> = filter.into();
                self.changed.insert(filter.clone());
                let unscanned_matches = |scanned: &Range<i64>| Matches {
                    from: scanned.end,
                    ..Matches::default()
                };
                let matches = self
                    .scan_state
                    .offsets
                    .iter()
                    .map(|(id, scanned)| (*id, unscanned_matches(scanned)))
                    .collect();
                RefCell::new(IndexedFilter {
                    filter,
                    subscription_count: 0,
                    is_changed: true,
                    matches,
                })
            });
            tracked.get_mut().subscription_count += 1;
        });
    }

    /// Counts one subscription fewer with this filter, and removes the filter with its last one.
    pub(super) fn untrack(&mut self, filter: &str) {
        self.filters.update(filter, |value| {
            let Some(tracked) = value.as_mut().map(RefCell::get_mut) else {
                return;
            };
            tracked.subscription_count -= 1;
            let is_unused = tracked.subscription_count == 0;
            let unused = value.take_if(|_| is_unused);
            self.changed
                .extend(unused.map(|indexed| indexed.into_inner().filter));
        });
    }

    /// Forgets the offset ranges (spans) in which a topic filter has matched before a session's
    /// `cursors`. It does nothing if the filter has other subscriptions, which may still need them.
    pub(super) fn prune(&mut self, filter: &str, cursors: &PartitionOffsets) {
        self.filters.update(filter, |value| {
            let Some(indexed) = value
                .as_mut()
                .map(RefCell::get_mut)
                .filter(|indexed| indexed.subscription_count == 1)
            else {
                return;
            };
            for (partition, matches) in &mut indexed.matches {
                let cursor = partition_value(cursors, *partition).unwrap_or(0);
                let consumed_spans = matches
                    .spans
                    .iter()
                    .take_while(|span| span.end <= cursor)
                    .count();
                matches.counts.drain(..consumed_spans);
                // The index knows nothing about matches below `from`.
                matches.from = matches
                    .spans
                    .drain(..consumed_spans)
                    .map(|span| span.end)
                    .fold(matches.from, i64::max);
            }
        });
    }

    /// For each partition that the shard has read, the offset ranges (spans) after a session's
    /// `cursors` in which these subscriptions can have messages. A returning client reads only
    /// those.
    pub(super) fn backlog<'a>(
        &self,
        subscriptions: impl Iterator<Item = &'a Subscription>,
        cursors: &PartitionOffsets,
    ) -> Vec<Backlog> {
        let subscriptions = Vec::from_iter(subscriptions);
        let of_partition = |(&partition, scanned): (&PartitionId, &Range<i64>)| {
            let spans = subscriptions
                .iter()
                .flat_map(|subscription| self.spans(subscription, cursors, partition));
            let mut spans = Vec::from_iter(spans);
            spans.sort_unstable_by_key(|span| span.start);
            Backlog {
                partition,
                first: scanned.start,
                spans,
                indexed_end: scanned.end,
            }
        };
        self.scan_state.offsets.iter().map(of_partition).collect()
    }

    /// The offset ranges of a partition in which a subscription can have undelivered messages. They
    /// begin no earlier than the session's cursor, the subscription's start (`since`), and the
    /// first offset that the shard has read.
    pub(super) fn spans(
        &self,
        subscription: &Subscription,
        cursors: &PartitionOffsets,
        partition: PartitionId,
    ) -> Vec<Range<i64>> {
        let entry = self
            .filters
            .get(&subscription.filter)
            .zip(self.scan_state.offsets.get(&partition));
        let Some((tracked, scanned)) = entry else {
            return Vec::new();
        };
        let lower_bounds =
            [cursors, &subscription.since].map(|offsets| partition_value(offsets, partition));
        let start = lower_bounds
            .into_iter()
            .flatten()
            .fold(scanned.start, i64::max);

        let tracked = tracked.borrow();
        let matches = tracked.matches.iter().filter(|(id, _)| *id == partition);
        // The index has no data for this filter below `from`, so any offset there can be a match.
        let spans = matches.flat_map(|(_, matches)| {
            std::iter::once(0..matches.from).chain(matches.spans.iter().cloned())
        });
        spans
            .map(|span| span.start.max(start)..span.end)
            .filter(|span| !span.is_empty())
            .collect()
    }

    /// Counts the undelivered messages of a subscription, for each partition that has some. It uses
    /// the offset ranges (spans) in which the filter has matched, each with its number of matches.
    ///
    /// The count is an estimate if the session's cursor is inside a span that also has other
    /// records.
    pub(super) fn pending_messages(
        &self,
        subscription: &Subscription,
        cursors: &PartitionOffsets,
    ) -> Vec<PendingMessages> {
        let Some(tracked) = self.filters.get(&subscription.filter) else {
            return Vec::new();
        };
        let in_partition = |(partition, matches): &(PartitionId, Matches)| {
            let scan_start = self
                .scan_state
                .offsets
                .get(partition)
                .map_or(0, |scanned| scanned.start);
            let lower_bounds =
                [cursors, &subscription.since].map(|offsets| partition_value(offsets, *partition));
            let start = lower_bounds
                .into_iter()
                .flatten()
                .fold(scan_start, i64::max);
            let mut spans = matches
                .spans
                .iter()
                .zip(&matches.counts)
                .filter(|(span, _)| span.end > start)
                .peekable();
            let (span, count) = *spans.peek()?;
            Some(PendingMessages {
                partition: *partition,
                first: span.start.max(start),
                is_estimate: span.start < start && *count < (span.end - span.start).unsigned_abs(),
                count: spans
                    .map(|(span, count)| (span.end - start).unsigned_abs().min(*count))
                    .sum(),
            })
        };
        tracked
            .borrow()
            .matches
            .iter()
            .filter_map(in_partition)
            .collect()
    }

    /// The prefix under which the records of a partition were scanned.
    pub(super) fn prefix(&self, partition: PartitionId) -> Option<&str> {
        self.scan_state
            .prefixes
            .get(&partition)
            .map(|prefix| &**prefix)
    }

    /// Whether the MQTT topic prefix that is mapped to a partition has changed since the shard read
    /// it. `prefix` is the present one, or `None` if the partition is no longer mapped.
    pub(super) fn has_prefix_changed(
        &self,
        partition: PartitionId,
        prefix: Option<&Arc<str>>,
    ) -> bool {
        self.scan_state
            .prefixes
            .get(&partition)
            .is_some_and(|scanned_prefix| Some(scanned_prefix) != prefix)
    }

    /// The leader epoch of the scanned offsets in each partition that has one.
    pub(super) fn epochs(&self) -> impl Iterator<Item = (PartitionId, i32)> {
        self.scan_state
            .epochs
            .iter()
            .map(|(partition, (_, newest))| (*partition, *newest))
    }

    pub(super) fn epoch(&self, partition: PartitionId) -> Option<i32> {
        self.scan_state
            .epochs
            .get(&partition)
            .map(|(_, newest)| *newest)
    }

    /// The leader epochs of a session's offsets. A cursor that was stored without an epoch gets the
    /// first one that the shard has recorded. A partition without a cursor gets the shard's present
    /// epoch.
    pub(super) fn epochs_of(&self, progress: &Progress) -> Epochs {
        let default_epoch = |(&partition, &(first, newest)): (&PartitionId, &(i32, i32))| {
            (
                partition,
                partition_value(&progress.cursors, partition).map_or(newest, |_| first),
            )
        };
        let epochs = self
            .scan_state
            .epochs
            .iter()
            .map(default_epoch)
            .chain(progress.epochs.iter().copied());
        epochs.collect::<BTreeMap<_, _>>().into_iter().collect()
    }

    pub(super) fn set_epoch(&mut self, partition: PartitionId, epoch: i32) {
        let (_, newest) = self
            .scan_state
            .epochs
            .entry(partition)
            .or_insert((epoch, epoch));
        *newest = epoch;
        self.is_scan_dirty = true;
    }

    /// For each partition, where its scan began and where it goes on.
    pub(super) fn scanned_ranges(&self) -> &BTreeMap<PartitionId, Range<i64>> {
        &self.scan_state.offsets
    }

    pub(super) fn is_ready(&self) -> bool {
        self.scan_state.checked_ms.is_some()
    }

    pub(super) fn scan_start(&self, topic: &str) -> ScanStart {
        match self.scan_state.checked_ms {
            _ if self.scan_state.rules.contains_key(topic) => ScanStart::Start,
            Some(checked_ms) => ScanStart::Since(checked_ms),
            None => ScanStart::Unknown,
        }
    }

    /// Sets the MQTT topic prefix that is mapped to a partition. A record's MQTT topic is that
    /// prefix and its key, so a new prefix renames all earlier records. They are then no longer
    /// delivered: the indexed range restarts at its end.
    pub(super) fn set_prefix(&mut self, partition: PartitionId, prefix: &Arc<str>) {
        let ScanState {
            offsets, prefixes, ..
        } = &mut self.scan_state;
        let Some(offsets) = offsets.get_mut(&partition) else {
            return;
        };
        let old_prefix = prefixes.insert(partition, prefix.clone());
        if old_prefix.is_some_and(|old_prefix| old_prefix != *prefix) {
            offsets.start = offsets.end;
            self.is_stored_scan_invalid = true;
            self.is_scan_dirty = true;
        }
    }

    /// Updates the index to the present topic mappings. `mapped` has the MQTT topic prefix of each
    /// mapped partition, and `prefixes` that of each Kafka topic. Other partitions are forgotten.
    ///
    /// Once every mapped partition has a scan position, this records the mappings and the time.
    /// They decide where the scan of a later partition begins.
    pub(super) fn update_mappings(
        &mut self,
        mapped: &BTreeMap<PartitionId, Arc<str>>,
        prefixes: &Prefixes,
        now_ms: i64,
        changes: &mut Changes,
    ) {
        let previous_count = self.scan_state.offsets.len();
        self.scan_state
            .offsets
            .retain(|partition, _| mapped.contains_key(partition));
        self.scan_state
            .prefixes
            .retain(|partition, _| mapped.contains_key(partition));
        self.scan_state
            .epochs
            .retain(|partition, _| mapped.contains_key(partition));
        if self.scan_state.offsets.len() < previous_count {
            self.is_stored_scan_invalid = true;
            self.is_scan_dirty = true;
        }
        for (partition, prefix) in mapped {
            self.set_prefix(*partition, prefix);
        }

        if self.scan_state.offsets.len() == mapped.len() {
            let is_first = self.scan_state.checked_ms.replace(now_ms).is_none();
            if is_first || self.scan_state.rules != *prefixes {
                self.scan_state.rules = prefixes.clone();
                self.is_scan_dirty = true;
                self.checkpoint(changes);
            }
        }
    }

    /// Starts the scan of a partition at `offset`, or moves it back there after a truncation.
    pub(super) fn start_scan(&mut self, partition: PartitionId, offset: i64) {
        let scanned = self
            .scan_state
            .offsets
            .entry(partition)
            .or_insert(offset..offset);
        *scanned = scanned.start.min(offset)..scanned.end.min(offset);
        self.is_stored_scan_invalid = true;
        self.is_scan_dirty = true;
    }

    /// Records in the index at which offsets each topic filter matches `records`. Then it moves the
    /// partition's scan position to the offset `end`.
    pub(super) fn index_records(
        &mut self,
        partition: PartitionId,
        records: &[ScannedRecord<'_>],
        end: i64,
    ) {
        for record in records.iter().take_while(|_| !self.filters.is_empty()) {
            self.filters.for_each_match(&record.name, &mut |tracked| {
                let mut tracked = tracked.borrow_mut();
                tracked.matches_in(partition).add(record.offset);
                if !tracked.is_changed {
                    tracked.is_changed = true;
                    self.changed.insert(tracked.filter.clone());
                }
            });
        }
        self.scan_state
            .offsets
            .entry(partition)
            .and_modify(|scanned| scanned.end = end);
        self.is_scan_dirty = true;
    }

    /// Writes the index to the state log: first the match ranges of each topic filter that has
    /// changed, then the offsets up to which the partitions were read. In that order, a new leader
    /// that resumes from those offsets misses no match.
    pub(super) fn checkpoint(&mut self, changes: &mut Changes) {
        // A checkpoint that is under way has filters that no later one would store.
        self.store_pending(usize::MAX, changes);
        self.begin_checkpoint();
        self.store_pending(usize::MAX, changes);
        self.is_stored_scan_invalid = false;
    }

    pub(super) fn has_pending_checkpoint(&self) -> bool {
        self.pending_checkpoint.is_some()
    }

    /// Begins a checkpoint, which [`FilterIndex::continue_checkpoint`] writes in steps. None may be
    /// under way.
    pub(super) fn begin_checkpoint(&mut self) {
        let is_scan_dirty = std::mem::take(&mut self.is_scan_dirty);
        let scan = is_scan_dirty.then(|| ScanSnapshot {
            value: encode(&(&self.scan_state, &self.scan_state.epochs)),
            ends: self.scan_ends(),
        });
        self.pending_checkpoint = Some(PendingCheckpoint {
            filters: std::mem::take(&mut self.changed),
            scan,
        });
    }

    /// Writes the next part of the checkpoint that is under way, if there is one.
    pub(super) fn continue_checkpoint(&mut self, changes: &mut Changes) {
        if self.is_stored_scan_invalid && self.has_pending_checkpoint() {
            self.checkpoint(changes);
        } else {
            self.store_pending(FILTERS_PER_STEP_MAX, changes);
        }
    }

    /// Stores up to `filters_max` filters of the pending checkpoint, and after the last one its
    /// scan.
    fn store_pending(&mut self, filters_max: usize, changes: &mut Changes) {
        let Some(mut pending) = self.pending_checkpoint.take() else {
            return;
        };
        for filter in std::iter::from_fn(|| pending.filters.pop_first()).take(filters_max) {
            self.store_filter(&filter, changes);
        }

        if !pending.filters.is_empty() {
            self.pending_checkpoint = Some(pending);
        } else if let Some(ScanSnapshot { value, ends }) = pending.scan {
            changes.put_encoded(SCANNED, "", Some(value));
            self.stored_ends = ends;
        }
    }

    /// Stores the present matches of a filter, or a tombstone if no session has it any more.
    fn store_filter(&mut self, filter: &str, changes: &mut Changes) {
        self.filters
            .update(filter, |value| match value.as_mut().map(RefCell::get_mut) {
                Some(tracked) => {
                    tracked.is_changed = false;
                    tracked
                        .matches
                        .retain(|(partition, _)| self.scan_state.offsets.contains_key(partition));
                    let counts =
                        Vec::from_iter(tracked.matches.iter().map(|(_, matches)| &matches.counts));
                    changes.put(FILTER, filter, &(&tracked.matches, counts));
                }
                None => changes.delete(FILTER, filter),
            });
    }

    fn scan_ends(&self) -> BTreeMap<PartitionId, i64> {
        self.scan_state
            .offsets
            .iter()
            .map(|(id, scanned)| (*id, scanned.end))
            .collect()
    }

    /// The offset from which a new leader would scan a partition.
    pub(super) fn stored_scan_end(&self, partition: PartitionId) -> Option<i64> {
        Some(
            self.scan_state
                .offsets
                .get(&partition)?
                .end
                .min(*self.stored_ends.get(&partition)?),
        )
    }
}
