//! One partition of the state topic: replays its records, and passes requests and the time to its
//! parts.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use broker::claims::Claimant;
use broker::coordinator::Accounts;
use gateway::PartitionId;

use super::changes::{
    Changes, DELETED, FILTER, MEMBER, OWNER, PROGRESS, RETAINED, RETIRED, SCANNED, SESSION, SHARE,
    Work,
};
use super::index::{Prefixes, Retainable, ScanStart, ScannedRecord};
use super::kept::RetainedMessage;
use super::life::SessionTable;
use super::request::{Limits, Reply, Request, ShardStats};
use super::retained::RetainedStore;
use super::session::SessionHolder;
use super::shares::{Generation, SharedSubscriptions};
use super::view::SessionView;

/// How often the index is stored. A new leader scans the records of this time again.
const CHECKPOINT_MS: i64 = 10_000;

/// Stands for one load of a partition. A failed append ends it, and the partition is then loaded
/// again in the same leader epoch.
#[derive(Clone, Debug)]
pub struct ShardLoad(Weak<()>);

impl ShardLoad {
    /// Whether the [`SessionShard`] of this load still exists.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.0.strong_count() > 0
    }
}

/// The sessions, retained messages and shared subscriptions of one partition.
#[derive(Debug, Default)]
pub struct SessionShard {
    /// Keeps its [`ShardLoad`] current. It comes first, so that it is dropped before the tables.
    load: Arc<()>,
    table: SessionTable,
    retained: RetainedStore,
    shares: SharedSubscriptions,
    /// The unfinished work that the replay has found. The first tick starts it.
    replayed_work: Vec<Work>,
    checkpoint_ms: i64,
    /// Retention waits for the next checkpoint.
    is_checkpoint_requested: Cell<bool>,
}

impl SessionShard {
    /// An empty shard that follows the users of a cluster.
    #[must_use]
    pub fn new(accounts: Arc<dyn Accounts>) -> SessionShard {
        let mut shard = SessionShard::default();
        shard.table.owners.accounts = Some(accounts);
        shard
    }

    /// The load that lasts until this shard is dropped.
    #[must_use]
    pub fn load(&self) -> ShardLoad {
        ShardLoad(Arc::downgrade(&self.load))
    }

    /// To be called before the replay of a restored log. Its clients have had no cluster to return
    /// to until now.
    pub fn restore_at(&mut self, now_ms: i64) {
        self.table.restored_ms = Some(now_ms);
    }

