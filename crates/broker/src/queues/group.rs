//! The open queues of one group, and the task that loads them, stores their progress and runs their timers.
//!
//! One write is under way at a time. It carries everything that all consumers have settled since the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coordinators::queue::Queue;
use parking_lot::Mutex;
use records::delivery::{QueueId, QueueState, StateError, StateOperation};
use records::{Offset, Timestamp};
use replication::Partition;
use tokio::sync::Notify;

use super::led::{LedQueue, Signals};
use super::{Queues, Style};
use crate::broker::Broker;
use crate::config::OffsetReset;
use crate::offsets::{OffsetAt, OffsetRefusal, find};
use crate::read::Isolation;

/// The first wait after a failure. It doubles.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);

/// Failures in a row until a warning, and between warnings: about five seconds, and a minute.
const WARN_AFTER: u32 = 15;
const WARN_EVERY: u32 = 120;

/// Queues in one request that opens them. The state of each may take 960 KiB.
const OPENED_TOGETHER: usize = 64;

/// A write takes no further queue once it has so many ranges.
const WRITE_RANGES: usize = 32_768;

/// The open queues of a group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) id: Arc<str>,
    queues: Mutex<BTreeMap<QueueId, Arc<LedQueue>>>,
    pub(super) signals: Arc<Signals>,
    has_leases: AtomicBool,
}

/// Counts failures in a row.
#[derive(Default)]
pub(super) struct Retries(u32);

impl Retries {
    /// Pauses after a failure, and warns if failures go on.
    pub(super) async fn after(&mut self, group: &str, what: &str, failure: Option<String>) {
        let Some(error) = failure else {
            self.0 = 0;
            return;
        };
        if self.0 % WARN_EVERY == WARN_AFTER {
            tracing::warn!(group, error, "cannot {what}; trying again");
        }
        env::clock::sleep(RETRY_MIN.saturating_mul(2_u32.saturating_pow(self.0)).min(RETRY_MAX))
            .await;
        self.0 = self.0.wrapping_add(1);
    }
}

impl Queues {
    /// A queue that is open.
    pub(super) fn find(&self, group: &str, id: QueueId) -> Option<Arc<LedQueue>> {
        let group = self.groups.lock().get(group)?.clone();
        group.queues.lock().get(&id).filter(|queue| queue.is_current()).cloned()
    }

    /// Adds a consumer to a queue, and opens the queue if necessary.
    pub(super) fn join(
        &self,
        (group, style): (&Arc<str>, Style),
        id: QueueId,
        partition: Arc<Partition>,
        consumer: Arc<Notify>,
    ) -> Arc<LedQueue> {
        let mut groups = self.groups.lock();
        let group = groups.entry(group.clone()).or_insert_with(|| {
            let (queues, signals, has_leases) = Default::default();
            let group = Arc::new(Group { id: group.clone(), queues, signals, has_leases });
            // Fails if the broker is stopping.
            let _ = self.started.send(group.clone());
            group
        });
        group.has_leases.fetch_or(style == Style::Leases, Ordering::Relaxed);
        let mut queues = group.queues.lock();
        let queue =
            queues.get(&id).filter(|queue| queue.is_current()).cloned().unwrap_or_else(|| {
                let queue = Arc::new(LedQueue::new(id, partition, group.signals.clone()));
                if let Some(old) = queues.insert(id, queue.clone()) {
                    old.close();
                }
                group.signals.load.notify_one();
                queue
            });
        queue.join(consumer);
        queue
    }
}

impl Group {
    /// Runs until the group has no open queue.
    pub(super) async fn run(self: Arc<Group>, broker: Arc<Broker>) {
        tokio::select! {
            () = Box::pin(self.store(&broker)) => {}
            () = Box::pin(self.load(&broker)) => {}
            () = Box::pin(self.write_dead_letters(&broker)) => {}
            () = self.keep_time(&broker) => {}
        }
    }

    /// With consumers of both styles, the group follows the one that never discards a record.
    pub(super) fn style(&self) -> Style {
        if self.has_leases.load(Ordering::Relaxed) { Style::Leases } else { Style::Batches }
    }

    pub(super) fn queues(&self) -> Vec<Arc<LedQueue>> {
        self.queues.lock().values().filter(|queue| queue.is_current()).cloned().collect()
    }

    /// Closes some queues. Their consumers open them anew.
    pub(super) fn close(&self, ids: &BTreeSet<QueueId>) {
        self.queues()
            .iter()
            .filter(|queue| ids.contains(&queue.id))
            .for_each(|queue| queue.close());
        self.signals.store.notify_one();
    }

    async fn load(&self, broker: &Broker) {
        let mut retries = Retries::default();
        loop {
            let mut loading = self.queues();
            loading.retain(|queue| queue.look(|_| ()).is_none());
            if loading.is_empty() {
                self.signals.load.notified().await;
            }
            let mut failure = None;
            for queues in loading.chunks(OPENED_TOGETHER) {
                let ask = |it: &Arc<LedQueue>| QueueState {
                    leader_epoch: it.epoch,
                    ..QueueState::of(it.id)
                };
                let asked: Vec<_> = queues.iter().map(ask).collect();
                let outcomes = broker.queue_state(&self.id, StateOperation::Open, &asked).await;
                for (queue, outcome) in queues.iter().zip(outcomes) {
                    failure = match outcome {
                        Ok(state) => self.begin(broker, queue, state).await.err().or(failure),
                        Err(error) => Some(error.to_string()),
                    };
                }
            }
            retries.after(&self.id, "open a queue", failure).await;
        }
    }

