//! Subscriptions that take only the records of some key filters.
//!
//! Such a queue learns of new matches from the [pass](crate::queues::match_pass) over its
//! partition, and crosses the offsets between them in one step. Without a match it reads nothing,
//! and moves on only from time to time, or when somebody counts its backlog.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coordinators::queue::{QueueConfig, SharePartition};
use records::Offset;
use replicas::entries::RecordWindow;
use replicas::error::{PartitionError, PartitionReadError};
use replicas::filtered::FilteredRead;
use replicas::key_filters::KeyFilters;
use replicas::read::wait_for_records;

use super::{Filtering, Leasable, LeaseSubscription};
use crate::queues::leader_queue::LeaderQueue;
use crate::queues::match_pass::{NextMatches, PassId};

/// A queue without matches stores its position in one of this many sweeps. So it soon gives up its
/// claim on the records of others, and has little to search after a failover.
const SWEEPS_PER_ADVANCE: u64 = 6;

impl LeaseSubscription {
    /// Declares that the selectors of this subscription match no record outside of `filters`. With
    /// `None`, it reads all records.
    pub fn set_key_filters(&self, filters: Option<KeyFilters>) {
        let mut filtering = self.filtering.lock();
        if filtering.as_ref().map(|filtering| &filtering.filters) != filters.as_ref() {
            *filtering = filters.map(|filters| Filtering {
                filters,
                members: BTreeMap::new(),
                sweep_count: self.consumer.driver.node.env.random.next_u64(),
            });
        }
    }

    /// Waits until a partition may have records to lease. Fails once its queue is closed, or
    /// this node does not lead it.
    pub async fn wait_until_leasable(&self, partition: i32) -> Result<Leasable, PartitionError> {
        let mut watched_queue: Option<Arc<LeaderQueue>> = None;
        loop {
            // Registered before the check, so that no wakeup is missed.
            let mut woken_by_other_task = pin!(self.wakeup.notified());
            woken_by_other_task.as_mut().enable();

            // The wait can outlast its consumer, and must not open a deleted queue again.
            if watched_queue
                .as_ref()
                .is_some_and(|queue| !queue.is_current())
            {
                return Err(PartitionError::NotLeader);
            }

            let mut high_watermarks = Vec::new();
            let id = self.queue_id(partition);
            if let Some(queue) = self.consumer.open_subscribed_queue(id)? {
                if self.filtering.lock().is_none() {
                    let high_watermark = queue.partition.high_watermark();
                    high_watermarks.push((queue.partition.clone(), high_watermark));
                }
                if let Some(leasable) = self.leasable(&queue) {
                    return Ok(leasable);
                }
                watched_queue = Some(queue);
            }

            tokio::select! {
                // A queue wakes only one of the tasks that share this subscription, so that one
                // wakes the others.
                () = self.consumer.wakeup.notified() => self.wakeup.notify_waiters(),
                () = woken_by_other_task => {}
                () = wait_for_records(&high_watermarks) => {}
            }
        }
    }

    fn leasable(&self, queue: &LeaderQueue) -> Option<Leasable> {
        let isolation = self.isolation();
        let from = self.next_leasable_offset(queue, &self.consumer.queue_config(), isolation)?;
        if from < queue.with_machine(SharePartition::end_offset)? {
            return Some(Leasable::Redelivery);
        }

        let count = match self.next_matches(queue, from) {
            Some(NextMatches::Listed { count, .. }) => count,
            _ => isolation.readable_end(&queue.partition) - from,
        };
        Some(Leasable::New(usize::try_from(count.max(1)).ok()?))
    }

    /// What the pass knows about the matches from `from` on. `None` if the subscription has no
    /// filters, or if the record at `from` has passed them before.
    fn next_matches(&self, queue: &LeaderQueue, from: Offset) -> Option<NextMatches> {
        let mut filtering = self.filtering.lock();
        let Filtering {
            filters, members, ..
        } = filtering.as_mut()?;
        if from < queue.with_machine(SharePartition::end_offset)? {
            return None;
        }

        let pass = PassId {
            partition: queue.id,
            epoch: queue.epoch,
            isolation: self.isolation(),
        };
        let partition = queue.id.partition;
        let is_member = members
            .get(&partition)
            .is_some_and(|member| member.is_in(pass));
        if !is_member {
            let replicas = &self.consumer.driver.replicas;
            let wakeup = self.consumer.wakeup.clone();
            let member =
                self.passes
                    .join(replicas, pass, &queue.partition, filters.clone(), wakeup);
            members.insert(partition, Arc::new(member));
        }

        let member = members.get(&partition)?;
        // The queue may have been opened again since the member joined.
        *queue.pass_member.lock() = Arc::downgrade(member);
        Some(member.next_matches(from))
    }

    /// Moves a queue from its next candidate `from` to its next match. Returns the offset at which
    /// it has to read, or `None` if it has no match.
    pub(super) fn skip_to_match(
        &self,
        queue: &LeaderQueue,
        config: &QueueConfig,
        from: Offset,
    ) -> Option<Offset> {
        match self.next_matches(queue, from) {
            // Skipping would cause a write for each record of other queues.
            Some(NextMatches::Absent { .. }) => None,
            Some(NextMatches::Listed { first, .. }) if first > from => {
                queue.update_machine(config, |machine| {
                    machine.skip(from..first);
                    machine.next_lease_candidate(config)
                })?
            }
            _ => Some(from),
        }
    }

    /// Reads the records of a queue from `from` on. If it is behind its list of matches, reads only
    /// the matches. Does not wait for tiered storage.
    pub(super) async fn read_window(
        &self,
        queue: &LeaderQueue,
        from: Offset,
    ) -> Result<RecordWindow, PartitionReadError> {
        let replicas = &self.consumer.driver.replicas;
        let partition = &queue.partition;
        let isolation = self.isolation();
        let filters = (self.filtering.lock().as_ref()).map(|filtering| filtering.filters.clone());

        // Only an unfiltered read shows which records compaction has removed.
        if let Some(filters) = filters
            && let Some(NextMatches::Unknown { end }) = self.next_matches(queue, from)
            && !partition.config().cleanup.compact
        {
            let request = FilteredRead {
                filters,
                offsets: from..end,
                isolation,
                download_timeout: Duration::ZERO,
            };
            return replicas.read_filtered(partition, request).await;
        }
        replicas.try_read_entries(partition, from, isolation).await
    }

    /// The periodic work for the subscription's queues.
    ///
    /// Without filters, each forces a write, which stores new leases and detects a reset. With
    /// filters, a queue writes only if it has a reason.
    pub(super) fn sweep(&self) {
        let Some(sweep_count) = self.filtering.lock().as_mut().map(Filtering::count_sweep) else {
            return self.consumer.verify_queues();
        };

        let config = self.consumer.queue_config();
        let driver = &self.consumer.driver;
        let state_election_epoch = driver.state_election_epoch(&self.consumer.group);
        for queue in self.consumer.open_queues() {
            if !queue.is_current() {
                // The write makes the group's task close it.
                queue.force_write();
                continue;
            }

            if sweep_count.is_multiple_of(SWEEPS_PER_ADVANCE) {
                queue.advance_to_pass(&config);
            }
            let has_leases = queue.with_machine(|machine| machine.deadline().is_some());
            let may_have_lost_state = state_election_epoch > queue.state_election_epoch;
            if has_leases == Some(true) || may_have_lost_state {
                queue.force_write();
            }
        }
    }
}

impl Filtering {
    fn count_sweep(&mut self) -> u64 {
        self.sweep_count = self.sweep_count.wrapping_add(1);
        self.sweep_count
    }
}
