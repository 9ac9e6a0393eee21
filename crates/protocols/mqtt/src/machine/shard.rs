//! One partition of the state topic: replays its records, and passes requests and the time to its parts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use broker::coordinator::Accounts;
use gateway::PartitionId;

use super::changes::{
    Changes, DELETED, FILTER, OWNER, PROGRESS, RETAINED, RETIRED, SCANNED, SESSION, SHARE, Work,
};
use super::index::{Beginning, Prefixes, Retainable, Seen};
use super::kept::Kept;
use super::life::Lives;
use super::request::{Census, Limits, Reply, Request};
use super::retained::Retained;
use super::session::Holder;
use super::shares::{Generation, Shares};
use super::view::SessionView;

/// How often the index is stored. A new leader scans the records of this time again.
const CHECKPOINT_MS: i64 = 10_000;

/// The sessions, retained messages and shares of one partition.
#[derive(Debug, Default)]
pub struct SessionShard {
    lives: Lives,
    retained: Retained,
    shares: Shares,
    /// What the replay has found, until the first tick.
    inherited: Vec<Work>,
    checkpoint_ms: i64,
}

impl SessionShard {
    /// An empty shard that follows the users of a cluster.
    #[must_use]
    pub fn new(accounts: Arc<dyn Accounts>) -> SessionShard {
        let mut shard = SessionShard::default();
        shard.lives.owners.accounts = Some(accounts);
        shard
    }

    /// To be called before the replay of a restored log. Its clients have had no cluster to return to until now.
    pub fn restore_at(&mut self, now_ms: i64) {
        self.lives.restored_ms = Some(now_ms);
    }

