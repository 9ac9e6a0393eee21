//! The task of a group: loads its queues, stores their progress and runs their timers.
//!
//! One write is under way at a time. It carries everything that all consumers have settled since the last one.

use std::sync::Arc;

use coordinators::queue::Queue;
use env::JoinSet;
use records::delivery::{QueueState, StateError, StateOperation};

use super::group::{Group, Retries};
use super::led::LedQueue;
use super::table::{Inboxes, Queues};

/// A write takes no further queue once it has so many ranges.
const WRITE_RANGES: usize = 32_768;

/// The pause between two writes of a direct queue. AMQP does not answer acknowledgements, so they can wait for it.
const DIRECT_WRITE_PERIOD: std::time::Duration = std::time::Duration::from_millis(50);

impl Group {
    /// Runs until the group has no open queue.
    pub(super) async fn run(self: Arc<Group>, driver: Arc<Queues>) {
        tokio::select! {
            () = Box::pin(self.store(&driver)) => {}
            () = Box::pin(self.load(&driver)) => {}
            () = Box::pin(self.write_dead_letters(&driver)) => {}
            () = self.keep_time(&driver) => {}
        }
    }

    /// Writes the progress of the group's queues whenever it changes. Returns when no queue is open.
    async fn store(&self, driver: &Queues) {
        let mut retries = Retries::default();
        while self.close_unused(driver) {
            let mut queues = self.queues().into_iter();
            let mut failure = None;
            let mut has_written = false;
            while queues.len() > 0 {
                // Fill one write.
                let mut written = Vec::new();
                let mut changes = Vec::new();
                let mut range_count = 0;
                while range_count < WRITE_RANGES
                    && let Some(queue) = queues.next()
                {
                    let Some((change, version)) = queue.take_changes() else { continue };
                    range_count += 1 + change.ranges.len();
                    written.push((queue, version));
                    changes.push(change);
                }

                has_written |= !changes.is_empty();
                failure = self.write(driver, written, &changes).await.or(failure);
            }

            retries.after(&self.id, "store the progress of a queue", failure).await;
            if !has_written {
                self.signals.store.notified().await;
            } else if self.is_direct {
                env::clock::timeout(DIRECT_WRITE_PERIOD, self.signals.hurry.notified()).await;
            }
        }
    }

    /// Writes one change for each queue, which comes with the change's version. Closes a queue whose write is fenced.
    /// Returns a failure if a change has to be written again.
    async fn write(
        &self,
        driver: &Queues,
        queues: Vec<(Arc<LedQueue>, u64)>,
        changes: &[QueueState],
    ) -> Option<String> {
        let outcomes = driver.queue_state(&self.id, StateOperation::Write, changes).await;
        let mut failure = None;
        for (((queue, version), change), outcome) in queues.into_iter().zip(changes).zip(outcomes) {
            match outcome {
                Ok(_) => {
                    self.report_missed(driver, &queue);
                    queue.set_stored(version);
                }
                // A recovery has lost the queue's stored state. Store it again, because a group without a start offset would begin like
                // a new one.
                Err(StateError::FencedState)
                    if driver.state_recovered_in(&self.id) > queue.state_recovered_in =>
                {
                    match self.replace(driver, &queue, change.clone()).await {
                        Ok(()) => queue.close(),
                        Err(error) => failure = Some(error),
                    }
                }
                Err(StateError::FencedLeader | StateError::FencedState | StateError::Invalid) => {
                    queue.close();
                }
                Err(error) => {
                    let rules = driver.queue_rules(&self.id, self.style());
                    queue.change(&rules, |machine| machine.keep_changes(&change.ranges));
                    failure = Some(error.to_string());
                }
            }
        }
        failure
    }

    /// Closes the queues that are idle or led elsewhere. Returns whether the group goes on.
    fn close_unused(&self, driver: &Queues) -> bool {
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
        let mut groups = driver.open.lock();
        let goes_on = !self.queues.lock().is_empty();
        if !goes_on {
            groups.remove(&self.id);
        }
        goes_on
    }

    /// Runs the timers of the group's queues, and sleeps until the next deadline.
    async fn keep_time(&self, driver: &Queues) {
        loop {
            let now = driver.node.env.clock.monotonic();
            let rules = driver.queue_rules(&self.id, self.style());
            let tick = |machine: &mut Queue| {
                machine.tick(now, &rules);
                machine.deadline()
            };
            let queues: Vec<_> = self.queues.lock().values().cloned().collect();
            let due = queues.into_iter().filter_map(|queue| queue.change(&rules, tick)?).min();

            let earlier_deadline = self.signals.timers.notified();
            match due {
                Some(due) => {
                    env::clock::timeout(due.saturating_sub(now), earlier_deadline).await;
                }
                None => earlier_deadline.await,
            }
        }
    }
}

impl Queues {
    /// Runs all tasks of queues, as long as the broker runs.
    pub(crate) async fn run_queues(self: Arc<Queues>) {
        let Some(Inboxes { mut groups, mut checkpoints }) = self.inboxes.lock().take() else {
            return;
        };
        let mut running = JoinSet::supervised(&self.node.env.supervisor);
        let starting = async {
            loop {
                tokio::select! {
                    Some(group) = groups.recv() => drop(running.spawn(group.run(self.clone()))),
                    Some(due) = checkpoints.recv() => drop(running.spawn(self.clone().prune(due))),
                    Some(_) = running.join_next() => {}
                    else => return,
                }
            }
        };

        tokio::join!(
            starting,
            self.coordinator.clone().keep_time(),
            self.sweep_queues(),
            self.sweep_indexes(),
            self.clone().count_deleted(),
            self.clone().visit_shortened()
        );
    }
}
