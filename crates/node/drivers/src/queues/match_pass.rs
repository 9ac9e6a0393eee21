//! Matches the new records of a partition against the key filters of all its queues, in one pass.
//!
//! One task at the leader reads each record once, and searches one trie of filters. It adds the
//! offset to a short list for each queue that matches, and wakes only those. So a record costs
//! nothing for a queue that does not want it.
//!
//! Invariant: a list has every match from its `complete_from` to the position of the pass. Nothing
//! is stored. A queue that is behind its list catches up with a filtered read.
//!
//! The lock of a pass is held for one step of matching, and no other is taken meanwhile.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use names::FilterTrie;
use parking_lot::Mutex;
use records::delivery::QueueId;
use records::{LeaderEpoch, Offset};
use replicas::Replicas;
use replicas::entries::RecordWindow;
use replicas::key_filters::{KeyFilters, KeySyntax};
use replicas::read::{Isolation, wait_for_records};
use replication::Partition;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// The most ranges of offsets in one list. Beyond it, the list forgets its oldest.
const LISTED_RANGES_MAX: usize = 256;

/// A step ends once it has added this many matches, because one record may match thousands of queues.
const MATCHES_PER_STEP_MAX: usize = 20_000;

/// The pause after a failed read.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A change of the leader wakes a pass, unless it comes just before the pass begins to wait.
const LEADER_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The passes of this node. Each lasts as long as it has a member.
#[derive(Debug, Default)]
pub(super) struct MatchPasses(Mutex<HashMap<PassId, Weak<MatchPass>>>);

/// A pass serves one leader epoch, so no truncation can change the offsets in its lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PassId {
    pub partition: QueueId,
    pub epoch: LeaderEpoch,
    pub isolation: Isolation,
}

#[derive(Debug)]
struct MatchPass {
    id: PassId,
    lists: Arc<Mutex<MatchLists>>,
    task: AbortHandle,
}

/// A queue's place in a pass. Dropping it leaves the pass.
#[derive(Debug)]
pub(super) struct PassMember {
    pass: Arc<MatchPass>,
    member_id: u64,
    filters: KeyFilters,
}

/// What a pass knows about the matches from some offset on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextMatches {
    /// The list says nothing about the offsets below `end`.
    Unknown { end: Offset },
    /// The list has `count` matches, and none below `first`.
    Listed { first: Offset, count: i64 },
    /// No offset below `end` matches, and the pass has not read further.
    Absent { end: Offset },
}

#[derive(Debug, Default)]
struct MatchLists {
    /// All records below this offset are matched.
    position: Offset,
    /// The ids of the members that have each filter.
    filters: FilterTrie<BTreeSet<u64>, KeySyntax>,
    by_member: BTreeMap<u64, MatchList>,
    next_member_id: u64,
    /// The pass reads no more. A replica that moves to another log directory can end a pass within
    /// its epoch.
    has_ended: bool,
}

#[derive(Debug)]
struct MatchList {
    complete_from: Offset,
    /// In ascending order.
    matches: VecDeque<Range<Offset>>,
    wakeup: Arc<Notify>,
}

impl MatchPasses {
    /// Adds a queue to the pass `id` over `partition`, and starts that pass if there is none. `wakeup`
    /// is notified when the queue has a new match, and when this node stops leading.
    pub(super) fn join(
        &self,
        replicas: &Arc<Replicas>,
        id: PassId,
        partition: &Arc<Partition>,
        filters: KeyFilters,
        wakeup: Arc<Notify>,
    ) -> PassMember {
        let mut passes = self.0.lock();
        let existing = passes.get(&id).and_then(Weak::upgrade);
        let pass = existing
            .filter(|pass| pass.is_running())
            .unwrap_or_else(|| {
                // Before the map grows, drop the passes that have ended.
                if passes.len() == passes.capacity() {
                    passes.retain(|_, pass| pass.strong_count() > 0);
                }
                let pass = Arc::new(MatchPass::start(id, replicas, partition));
                passes.insert(id, Arc::downgrade(&pass));
                pass
            });
        drop(passes);

        let member_id = pass.lists.lock().add_member(&filters, wakeup);
        PassMember {
            pass,
            member_id,
            filters,
        }
    }
}