    async fn begin(
        &self,
        broker: &Broker,
        queue: &LedQueue,
        state: QueueState,
    ) -> Result<(), String> {
        let settings = broker.group_settings(&self.id);
        let settings = self.style().settings(&settings);
        let at = match settings.offset_reset {
            OffsetReset::Earliest => OffsetAt::Earliest,
            OffsetReset::Latest => OffsetAt::Latest,
            OffsetReset::ByDuration(age) => {
                let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                OffsetAt::Time(Timestamp(broker.env.clock.wall_ms().saturating_sub(age).max(0)))
            }
        };
        let (partition, isolation) = (queue.partition.clone(), super::fetch::isolation(settings));
        let locating =
            broker.cold_reads().run(move || locate(&partition, state.start, at, isolation));
        let located = locating.await.map_err(|error| error.to_string())?;
        let (start, log_end) = located.map_err(|error| error.to_string())?;
        let (now, rules) =
            (broker.env.clock.monotonic(), broker.queue_rules(&self.id, self.style()));
        let machine = Queue::restore(start, &state.ranges, (now, &rules));
        if machine.end() <= log_end {
            queue.begin(machine, state.state_epoch);
            return Ok(());
        }
        // The log has lost its end, or the start was set too high. New records at those offsets are not done.
        if queue.is_current() {
            let reset = QueueState { start: Some(start.min(log_end)), ..QueueState::of(queue.id) };
            broker.queue_state(&self.id, StateOperation::Reset, &[reset]).await;
        }
        Err("the queue is ahead of its log".to_owned())
    }

    async fn store(&self, broker: &Broker) {
        let mut retries = Retries::default();
        while self.close_unused(&broker.queues) {
            let (mut queues, mut failure) = (self.queues().into_iter(), None);
            let mut has_written = false;
            while queues.len() > 0 {
                let (mut written, mut changes, mut ranges) = (Vec::new(), Vec::new(), 0);
                while ranges < WRITE_RANGES
                    && let Some(queue) = queues.next()
                {
                    let Some((change, version)) = queue.take_changes() else { continue };
                    ranges += 1 + change.ranges.len();
                    written.push((queue, version));
                    changes.push(change);
                }
                has_written |= !changes.is_empty();
                failure = self.write(broker, written, &changes).await.or(failure);
            }
            retries.after(&self.id, "store the progress of a queue", failure).await;
            if !has_written {
                self.signals.store.notified().await;
            }
        }
    }

    /// Returns a failure if a change has to be written again.
    async fn write(
        &self,
        broker: &Broker,
        queues: Vec<(Arc<LedQueue>, u64)>,
        changes: &[QueueState],
    ) -> Option<String> {
        let outcomes = broker.queue_state(&self.id, StateOperation::Write, changes).await;
        let mut failure = None;
        for (((queue, version), change), outcome) in queues.into_iter().zip(changes).zip(outcomes) {
            match outcome {
                Ok(_) => queue.set_stored(version),
                Err(StateError::FencedLeader | StateError::FencedState | StateError::Invalid) => {
                    queue.close();
                }
                Err(error) => {
                    queue.change(&broker.queue_rules(&self.id, self.style()), |it| {
                        it.keep_changes(&change.ranges);
                    });
                    failure = Some(error.to_string());
                }
            }
        }
        failure
    }

    /// Closes the queues that are idle or led elsewhere. Returns whether the group goes on.
    fn close_unused(&self, all: &Queues) -> bool {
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
        drop(queues);
        let mut groups = all.groups.lock();
        let goes_on = !self.queues.lock().is_empty();
        if !goes_on {
            groups.remove(&self.id);
        }
        goes_on
    }

    async fn keep_time(&self, broker: &Broker) {
        loop {
            let (now, rules) =
                (broker.env.clock.monotonic(), broker.queue_rules(&self.id, self.style()));
            let tick = |machine: &mut Queue| {
                machine.tick((now, &rules));
                machine.deadline()
            };
            let queues: Vec<_> = self.queues.lock().values().cloned().collect();
            let due = queues.into_iter().filter_map(|queue| queue.change(&rules, tick)?).min();
            let sooner = self.signals.timers.notified();
            match due {
                Some(due) => drop(env::clock::timeout(due.saturating_sub(now), sooner).await),
                None => sooner.await,
            }
        }
    }
}

/// The start of a queue, and the end of its log. `at` is for a queue that has no start yet.
fn locate(
    partition: &Arc<Partition>,
    stored: Option<Offset>,
    at: OffsetAt,
    isolation: Isolation,
) -> Result<(Offset, Offset), OffsetRefusal> {
    let start = match stored {
        Some(start) => start,
        None => {
            let latest = find(partition, OffsetAt::Latest, isolation)?.offset;
            find(partition, at, isolation)?.offset.or(latest).unwrap_or_default()
        }
    };
    match partition.at_rest() {
        Some((_, end)) => Ok((start, end)),
        None => Ok((start, partition.log()?.log_end())),
    }
}