    /// Applies a record of the shard's state log. The key is one byte for the kind of entry,
    /// followed by the entry's name. Unknown kinds come from a later release, and are skipped.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some((&kind, name)) = key.split_first() else {
            return;
        };
        let Ok(name) = str::from_utf8(name) else {
            return;
        };
        match kind {
            SESSION => self.table.replay(name, value),
            PROGRESS => self.table.replay_progress(name, value),
            OWNER => self.table.owners.replay(name, value),
            RETAINED => self.retained.replay(name, value),
            DELETED => self.retained.deletions.replay(name, value),
            FILTER if names::is_valid_filter(name) => self.table.index.replay_filter(name, value),
            SCANNED => self.table.index.replay_scanned(value),
            SHARE => self.shares.replay(name, value),
            MEMBER => self.shares.replay_member(name, value),
            RETIRED => self.shares.replay_retired(name, value),
            _ => {}
        }
    }

    /// Ends the replay.
    pub fn finish_replay(&mut self) {
        self.replayed_work = self
            .table
            .finish_replay()
            .into_iter()
            .chain(self.shares.pending_deletions())
            .collect();
    }

    /// Records that the true time may be later than the clock by `ms`. Sessions that lose their
    /// connection meanwhile last that much longer.
    pub fn set_clock_uncertainty(&mut self, ms: i64) {
        self.table.clock_uncertainty_seconds = u32::try_from(ms / 1_000).unwrap_or(u32::MAX);
    }

    /// Handles a request. The reply may be sent once all records of the shard are committed.
    pub fn handle(
        &mut self,
        request: Request,
        now_ms: i64,
        limits: Limits,
        changes: &mut Changes,
    ) -> Reply {
        let SessionShard {
            table,
            retained,
            shares,
            ..
        } = self;
        match request {
            Request::WithEpochs(epochs, mut request) => {
                if let Request::Save(_, save) | Request::Release(_, save, _) = &mut *request
                    && let Some(progress) = &mut save.progress
                {
                    progress.epochs = epochs;
                }
                match self.handle(*request, now_ms, limits, changes) {
                    Reply::Claimed(Some(resumed)) => {
                        Reply::ClaimedWithEpochs(resumed.progress.epochs.clone(), resumed)
                    }
                    reply => reply,
                }
            }
            Request::Claim(..) if !table.index.is_ready() => Reply::Later,
            Request::Claim(client, claim) => {
                table.claim(&client, *claim, now_ms, limits.sessions, changes)
            }
            Request::Save(client, save) => table.save(&client, *save, now_ms, None, changes),
            Request::Release(client, save, release) => {
                table.save(&client, *save, now_ms, Some(release), changes)
            }
            Request::Delete(client) => table.delete(&client, changes),
            Request::Describe(client) => table.describe(&client),
            Request::List {
                prefix,
                after,
                count,
            } => Reply::Listed(table.list(&prefix, &after, count)),
            Request::Join(membership, login, barrier) => shares
                .join(
                    &membership,
                    login,
                    barrier,
                    table.index.scanned_ranges(),
                    changes,
                )
                .map_or(Reply::Full, Reply::Joined),
            Request::Leave(membership) => {
                shares.leave(&membership, changes);
                Reply::Done
            }
            Request::Starts(share) => shares
                .generation(&share, table.index.scanned_ranges(), changes)
                .map_or(Reply::Gone, Reply::Joined),
            Request::Retained {
                filter,
                after,
                barrier,
            } => {
                let scanned = |partition| {
                    table
                        .index
                        .scanned_ranges()
                        .get(partition)
                        .map(|scanned| scanned.end)
                };
                let is_past_barrier = barrier
                    .iter()
                    .all(|(partition, offset)| scanned(partition) >= Some(*offset));
                if is_past_barrier {
                    Reply::Page(retained.page(&filter, &after))
                } else {
                    Reply::Behind
                }
            }
            Request::Branches(prefix) => {
                let (branches, has_more) = retained.branches(&prefix);
                Reply::Branches(branches, has_more)
            }
            Request::ReserveRetained {
                name,
                partition,
                bytes,
            } => {
                let accounts = table
                    .owners
                    .accounts
                    .as_deref()
                    .filter(|_| limits.has_authentication);
                let allowance_if_reserved = retained.reserve(
                    &name,
                    partition,
                    bytes,
                    limits.retained_bytes,
                    accounts,
                    now_ms,
                );
                allowance_if_reserved.map_or(Reply::Full, |allowance| Reply::Reserved { allowance })
            }
            Request::Members(share) => shares.members(&share).map_or(Reply::Gone, Reply::Members),
            Request::Stats => Reply::Stats(self.stats()),
        }
    }

    /// Runs the timers, and detaches the connections of lost nodes. `is_lost` gets a node's id and
    /// epoch. Returns the connections that have lost their sessions.
    pub fn tick(
        &mut self,
        now_ms: i64,
        is_lost: impl Fn(i32, i64) -> bool,
        changes: &mut Changes,
    ) -> Vec<SessionHolder> {
        // Start the work that the previous leader has left unfinished.
        changes.work.append(&mut self.replayed_work);
        self.retained.expire(now_ms, changes);
        self.retained.reservations.expire(now_ms);
        self.retained
            .continue_counting(self.table.owners.accounts.as_deref());
        let is_due = self.is_checkpoint_requested.get()
            || now_ms.abs_diff(self.checkpoint_ms) >= CHECKPOINT_MS.unsigned_abs();
        if is_due && !self.table.index.has_pending_checkpoint() {
            self.is_checkpoint_requested.set(false);
            self.checkpoint_ms = now_ms;
            self.table.index.begin_checkpoint();
        }
        self.table.index.continue_checkpoint(changes);
        self.table.tick(now_ms, is_lost, changes)
    }

    /// Whether long work is under way, of which each tick does one step. The next tick should then
    /// come soon.
    #[must_use]
    pub fn has_pending_steps(&self) -> bool {
        self.retained.is_counting() || self.table.index.has_pending_checkpoint()
    }

    /// Records that work which the shard has requested is done, or has failed for good.
    pub fn finish(&mut self, work: &Work, has_failed: bool, changes: &mut Changes) {
        match work {
            Work::SessionTask(client, task) => {
                self.table.finish_task(client, task, has_failed, changes);
            }
            Work::DeleteShareQueues(generation, _) => {
                self.shares.finish_deletion(*generation, changes);
            }
            // Counting dropped messages changes no state.
            Work::CountUnmapped(..) => {}
        }
    }

    /// Counts what the shard holds.
    #[must_use]
    pub fn stats(&self) -> ShardStats {
        ShardStats {
            sessions: self.table.count(),
            connected: self.table.connections_by_node.values().sum(),
            shares: self.shares.count(),
            retained: self.retained.count(),
            retained_bytes: self.retained.bytes,
        }
    }

    /// The shard's sessions, for an operator.
    pub fn sessions(&self) -> impl Iterator<Item = SessionView<'_>> {
        self.table.views()
    }

    /// The shard's shared subscriptions, each with its group, a slash and its filter.
    pub fn shares(&self) -> impl Iterator<Item = (&Arc<str>, &Generation)> {
        self.shares.all()
    }

    /// Reports which offsets of a partition retention must not delete. It calls `claim` with who
    /// needs them, their leader epoch and the range.
    ///
    /// Three parties need records: the shard's own scan, which copies retained messages; sessions
    /// with unacknowledged messages; and shared subscriptions.
    pub fn retention_claims(
        &self,
        partition: PartitionId,
        mut claim: impl FnMut(Claimant, Option<i32>, Range<i64>),
    ) {
        let index = &self.table.index;
        // A new leader of the shard scans again from the stored position. Sessions may need any
        // record from there on.
        let checkpoint_offset = index.stored_scan_end(partition);
        claim(
            Claimant::RetainedScan,
            index.epoch(partition),
            checkpoint_offset.unwrap_or(0)..i64::MAX,
        );
        // Store the scan position soon, so that retention can delete more the next time.
        self.is_checkpoint_requested.set(true);

        for session in self.sessions() {
            for offsets in session.unacknowledged_ranges(partition) {
                claim(Claimant::Sessions, session.epoch(partition), offsets);
            }
        }
        let shares = index
            .prefix(partition)
            .into_iter()
            .flat_map(|prefix| self.shares.starts_under(prefix, partition));
        for (generation, start) in shares {
            let name = broker::queues::anchored::queue_name(generation, start);
            claim(Claimant::SharedSubscription(name), None, start..i64::MAX);
        }
    }

    /// Whether tasks of its sessions are under way.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.table.is_busy()
    }

    /// The next offset of a partition that the shard needs to see.
    #[must_use]
    pub fn next_scan_offset(&self, partition: PartitionId) -> Option<i64> {
        self.table
            .index
            .scanned_ranges()
            .get(&partition)
            .map(|scanned| scanned.end)
    }

    /// Where the shard begins with a partition of a topic that it does not scan yet.
    #[must_use]
    pub fn scan_start(&self, topic: &str) -> ScanStart {
        self.table.index.scan_start(topic)
    }

    /// Updates the shard to the present topic mappings. `mapped` has the MQTT topic prefix of each
    /// mapped partition, and `prefixes` that of each Kafka topic. The shard accepts no client
    /// before it knows them.
    ///
    /// Returns each partition whose mapping was removed or changed, with the number of messages
    /// that waited there for offline clients.
    pub fn update_mappings(
        &mut self,
        mapped: &BTreeMap<PartitionId, Arc<str>>,
        prefixes: &Prefixes,
        now_ms: i64,
        changes: &mut Changes,
    ) -> Vec<(PartitionId, u64)> {
        let index = &self.table.index;
        let remapped = index
            .scanned_ranges()
            .keys()
            .filter(|id| index.has_prefix_changed(**id, mapped.get(id)));
        let remapped = Vec::from_iter(remapped.copied());
        let dropped_counts = remapped
            .into_iter()
            .map(|partition| (partition, self.count_unmapped_backlog(partition, changes)))
            .collect();
        self.table
            .index
            .update_mappings(mapped, prefixes, now_ms, changes);
        dropped_counts
    }

    /// Sets the MQTT topic prefix that is mapped to a partition. A new prefix drops the messages
    /// that wait there for offline clients. Returns how many those are.
    pub fn set_prefix(
        &mut self,
        partition: PartitionId,
        prefix: &Arc<str>,
        changes: &mut Changes,
    ) -> u64 {
        let has_prefix_changed = self.table.index.has_prefix_changed(partition, Some(prefix));
        let dropped_count = if has_prefix_changed {
            self.count_unmapped_backlog(partition, changes)
        } else {
            0
        };
        self.table.index.set_prefix(partition, prefix);
        dropped_count
    }

    /// Counts the messages that offline clients lose because a partition's mapping was removed or
    /// changed. It also queues work that counts them for the shared subscriptions.
    fn count_unmapped_backlog(&mut self, partition: PartitionId, changes: &mut Changes) -> u64 {
        let index = &self.table.index;
        if let Some((prefix, scanned)) = index
            .prefix(partition)
            .zip(index.scanned_ranges().get(&partition))
        {
            let count = |(id, start)| Work::CountUnmapped(id, partition, start..scanned.end);
            changes
                .work
                .extend(self.shares.starts_under(prefix, partition).map(count));
        }
        self.table.count_offline_backlog(partition)
    }

    /// The leader epoch of the shard's offsets in a partition.
    #[must_use]
    pub fn epoch(&self, partition: PartitionId) -> Option<i32> {
        self.table.index.epoch(partition)
    }

    /// The leader epochs of the shard's offsets in all partitions.
    pub fn epochs(&self) -> impl Iterator<Item = (PartitionId, i32)> {
        self.table.index.epochs()
    }

    /// Records that the shard's offsets in a scanned partition are valid in this leader epoch. The
    /// next checkpoint begins early, and stores all such changes together.
    pub fn set_epoch(&mut self, partition: PartitionId, epoch: i32) {
        if self.epoch(partition) != Some(epoch) {
            self.table.index.set_epoch(partition, epoch);
            self.checkpoint_ms = i64::MIN;
        }
    }

    /// Handles a log truncation: moves the scan, the shared subscriptions and the retained messages
    /// back to `end`, where the leader epoch of their offsets has ended. Each session has an epoch
    /// of its own, and moves when its client returns.
    pub fn rewind(&mut self, partition: PartitionId, end: i64, epoch: i32, changes: &mut Changes) {
        self.retained.rewind(partition, end, changes);
        self.shares.rewind(partition, end, changes);
        self.table.index.start_scan(partition, end);
        self.set_epoch(partition, epoch);
    }

    /// Scans a partition from an offset on, unless it is further back. That is stored at once.
    pub fn start_scan(&mut self, partition: PartitionId, offset: i64, changes: &mut Changes) {
        self.table.index.start_scan(partition, offset);
        self.table.index.checkpoint(changes);
    }

    /// Indexes the records in `offsets` and stores their retained messages, if those offsets
    /// continue the scan. `shard_index` is the shard's own partition.
    ///
    /// Returns how many messages it had no space to retain.
    pub fn apply_records(
        &mut self,
        partition: PartitionId,
        offsets: &Range<i64>,
        records: &[ScannedRecord<'_>],
        shard_index: i32,
        limits: Limits,
        changes: &mut Changes,
    ) -> usize {
        let Some(next_offset) = self
            .next_scan_offset(partition)
            .filter(|next| offsets.contains(next))
        else {
            return 0;
        };

        let records = &records[records.partition_point(|record| record.offset < next_offset)..];
        self.table
            .index
            .index_records(partition, records, offsets.end);
        let accounts = if limits.has_authentication {
            self.table.owners.accounts.as_deref()
        } else {
            None
        };
        let mut not_retained_count = 0;
        let mut has_future_record = false;
        for &Retainable {
            ref retained,
            now_ms,
            ..
        } in records
            .iter()
            .filter_map(|record| record.retainable.as_deref())
            .filter(|retainable| retainable.shard == shard_index)
        {
            // The later timestamp wins among retained messages. So lower one that is in the future,
            // or it would outrank the messages that follow it.
            let with_clamped_timestamp = (retained.timestamp > now_ms).then(|| RetainedMessage {
                timestamp: now_ms,
                ..retained.clone()
            });
            let incoming = with_clamped_timestamp.as_ref().unwrap_or(retained);
            if !self
                .retained
                .store(incoming, now_ms, limits.retained_bytes, accounts, changes)
            {
                not_retained_count += 1;
            }
            has_future_record |= with_clamped_timestamp.is_some();
        }

        // Store the scan position now. A new leader that read such a record again would clamp it to
        // a later time, and so bring back a message that was replaced.
        if has_future_record {
            self.table.index.checkpoint(changes);
        }
        not_retained_count
    }
}
