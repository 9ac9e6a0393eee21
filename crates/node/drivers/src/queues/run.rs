//! The task of a group: loads its queues, stores their progress and runs their timers.
//!
//! One write is under way at a time. It carries everything that all consumers have settled since
//! the last one.

use std::sync::Arc;

use coordinators::queue::SharePartition;
use env::JoinSet;
use records::delivery::{QueueState, StateError, StateOperation};

use super::group::{Backoff, QueueGroup};
use super::leader_queue::LeaderQueue;
use super::table::{Inboxes, Queues};

/// A write takes no further queue once it has so many ranges.
const RANGES_PER_WRITE_MAX: usize = 32_768;

/// The pause between two writes of an AMQP queue. AMQP does not confirm acknowledgements, so they
/// can wait for it.
const DIRECT_WRITE_PERIOD: std::time::Duration = std::time::Duration::from_millis(50);

impl QueueGroup {
    /// Runs the loops of a group's queues (share partitions): storing progress, loading, writing
    /// dead letters, and timers. Returns when the store loop does, which is when no queue is open.
    pub(super) async fn run(self: Arc<QueueGroup>, driver: Arc<Queues>) {
        tokio::select! {
            () = Box::pin(self.run_store_loop(&driver)) => {}
            () = Box::pin(self.run_load_loop(&driver)) => {}
            () = Box::pin(self.run_dead_letter_loop(&driver)) => {}
            () = self.run_timer_loop(&driver) => {}
        }
    }

    /// Writes the progress of the group's queues (share partitions) to their coordinator whenever
    /// it changes. Returns when no queue is open.
    async fn run_store_loop(&self, driver: &Queues) {
        let mut backoff = Backoff::default();
        while self.close_unused_queues(driver) {
            let mut queues = self.current_queues().into_iter();
            let mut failure = None;
            let mut has_written = false;
            while queues.len() > 0 {
                // Fill one write.
                let mut queue_versions = Vec::new();
                let mut changes = Vec::new();
                let mut range_count = 0;
                while range_count < RANGES_PER_WRITE_MAX
                    && let Some(queue) = queues.next()
                {
                    let Some((change, version)) = queue.take_changes() else {
                        continue;
                    };
                    range_count += 1 + change.ranges.len();
                    queue_versions.push((queue, version));
                    changes.push(change);
                }

                has_written |= !changes.is_empty();
                failure = self
                    .write_changes(driver, queue_versions, &changes)
                    .await
                    .or(failure);
            }

            backoff
                .after_attempt(&self.id, "store the progress of a queue", failure)
                .await;
            if !has_written {
                self.signals.store.notified().await;
            } else if self.is_amqp_queue {
                // AMQP confirms no acknowledgement, so changes can collect for a while, unless a
                // task waits for them.
                env::clock::timeout(DIRECT_WRITE_PERIOD, self.signals.store_now.notified()).await;
            }
        }
    }

    /// Writes `changes` to the share coordinator. `queues` has the queue (share partition) of each
    /// change, and the version that it stores. Closes a queue whose write is fenced.
    ///
    /// Returns an error message if a change has to be written again.
    async fn write_changes(
        &self,
        driver: &Queues,
        queues: Vec<(Arc<LeaderQueue>, u64)>,
        changes: &[QueueState],
    ) -> Option<String> {
        let outcomes = driver
            .call_coordinator(&self.id, StateOperation::Write, changes)
            .await;
        let mut failure = None;
        for (((queue, version), change), outcome) in queues.into_iter().zip(changes).zip(outcomes) {
            match outcome {
                Ok(_) => {
                    self.report_drops(driver, &queue);
                    queue.set_stored_version(version);
                }
                // An unclean election has lost the queue's stored state. It is stored again,
                // because a group without a start offset would begin like a new one.
                Err(StateError::FencedState)
                    if driver.state_election_epoch(&self.id) > queue.state_election_epoch =>
                {
                    match self
                        .replace_stored_progress(driver, &queue, change.clone())
                        .await
                    {
                        Ok(()) => queue.close(),
                        Err(error) => failure = Some(error),
                    }
                }
                // Another leader has the queue, its state was reset, or the write is not
                // acceptable. Its consumers open it anew.
                Err(StateError::FencedLeader | StateError::FencedState | StateError::Invalid) => {
                    queue.close();
                }
                // The write may have failed. Put the changes back, so that the next write repeats
                // them.
                Err(error) => {
                    let config = driver.queue_config(&self.id, self.consumer_style());
                    queue
                        .update_machine(&config, |machine| machine.restore_changes(&change.ranges));
                    failure = Some(error.to_string());
                }
            }
        }
        failure
    }

    /// Closes the group's queues (share partitions) that are idle or led elsewhere. If none is
    /// left, removes the group from the node's table, and returns false.
    fn close_unused_queues(&self, driver: &Queues) -> bool {
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| {
            if !queue.is_current() {
                queue.close();
                return false;
            }
            !queue.is_idle()
        });
        if !queues.is_empty() {
            return true;
        }

        // The table's lock comes first in the lock order, so a queue may be added in between.
        drop(queues);
        let mut groups = driver.open_groups.lock();
        let has_queues = !self.queues.lock().is_empty();
        if !has_queues {
            groups.remove(&self.id);
        }
        has_queues
    }

    /// Runs the timers of the group's queues (share partitions), such as for expiring locks, as
    /// long as the group's task runs. Sleeps until the next deadline in between.
    async fn run_timer_loop(&self, driver: &Queues) {
        loop {
            let now = driver.node.env.clock.monotonic();
            let config = driver.queue_config(&self.id, self.consumer_style());
            let tick = |machine: &mut SharePartition| {
                machine.tick(now, &config);
                machine.deadline()
            };
            let queues: Vec<_> = self.queues.lock().values().cloned().collect();
            let deadline = queues
                .into_iter()
                .filter_map(|queue| queue.update_machine(&config, tick)?)
                .min();

            let earlier_deadline = self.signals.timers.notified();
            match deadline {
                Some(deadline) => {
                    env::clock::timeout(deadline.saturating_sub(now), earlier_deadline).await;
                }
                None => earlier_deadline.await,
            }
        }
    }
}

impl Queues {
    /// Runs all background work of queues (share partitions), as long as the broker runs: a task
    /// for each group with open queues, the pruning of the state topic after its checkpoints, and
    /// the periodic cleanups. Only the first call does anything.
    pub(crate) async fn run(self: Arc<Queues>) {
        let Some(Inboxes {
            mut groups,
            mut checkpoints,
        }) = self.inboxes.lock().take()
        else {
            return;
        };
        let mut tasks = JoinSet::supervised(&self.node.env.supervisor);
        let spawn_tasks = async {
            loop {
                tokio::select! {
                    Some(group) = groups.recv() => drop(tasks.spawn(group.run(self.clone()))),
                    Some(checkpoint) = checkpoints.recv() => drop(tasks.spawn(self.clone().delete_before_checkpoint(checkpoint))),
                    Some(_) = tasks.join_next() => {}
                    else => return,
                }
            }
        };

        tokio::join!(
            spawn_tasks,
            self.coordinator.clone().run_timer_loop(),
            self.sweep_deleted_topics(),
            self.sweep_indexes(),
            self.clone().run_deletion_reports(),
            self.clone().watch_trimmed_partitions()
        );
    }
}