    /// Applies the next record of the log. It skips what a later release has written.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some((kind, Ok(name))) = key.split_first().map(|it| (*it.0, str::from_utf8(it.1)))
        else {
            return;
        };
        match kind {
            SESSION => self.lives.replay(name, value),
            PROGRESS => self.lives.replay_progress(name, value),
            OWNER => self.lives.owners.replay(name, value),
            RETAINED => self.retained.replay(name, value),
            DELETED => self.retained.deletions.replay(name, value),
            FILTER if names::is_filter(name) => self.lives.index.replay_filter(name, value),
            SCANNED => self.lives.index.replay_scanned(value),
            SHARE => self.shares.replay(name, value),
            RETIRED => self.shares.replay_retired(name, value),
            _ => {}
        }
    }

    /// Ends the replay.
    pub fn begin(&mut self) {
        self.inherited = self.lives.begin().into_iter().chain(self.shares.work()).collect();
    }

    /// The time may turn out to be later by so much. Sessions that lose their connection meanwhile last that much longer.
    pub fn doubt_time(&mut self, ms: i64) {
        self.lives.doubt_seconds = u32::try_from(ms / 1_000).unwrap_or(u32::MAX);
    }

    /// Answers a request. The reply counts once all records of the shard are committed.
    pub fn handle(
        &mut self,
        request: Request,
        (now_ms, limits): (i64, Limits),
        changes: &mut Changes,
    ) -> Reply {
        let SessionShard { lives, retained, shares, .. } = self;
        match request {
            Request::Dated(epochs, mut request) => {
                if let Request::Save(_, save) | Request::Release(_, save, _) = &mut *request
                    && let Some(progress) = &mut save.progress
                {
                    progress.epochs = epochs;
                }
                match self.handle(*request, (now_ms, limits), changes) {
                    Reply::Claimed(Some(resumed)) => {
                        Reply::Dated(resumed.progress.epochs.clone(), resumed)
                    }
                    reply => reply,
                }
            }
            Request::Claim(..) if !lives.index.is_ready() => Reply::Later,
            Request::Claim(client, claim) => {
                lives.claim(&client, *claim, now_ms, limits.sessions, changes)
            }
            Request::Save(client, save) => lives.save(&client, *save, now_ms, None, changes),
            Request::Release(client, save, how) => {
                lives.save(&client, *save, now_ms, Some(how), changes)
            }
            Request::Delete(client) => lives.delete(&client, changes),
            Request::Describe(client) => lives.describe(&client),
            Request::List { prefix, after, count } => {
                Reply::Listed(lives.list(&prefix, &after, count))
            }
            Request::Join(membership, founder, barrier) => shares
                .join((&membership, founder), barrier, lives.index.scanned(), changes)
                .map_or(Reply::Full, Reply::Joined),
            Request::Leave(membership) => {
                shares.leave(&membership, changes);
                Reply::Done
            }
            Request::Starts(share) => shares
                .generation(&share, lives.index.scanned(), changes)
                .map_or(Reply::Gone, Reply::Joined),
            Request::Retained { filter, after, barrier } => {
                let scanned = |partition| lives.index.scanned().get(partition).map(|it| it.end);
                match barrier.iter().all(|(partition, offset)| scanned(partition) >= Some(*offset))
                {
                    true => Reply::Page(retained.page(&filter, &after)),
                    false => Reply::Behind,
                }
            }
            Request::Branches(prefix) => {
                let (branches, has_more) = retained.branches(&prefix);
                Reply::Branches(branches, has_more)
            }
            Request::Members(share) => shares.members(&share).map_or(Reply::Gone, Reply::Members),
            Request::Census => Reply::Census(self.census()),
        }
    }

    /// Lets time pass. `is_lost` is asked with the id and the epoch of nodes. Returns the connections that it has lost.
    pub fn tick(
        &mut self,
        now_ms: i64,
        is_lost: impl Fn(i32, i64) -> bool,
        changes: &mut Changes,
    ) -> Vec<Holder> {
        changes.work.append(&mut self.inherited);
        self.retained.expire(now_ms, changes);
        if now_ms.abs_diff(self.checkpoint_ms) >= CHECKPOINT_MS.unsigned_abs() {
            self.checkpoint_ms = now_ms;
            self.lives.index.checkpoint(changes);
        }
        self.lives.tick(now_ms, is_lost, changes)
    }

    /// Notes that some work is done, or can never be done.
    pub fn finish(&mut self, work: &Work, is_refused: bool, changes: &mut Changes) {
        match work {
            Work::Chore(client, chore) => self.lives.finish((client, chore), is_refused, changes),
            Work::Retire(generation, _) => self.shares.forget(*generation, changes),
            Work::CountUnmapped(..) => {}
        }
    }

    /// What it holds.
    #[must_use]
    pub fn census(&self) -> Census {
        Census {
            sessions: self.lives.count(),
            connected: self.lives.held.values().sum(),
            shares: self.shares.count(),
            retained: self.retained.count(),
            retained_bytes: self.retained.bytes,
        }
    }

    /// Its sessions, for an operator.
    pub fn sessions(&self) -> impl Iterator<Item = SessionView<'_>> {
        self.lives.views()
    }

    /// Its shared subscriptions, each with its group, a slash and its filter.
    pub fn shares(&self) -> impl Iterator<Item = (&Arc<str>, &Generation)> {
        self.shares.all()
    }

    /// Whether chores of its sessions are under way.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.lives.is_busy()
    }

    /// The next offset of a partition that it needs to see.
    #[must_use]
    pub fn scanned(&self, partition: PartitionId) -> Option<i64> {
        self.lives.index.scanned().get(&partition).map(|it| it.end)
    }

    /// Where it begins with a partition of a topic that it does not scan yet.
    #[must_use]
    pub fn beginning(&self, topic: &str) -> Beginning {
        self.lives.index.beginning(topic)
    }

    /// Tells it the mapped partitions with their prefixes, and all rules. It takes no claim before it knows them.
    /// Returns the partitions that have lost their names, with the messages that waited there for clients that are away.
    pub fn map(
        &mut self,
        mapping: (&BTreeMap<PartitionId, Arc<str>>, &Prefixes),
        now_ms: i64,
        changes: &mut Changes,
    ) -> Vec<(PartitionId, u64)> {
        let index = &self.lives.index;
        let renamed = index.scanned().keys().filter(|it| index.is_renamed(**it, mapping.0.get(it)));
        let renamed = Vec::from_iter(renamed.copied());
        let lost = renamed.into_iter().map(|it| (it, self.lose_names(it, changes))).collect();
        self.lives.index.map(mapping, now_ms, changes);
        lost
    }

    /// Tells it the prefix of the records that it gets next. Returns how many waiting messages that drops.
    pub fn rename(
        &mut self,
        partition: PartitionId,
        prefix: &Arc<str>,
        changes: &mut Changes,
    ) -> u64 {
        let is_renamed = self.lives.index.is_renamed(partition, Some(prefix));
        let lost = if is_renamed { self.lose_names(partition, changes) } else { 0 };
        self.lives.index.rename(partition, prefix);
        lost
    }

    /// Returns the messages that waited in a partition for clients that are away, and orders the count for the shares.
    fn lose_names(&mut self, partition: PartitionId, changes: &mut Changes) -> u64 {
        let index = &self.lives.index;
        if let Some((prefix, scanned)) =
            index.prefix(partition).zip(index.scanned().get(&partition))
        {
            let count = |(id, start)| Work::CountUnmapped(id, partition, start..scanned.end);
            changes.work.extend(self.shares.starts_under(prefix, partition).map(count));
        }
        self.lives.waiting(partition)
    }

    /// The leader epoch of its offsets in a partition.
    #[must_use]
    pub fn epoch(&self, partition: PartitionId) -> Option<i32> {
        self.lives.index.epoch(partition)
    }

    /// All of those.
    pub fn epochs(&self) -> impl Iterator<Item = (PartitionId, i32)> {
        self.lives.index.epochs()
    }

    /// Its offsets in a partition that it scans are right in this epoch. The next tick stores all such changes together.
    pub fn date(&mut self, partition: PartitionId, epoch: i32) {
        if self.epoch(partition) != Some(epoch) {
            self.lives.index.date(partition, epoch);
            self.checkpoint_ms = i64::MIN;
        }
    }

    /// The epoch of its offsets in a partition has ended at `end`, and other records may follow there. It moves the scan,
    /// the shares and the retained messages back. Each session has an epoch of its own, and moves when its client returns.
    pub fn rewind(
        &mut self,
        partition: PartitionId,
        (end, epoch): (i64, i32),
        changes: &mut Changes,
    ) {
        self.retained.rewind(partition, end, changes);
        self.shares.rewind(partition, end, changes);
        self.lives.index.start(partition, end);
        self.date(partition, epoch);
    }

    /// Scans a partition from an offset on, unless it is further back. That is stored at once.
    pub fn start(&mut self, partition: PartitionId, offset: i64, changes: &mut Changes) {
        self.lives.index.start(partition, offset);
        self.lives.index.checkpoint(changes);
    }

    /// Takes all records in some offsets, if those continue its scan. `number` is its own partition. Returns how many
    /// messages it had no room to retain.
    pub fn absorb(
        &mut self,
        (partition, offsets, records): (PartitionId, &Range<i64>, &[Seen<'_>]),
        (number, limits): (i32, Limits),
        changes: &mut Changes,
    ) -> usize {
        let Some(next) = self.scanned(partition).filter(|it| offsets.contains(it)) else {
            return 0;
        };

        let records = &records[records.partition_point(|it| it.offset < next)..];
        self.lives.index.absorb(partition, records, offsets.end);
        let accounts = self.lives.owners.accounts.as_deref().filter(|_| limits.has_logins);
        let mut unretained = 0;
        let mut has_early = false;
        for &Retainable { ref kept, now_ms, .. } in
            records.iter().filter_map(|it| it.kept.as_deref()).filter(|it| it.shard == number)
        {
            // A record from the future must not outrank those that follow it.
            let early =
                (kept.timestamp > now_ms).then(|| Kept { timestamp: now_ms, ..kept.clone() });
            let new = (early.as_ref().unwrap_or(kept), now_ms);
            unretained +=
                usize::from(!self.retained.keep(new, limits.retained_bytes, accounts, changes));
            has_early |= early.is_some();
        }

        // A second scan would give such a record a later time, and so bring back a message that was replaced.
        if has_early {
            self.lives.index.checkpoint(changes);
        }
        unretained
    }
}