impl MatchPass {
    /// Starts a pass at the end of the partition.
    fn start(id: PassId, replicas: &Arc<Replicas>, partition: &Arc<Partition>) -> MatchPass {
        let lists = Arc::new(Mutex::new(MatchLists {
            position: id.isolation.readable_end(partition),
            ..MatchLists::default()
        }));
        let pass = follow_partition(id, replicas.clone(), partition.clone(), lists.clone());
        let task = replicas.node.env.supervisor.spawn(pass).abort_handle();
        MatchPass { id, lists, task }
    }

    fn is_running(&self) -> bool {
        !self.lists.lock().has_ended
    }
}

impl Drop for MatchPass {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Matches the records of `partition` as they come, while this node leads it in the pass's epoch.
async fn follow_partition(
    id: PassId,
    replicas: Arc<Replicas>,
    partition: Arc<Partition>,
    lists: Arc<Mutex<MatchLists>>,
) {
    let is_leading =
        || partition.is_leader() && !partition.is_stopped() && partition.leader_epoch() == id.epoch;
    while is_leading() {
        let high_watermarks = [(partition.clone(), partition.high_watermark())];
        let from = lists.lock().position;
        if from >= id.isolation.readable_end(&partition) {
            env::clock::timeout(LEADER_CHECK_PERIOD, wait_for_records(&high_watermarks)).await;
            continue;
        }

        match replicas.read_entries(&partition, from, id.isolation).await {
            Ok(window) if !window.offsets.is_empty() => {
                while lists.lock().add_window(&window, partition.log_start()) < window.offsets.end {
                    tokio::task::yield_now().await;
                }
                tokio::task::coop::consume_budget().await;
            }
            Ok(_) | Err(_) => env::clock::sleep(RETRY_BACKOFF).await,
        }
    }

    let mut lists = lists.lock();
    lists.has_ended = true;
    for list in lists.by_member.values() {
        list.wakeup.notify_one();
    }
}

impl PassMember {
    /// Whether it belongs to the pass `id`, and that still runs.
    pub(super) fn is_in(&self, id: PassId) -> bool {
        self.pass.id == id && self.pass.is_running()
    }

    /// The matches from `from` on. The list forgets the earlier ones.
    pub(super) fn next_matches(&self, from: Offset) -> NextMatches {
        self.pass.lists.lock().next_matches(self.member_id, from)
    }
}

impl Drop for PassMember {
    fn drop(&mut self) {
        let mut lists = self.pass.lists.lock();
        lists.remove_member(self.member_id, &self.filters);
    }
}

impl MatchLists {
    /// Adds a list that begins at the position of the pass, and returns its member's id.
    fn add_member(&mut self, filters: &KeyFilters, wakeup: Arc<Notify>) -> u64 {
        let member_id = self.next_member_id;
        self.next_member_id += 1;
        for filter in filters.iter() {
            self.filters.update(filter, |members| {
                members.get_or_insert_default().insert(member_id)
            });
        }

        let list = MatchList {
            complete_from: self.position,
            matches: VecDeque::new(),
            wakeup,
        };
        self.by_member.insert(member_id, list);
        member_id
    }

    fn remove_member(&mut self, member_id: u64, filters: &KeyFilters) {
        self.by_member.remove(&member_id);
        for filter in filters.iter() {
            self.filters.update(filter, |members| {
                if let Some(member_ids) = members {
                    member_ids.remove(&member_id);
                }
                members.take_if(|member_ids| member_ids.is_empty());
            });
        }
    }

