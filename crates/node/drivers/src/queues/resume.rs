//! Loads the queues of a group, and discards stored progress at offsets that now belong to later records, after a recovery.
//!
//! The stored leader epoch says which log the progress is about, and opening a queue replaces that epoch. So the progress is truncated
//! first. A crash in between then only repeats deliveries.

use std::sync::Arc;

use config::OffsetReset;
use coordinators::queue::{Queue, anchored, keyed, unfinished};
use records::delivery::{QueueState, StateOperation, StateRange};
use records::{LeaderEpoch, Offset, Timestamp};
use replicas::Replicas;
use replicas::offsets::{OffsetAt, OffsetRefusal};
use replicas::read::Isolation;
use replication::Partition;

use super::group::{Group, Retries};
use super::led::LedQueue;
use super::table::Queues;
use super::terms::topic_id;
use crate::drops::Reason;
use crate::positions::forced_epoch;

/// The most queues in one request that opens them. The state of each may take 960 KiB.
const OPENED_TOGETHER: usize = 64;

impl Group {
    /// Loads each new queue of the group from its stored state, as long as the group's task runs.
    pub(super) async fn load(&self, driver: &Queues) {
        let mut retries = Retries::default();
        loop {
            let mut loading = self.queues();
            loading.retain(|queue| queue.look(|_| ()).is_none());
            if loading.is_empty() {
                // The epoch of a queue may have ended before it was loaded. Its consumers wait until it is closed.
                self.signals.store.notify_one();
                self.signals.load.notified().await;
            }

            let mut failure = None;
            for queues in loading.chunks(OPENED_TOGETHER) {
                failure = self.open(driver, queues).await.or(failure);
            }
            retries.after(&self.id, "open a queue", failure).await;
        }
    }

    /// Checks the stored progress of queues against their logs, fences earlier leaders, and starts the queues.
    /// Returns a failure if a queue has to be opened again.
    async fn open(&self, driver: &Queues, queues: &[Arc<LedQueue>]) -> Option<String> {
        let (suspect, sure): (Vec<_>, Vec<_>) =
            queues.iter().partition(|it| may_have_lost(driver, it, LeaderEpoch::ZERO));
        let mut checked = Vec::from_iter(sure.into_iter().map(|it| (it, Offset::MAX)));
        let mut failure = None;
        let asked = Vec::from_iter(suspect.iter().map(|it| QueueState::of(it.id)));
        let summaries = driver.queue_state(&self.id, StateOperation::Summarize, &asked).await;

        for (queue, summary) in suspect.into_iter().zip(summaries) {
            let valid_end = match summary {
                Ok(summary) => self.check(driver, queue, &summary).await,
                Err(error) => Err(error.to_string()),
            };
            match valid_end {
                Ok(end) => checked.push((queue, end)),
                Err(error) => failure = Some(error),
            }
        }

        let asked = Vec::from_iter(checked.iter().map(|(queue, _)| QueueState {
            leader_epoch: queue.epoch,
            ..QueueState::of(queue.id)
        }));
        let outcomes = driver.queue_state(&self.id, StateOperation::Open, &asked).await;
        for ((queue, valid_end), outcome) in checked.into_iter().zip(outcomes) {
            failure = match outcome {
                Ok(state) => self.begin(driver, queue, state, valid_end).await.err().or(failure),
                Err(error) => Some(error.to_string()),
            };
        }
        failure
    }

    /// Truncates a queue's stored progress at the end of the leader epoch in which it was stored. Returns that offset, or `Offset::MAX`
    /// if all progress is valid.
    async fn check(
        &self,
        driver: &Queues,
        queue: &LedQueue,
        summary: &QueueState,
    ) -> Result<Offset, String> {
        let epoch = summary.leader_epoch;
        if summary.start.is_none() || !may_have_lost(driver, queue, epoch) {
            return Ok(Offset::MAX);
        }

        let valid_end = driver.replicas.end_of_epoch(&queue.partition, epoch).await;
        let valid_end = valid_end.map_err(|error| error.to_string())?;
        // An open without a leader epoch only reads the state, and does not fence the queue's leader.
        let state = self.ask(driver, StateOperation::Open, QueueState::of(queue.id)).await?;
        if let Some(start) = state.start {
            let end = state.ranges.last().map_or(start, |it| it.offsets.end);
            if end > valid_end {
                self.cut(driver, queue, start, &state.ranges, valid_end).await?;
            }
        }
        Ok(valid_end)
    }