    /// Matches the records of `window` from the position of the pass on, for one step, and returns
    /// the new position. Wakes the members whose lists were empty. The others have work already.
    fn add_window(&mut self, window: &RecordWindow, log_start: Offset) -> Offset {
        let from = std::mem::replace(&mut self.position, window.offsets.end);
        if from < log_start {
            // Retention has overtaken the pass. Each queue has to find and count its own loss.
            for list in self.by_member.values_mut() {
                list.complete_from = list.complete_from.max(self.position);
                list.matches.clear();
                list.wakeup.notify_one();
            }
            return self.position;
        }

        let mut match_count = 0;
        let first = window.entries.partition_point(|entry| entry.offset < from);
        for entry in &window.entries[first..] {
            if match_count >= MATCHES_PER_STEP_MAX {
                self.position = entry.offset;
                break;
            }
            let Some(key) = entry.record().key.and_then(|key| str::from_utf8(key).ok()) else {
                continue;
            };
            self.filters.for_each_match(key, &mut |member_ids| {
                match_count += member_ids.len();
                for member_id in member_ids {
                    if let Some(list) = self.by_member.get_mut(member_id) {
                        list.add(entry.offset);
                    }
                }
            });
        }
        self.position
    }

    fn next_matches(&mut self, member_id: u64, from: Offset) -> NextMatches {
        let Some(list) = self.by_member.get_mut(&member_id) else {
            unreachable!("a member has its list until it is dropped");
        };
        if from < list.complete_from {
            let end = list.complete_from;
            return NextMatches::Unknown { end };
        }

        list.complete_from = from;
        list.matches.retain_mut(|matches| {
            matches.start = matches.start.max(from);
            !matches.is_empty()
        });
        let Some(first) = list.matches.front().map(|matches| matches.start) else {
            let end = self.position.max(from);
            return NextMatches::Absent { end };
        };
        let lengths = list.matches.iter().map(|range| range.end - range.start);
        let count = lengths.sum();
        NextMatches::Listed { first, count }
    }
}

impl MatchList {
    fn add(&mut self, offset: Offset) {
        // A queue reads whole windows, so it can be ahead of the pass.
        if offset < self.complete_from {
            return;
        }

        match self.matches.back_mut() {
            // Two filters of a member may match the same record.
            Some(last) if offset <= last.end => last.end = offset.next(),
            Some(_) => self.matches.push_back(offset..offset.next()),
            None => {
                self.matches.push_back(offset..offset.next());
                self.wakeup.notify_one();
            }
        }

        if self.matches.len() > LISTED_RANGES_MAX
            && let Some(oldest) = self.matches.pop_front()
        {
            self.complete_from = oldest.end;
        }
    }
}

#[cfg(test)]
mod tests {
    use records::{Batch, BatchBuilder, Codec, Timestamp};
    use replicas::entries::Entry;

    use super::*;

    #[test]
    fn a_window_that_matches_many_queues_takes_several_steps() {
        let mut lists = MatchLists::default();
        let filters = KeyFilters::new(["jobs/+"]).unwrap();
        let members =
            Vec::from_iter((0..1_000).map(|_| lists.add_member(&filters, Arc::default())));

        let mut builder = BatchBuilder::new(Codec::None);
        builder.push(Timestamp(0), Some(b"jobs/1"), None, &[]);
        let batch = builder.build().unwrap();
        let bytes = batch.slice_ref(Batch::parse(&batch).unwrap().record_section());
        let entry = |offset| Entry {
            offset: Offset(offset),
            timestamp: Timestamp(0),
            bytes: bytes.clone(),
        };
        let window = RecordWindow {
            offsets: Offset::ZERO..Offset(50),
            entries: (0..50).map(entry).collect(),
            retained_bytes: 0,
        };

        let positions = [(); 3].map(|()| lists.add_window(&window, Offset::ZERO).0);
        assert_eq!(positions, [20, 40, 50]);
        let first = Offset::ZERO;
        assert_eq!(
            lists.next_matches(members[999], first),
            NextMatches::Listed { first, count: 50 }
        );
    }
}