    /// Starts a queue from its stored state, or from the group's reset policy if it has none.
    ///
    /// If the state reaches beyond `valid_end` or the log, truncates it and fails, so that the queue is opened again.
    async fn begin(
        &self,
        driver: &Queues,
        queue: &LedQueue,
        state: QueueState,
        valid_end: Offset,
    ) -> Result<(), String> {
        let settings = driver.node.group_settings(&self.id);
        let settings = self.style().settings(&settings);
        let start = state.start.or_else(|| anchored::start_of(&self.id));

        // A group that has lost its state starts at the earliest offset, and repeats records. Treated as new, it would skip those that
        // wait.
        let has_lost_state = start.is_none()
            && settings.offset_reset != OffsetReset::Earliest
            && Box::pin(
                driver
                    .groups
                    .used_before_recovery(keyed::group_of(&self.id), topic_id(queue.id.topic)),
            )
            .await?;

        let at = match settings.offset_reset {
            _ if has_lost_state => OffsetAt::Earliest,
            OffsetReset::Earliest => OffsetAt::Earliest,
            OffsetReset::Latest => OffsetAt::Latest,
            OffsetReset::ByDuration(age) => {
                let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                let since_ms = driver.node.env.clock.wall_ms().saturating_sub(age_ms).max(0);
                OffsetAt::Time(Timestamp(since_ms))
            }
        };

        let partition = queue.partition.clone();
        let isolation = super::fetch::isolation(settings);
        let located = locate(&driver.replicas, partition, start, at, isolation).await;
        let (mut start, log_end) = located.map_err(|error| error.to_string())?;
        if state.start.is_none() {
            start = self.first_start(driver, queue, start, log_end).await?;
        }

        let now = driver.node.env.clock.monotonic();
        let rules = driver.queue_rules(&self.id, self.style());
        let machine = Queue::restore(start, &state.ranges, now, &rules);
        if machine.end() <= valid_end.min(log_end) {
            queue.begin(machine, state.state_epoch);
            return Ok(());
        }

        // The start was set too high, or the last leader wrote once more before it was fenced.
        self.cut(driver, queue, start, &state.ranges, valid_end.min(log_end)).await?;
        Err("the queue is ahead of its log".to_owned())
    }

    /// Corrects the start offset of a queue without stored state. An anchored queue has that offset in its name, without a leader
    /// epoch, so a recovery may have cut the log below it.
    async fn first_start(
        &self,
        driver: &Queues,
        queue: &LedQueue,
        start: Offset,
        log_end: Offset,
    ) -> Result<Offset, String> {
        let image = driver.node.image();
        let topic = topic_id(queue.id.topic);
        let start = start.max(self.end_of_deleted_queue(&image, queue));
        let forced = forced_epoch(&image, topic, queue.id.partition);
        if start > log_end && forced > LeaderEpoch::ZERO {
            let end = driver.replicas.end_of_epoch(&queue.partition, LeaderEpoch(forced.0 - 1));
            return end.await.map_err(|error| error.to_string());
        }

        // Records that were deleted before a queue was declared on their topic never waited in that queue, and do not count as lost.
        let is_adopted =
            self.is_direct && image.topology().queue_of(topic).is_some_and(|it| !it.owns_topic);
        // A queue that has lost its state does not count deleted records either, because it cannot tell which of them it had finished.
        let is_unknown =
            is_adopted || (self.is_direct && queue.state_recovered_in > LeaderEpoch::ZERO);
        Ok(if is_unknown { start.max(queue.partition.log_start()) } else { start })
    }

    /// The offset after the messages of an earlier AMQP queue that has left its topic to this one. Zero for any other queue.
    fn end_of_deleted_queue(&self, image: &metadata::Image, queue: &LedQueue) -> Offset {
        let topic = topic_id(queue.id.topic);
        let topology = image.topology();
        let is_of_amqp_queue = topology
            .queue_of(topic)
            .is_some_and(|it| super::progress_names(it).any(|name| *name == *self.id));
        if is_of_amqp_queue {
            topology.queue_start(topic, queue.id.partition)
        } else {
            Offset::ZERO
        }
    }

    /// Truncates the stored progress at the offset `at`, and reports the unfinished records from there on as lost.
    async fn cut(
        &self,
        driver: &Queues,
        queue: &LedQueue,
        start: Offset,
        ranges: &[StateRange],
        at: Offset,
    ) -> Result<(), String> {
        let kept = ranges.iter().filter(|it| it.offsets.start < at).map(|it| StateRange {
            offsets: it.offsets.start..it.offsets.end.min(at),
            progress: it.progress,
        });
        let state = QueueState {
            start: Some(start.min(at)),
            ranges: kept.collect(),
            ..QueueState::of(queue.id)
        };
        self.replace(driver, queue, state).await?;

        // Only the records that the queue had reached are counted. Nobody knows how many more the log had.
        let end = ranges.last().map_or(start, |it| it.offsets.end);
        self.report(driver, queue, Reason::Recovery, unfinished(start, ranges, at..end));
        tracing::info!(
            topic = &*queue.partition.id().topic, partition = queue.id.partition, queue = &*self.id, from = %end, to = %at,
            "a queue was ahead of its log, and goes back"
        );
        Ok(())
    }

    /// Stores a start and ranges in place of all progress.
    pub(super) async fn replace(
        &self,
        driver: &Queues,
        queue: &LedQueue,
        state: QueueState,
    ) -> Result<(), String> {
        if !queue.is_current() {
            return Err("the queue is closed".to_owned());
        }
        let reset = QueueState { start: state.start, ..QueueState::of(queue.id) };
        self.ask(driver, StateOperation::Reset, reset.clone()).await?;
        let ranges = QueueState { leader_epoch: queue.epoch, ranges: state.ranges, ..reset };
        self.ask(driver, StateOperation::Write, ranges).await.map(drop)
    }

    /// Runs an operation on the stored state of one queue.
    async fn ask(
        &self,
        driver: &Queues,
        operation: StateOperation,
        state: QueueState,
    ) -> Result<QueueState, String> {
        let outcome = driver.queue_state(&self.id, operation, &[state]).await.pop();
        outcome.ok_or("no answer")?.map_err(|error| error.to_string())
    }
}

/// Whether the queue's partition may have lost records that consumers saw in the epoch `since` or later.
///
/// A change of leader alone does not count, for two reasons. The check would open every idle log. And release 4a70d7a left the old
/// epoch on a queue that an operator reset, so the check would move its start back.
fn may_have_lost(driver: &Queues, queue: &LedQueue, since: LeaderEpoch) -> bool {
    since < queue.epoch
        && driver.replicas.may_be_truncated(topic_id(queue.id.topic), queue.id.partition, since)
}

/// Returns the start offset of a queue and the end offset of its log. Without a `stored` start, it looks up the position `at`.
async fn locate(
    replicas: &Replicas,
    partition: Arc<Partition>,
    stored: Option<Offset>,
    at: OffsetAt,
    isolation: Isolation,
) -> Result<(Offset, Offset), OffsetRefusal> {
    let start = match stored {
        Some(start) => start,
        None => {
            let latest =
                replicas.find_offset(&partition, OffsetAt::Latest, isolation).await?.offset;
            let found = replicas.find_offset(&partition, at, isolation).await?.offset;
            found.or(latest).unwrap_or_default()
        }
    };

    let ending = replicas.cold_reads.run(move || match partition.at_rest() {
        Some((_, end)) => Ok((start, end)),
        None => Ok((start, partition.log()?.log_end())),
    });
    ending.await.map_err(|error| OffsetRefusal::Unavailable(error.to_string()))?
}
