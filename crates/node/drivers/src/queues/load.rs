//! Loads the queues of a group, and discards stored progress at offsets that now belong to later
//! records, after a recovery.
//!
//! The stored leader epoch says which log the progress is about, and opening a queue replaces that
//! epoch. So the progress is truncated first. A crash in between then only repeats deliveries.

use std::sync::Arc;

use config::OffsetReset;
use coordinators::queue::{SharePartition, anchored, count_unfinished, keyed};
use records::delivery::{QueueState, StateOperation, StateRange};
use records::{LeaderEpoch, Offset, Timestamp};
use replicas::Replicas;
use replicas::offsets::{OffsetError, OffsetSpec};
use replicas::read::Isolation;
use replication::Partition;

use super::common::topic_id;
use super::group::{Backoff, QueueGroup};
use super::leader_queue::LeaderQueue;
use super::table::Queues;
use crate::drops::DropReason;
use crate::elections::unclean_election_epoch;

/// The most queues in one request that opens them. The state of each may take 960 KiB.
const QUEUES_PER_OPEN_MAX: usize = 64;

impl QueueGroup {
    /// Loads each new queue (share partition) of the group from its stored state, as long as the
    /// group's task runs.
    pub(super) async fn run_load_loop(&self, driver: &Queues) {
        let mut backoff = Backoff::default();
        loop {
            let mut loading = self.current_queues();
            loading.retain(|queue| queue.with_machine(|_| ()).is_none());
            if loading.is_empty() {
                // The leader epoch of a queue may have ended before it was loaded. Its consumers
                // wait until the store loop closes it.
                self.signals.store.notify_one();
                self.signals.load.notified().await;
            }

            let mut failure = None;
            for queues in loading.chunks(QUEUES_PER_OPEN_MAX) {
                failure = self.open_queues(driver, queues).await.or(failure);
            }
            backoff
                .after_attempt(&self.id, "open a queue", failure)
                .await;
        }
    }

    /// Loads some queues (share partitions) from their coordinator, which also fences their earlier
    /// leaders.
    ///
    /// A log may have been truncated since the progress was stored. The stored leader epoch tells
    /// where, but opening a queue overwrites that epoch. So this first discards the progress beyond
    /// the truncation.
    ///
    /// Returns an error message if a queue has to be opened again.
    async fn open_queues(&self, driver: &Queues, queues: &[Arc<LeaderQueue>]) -> Option<String> {
        // Epoch zero selects every partition that may ever have lost records. Only those need a
        // look at their stored epoch.
        let (suspect, intact): (Vec<_>, Vec<_>) = queues
            .iter()
            .partition(|queue| may_have_lost_records(driver, queue, LeaderEpoch::ZERO));
        // Each queue, with the offset up to which its stored progress is valid.
        let mut checked = Vec::from_iter(intact.into_iter().map(|queue| (queue, Offset::MAX)));
        let mut failure = None;
        let request = Vec::from_iter(suspect.iter().map(|queue| QueueState::empty(queue.id)));
        let summaries = driver
            .call_coordinator(&self.id, StateOperation::Summarize, &request)
            .await;

        for (queue, summary) in suspect.into_iter().zip(summaries) {
            let valid_end = match summary {
                Ok(summary) => {
                    self.truncate_invalid_progress(driver, queue, &summary)
                        .await
                }
                Err(error) => Err(error.to_string()),
            };
            match valid_end {
                Ok(end) => checked.push((queue, end)),
                Err(error) => failure = Some(error),
            }
        }

        let request = Vec::from_iter(checked.iter().map(|(queue, _)| QueueState {
            leader_epoch: queue.epoch,
            ..QueueState::empty(queue.id)
        }));
        let outcomes = driver
            .call_coordinator(&self.id, StateOperation::Open, &request)
            .await;
        for ((queue, valid_end), outcome) in checked.into_iter().zip(outcomes) {
            failure = match outcome {
                Ok(state) => self
                    .start_queue(driver, queue, state, valid_end)
                    .await
                    .err()
                    .or(failure),
                Err(error) => Some(error.to_string()),
            };
        }
        failure
    }

    /// Truncates the stored progress of a queue (share partition) if its partition has lost records
    /// since. `summary` has the leader epoch in which the progress was stored. Offsets after the
    /// end of that epoch may belong to other records now.
    ///
    /// Returns that end offset, or `Offset::MAX` if all progress is valid.
    async fn truncate_invalid_progress(
        &self,
        driver: &Queues,
        queue: &LeaderQueue,
        summary: &QueueState,
    ) -> Result<Offset, String> {
        let epoch = summary.leader_epoch;
        if summary.start.is_none() || !may_have_lost_records(driver, queue, epoch) {
            return Ok(Offset::MAX);
        }

        let valid_end = driver
            .replicas
            .end_offset_for_epoch(&queue.partition, epoch)
            .await;
        let valid_end = valid_end.map_err(|error| error.to_string())?;
        // An open without a leader epoch only reads the state, and does not fence the queue's
        // leader.
        let state = self
            .call_coordinator(driver, StateOperation::Open, QueueState::empty(queue.id))
            .await?;
        if let Some(start) = state.start {
            let end = state.ranges.last().map_or(start, |range| range.offsets.end);
            if end > valid_end {
                self.truncate_progress(driver, queue, start, &state.ranges, valid_end)
                    .await?;
            }
        }
        Ok(valid_end)
    }

    /// Starts a queue (share partition) from its stored `state`, or from the group's offset reset
    /// policy if it has none.
    ///
    /// If the state reaches beyond `valid_end` or the log, truncates it and fails, so that the
    /// queue is opened again.
    async fn start_queue(
        &self,
        driver: &Queues,
        queue: &LeaderQueue,
        state: QueueState,
        valid_end: Offset,
    ) -> Result<(), String> {
        let settings = driver.node.group_settings(&self.id);
        let settings = self.consumer_style().settings(&settings);
        // The name of an AMQP queue or an MQTT shared subscription contains its first start offset.
        let start = state.start.or_else(|| anchored::start_offset_of(&self.id));

        // A group whose state an unclean election has lost starts at the earliest offset, and
        // repeats records. Treated as new, it would skip those that wait.
        let has_lost_state = start.is_none()
            && settings.offset_reset != OffsetReset::Earliest
            && Box::pin(
                driver
                    .groups
                    .used_before_recovery(keyed::group_of(&self.id), topic_id(queue.id.topic)),
            )
            .await?;

        let reset_to = match settings.offset_reset {
            _ if has_lost_state => OffsetSpec::Earliest,
            OffsetReset::Earliest => OffsetSpec::Earliest,
            OffsetReset::Latest => OffsetSpec::Latest,
            OffsetReset::ByDuration(age) => {
                let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                let since_ms = driver
                    .node
                    .env
                    .clock
                    .wall_ms()
                    .saturating_sub(age_ms)
                    .max(0);
                OffsetSpec::Time(Timestamp(since_ms))
            }
        };

        let partition = queue.partition.clone();
        let isolation = super::fetch::isolation_of(settings);
        let located =
            find_start_and_log_end(&driver.replicas, partition, start, reset_to, isolation).await;
        let (mut start, log_end) = located.map_err(|error| error.to_string())?;
        if state.start.is_none() {
            start = self
                .initial_start_offset(driver, queue, start, log_end)
                .await?;
        }

        let now = driver.node.env.clock.monotonic();
        let config = driver.queue_config(&self.id, self.consumer_style());
        let machine = SharePartition::restore(start, &state.ranges, now, &config);
        if machine.end_offset() <= valid_end.min(log_end) {
            queue.finish_loading(machine, &state);
            return Ok(());
        }

        // The start was set too high, or the last leader wrote once more before it was fenced.
        self.truncate_progress(driver, queue, start, &state.ranges, valid_end.min(log_end))
            .await?;
        Err("the queue is ahead of its log".to_owned())
    }

    /// Corrects the `start` offset of a queue that has no stored state yet.
    ///
    /// The name of an AMQP queue or an MQTT shared subscription contains that offset, but no leader
    /// epoch. An unclean election may since have truncated the log below it. The queue then starts
    /// where the epoch before that election ended.
    async fn initial_start_offset(
        &self,
        driver: &Queues,
        queue: &LeaderQueue,
        start: Offset,
        log_end: Offset,
    ) -> Result<Offset, String> {
        let image = driver.node.image();
        let topic = topic_id(queue.id.topic);
        let start = start.max(self.end_of_deleted_queue(&image, queue));
        let election_epoch = unclean_election_epoch(&image, topic, queue.id.partition);
        if start > log_end && election_epoch > LeaderEpoch::ZERO {
            let truncation_point = driver
                .replicas
                .end_offset_for_epoch(&queue.partition, LeaderEpoch(election_epoch.0 - 1));
            return truncation_point.await.map_err(|error| error.to_string());
        }

        // Records that were deleted before a queue was declared on their topic never waited in that
        // queue, and do not count as lost.
        let uses_existing_topic = self.is_amqp_queue
            && image
                .topology()
                .queue_of(topic)
                .is_some_and(|amqp_queue| !amqp_queue.owns_topic);
        // A queue that has lost its state does not count deleted records either, because it cannot
        // tell which of them it had finished.
        let ignores_deleted_records = uses_existing_topic
            || (self.is_amqp_queue && queue.state_election_epoch > LeaderEpoch::ZERO);
        Ok(if ignores_deleted_records {
            start.max(queue.partition.log_start())
        } else {
            start
        })
    }

    /// If this is an AMQP queue that has taken over the topic of a deleted queue, returns the
    /// offset after the deleted queue's messages. It must not deliver those. Zero for any other
    /// queue.
    fn end_of_deleted_queue(&self, image: &metadata::Image, queue: &LeaderQueue) -> Offset {
        let topic = topic_id(queue.id.topic);
        let topology = image.topology();
        let is_of_amqp_queue = topology.queue_of(topic).is_some_and(|amqp_queue| {
            super::progress_names(amqp_queue).any(|name| *name == *self.id)
        });
        if is_of_amqp_queue {
            topology.queue_start(topic, queue.id.partition)
        } else {
            Offset::ZERO
        }
    }

    /// Truncates the stored progress of a queue (share partition), which is `start` and `ranges`,
    /// at `valid_end`. Reports the unfinished records from there on as dropped, because the log has
    /// lost them.
    async fn truncate_progress(
        &self,
        driver: &Queues,
        queue: &LeaderQueue,
        start: Offset,
        ranges: &[StateRange],
        valid_end: Offset,
    ) -> Result<(), String> {
        let valid_ranges = ranges
            .iter()
            .filter(|range| range.offsets.start < valid_end)
            .map(|range| StateRange {
                offsets: range.offsets.start..range.offsets.end.min(valid_end),
                progress: range.progress,
            });
        let state = QueueState {
            start: Some(start.min(valid_end)),
            ranges: valid_ranges.collect(),
            ..QueueState::empty(queue.id)
        };
        self.replace_stored_progress(driver, queue, state).await?;

        // Only the records that the queue had reached are counted. Nobody knows how many more the
        // log had.
        let end = ranges.last().map_or(start, |range| range.offsets.end);
        self.log_drops(
            driver,
            queue,
            DropReason::Recovery,
            count_unfinished(start, ranges, valid_end..end),
        );
        tracing::info!(
            topic = &*queue.partition.id().topic, partition = queue.id.partition, queue = &*self.id, from = %end, to = %valid_end,
            "a queue was ahead of its log, and goes back"
        );
        Ok(())
    }

    /// Replaces all stored progress of a queue (share partition) with the start offset and the
    /// ranges of `state`. That takes a reset first, because a write can only move progress forward.
    pub(super) async fn replace_stored_progress(
        &self,
        driver: &Queues,
        queue: &LeaderQueue,
        state: QueueState,
    ) -> Result<(), String> {
        if !queue.is_current() {
            return Err("the queue is closed".to_owned());
        }
        let reset = QueueState {
            start: state.start,
            ..QueueState::empty(queue.id)
        };
        self.call_coordinator(driver, StateOperation::Reset, reset.clone())
            .await?;
        let progress = QueueState {
            leader_epoch: queue.epoch,
            ranges: state.ranges,
            ..reset
        };
        self.call_coordinator(driver, StateOperation::Write, progress)
            .await
            .map(drop)
    }

    /// Runs an operation on the stored state of one queue (share partition) at its coordinator, and
    /// returns the resulting state.
    async fn call_coordinator(
        &self,
        driver: &Queues,
        operation: StateOperation,
        state: QueueState,
    ) -> Result<QueueState, String> {
        let outcome = driver
            .call_coordinator(&self.id, operation, &[state])
            .await
            .pop();
        outcome
            .ok_or("no answer")?
            .map_err(|error| error.to_string())
    }
}

/// Whether the queue's partition may have lost records that consumers saw in the leader epoch
/// `since` or later.
///
/// A change of leader alone does not count, for two reasons. The check would open every idle log.
/// And an earlier release (4a70d7a) left the old epoch on a queue that an operator reset, so the
/// check would move its start back.
fn may_have_lost_records(driver: &Queues, queue: &LeaderQueue, since: LeaderEpoch) -> bool {
    since < queue.epoch
        && driver
            .replicas
            .may_be_truncated(topic_id(queue.id.topic), queue.id.partition, since)
}

/// Returns the start offset of a queue (share partition) and the end offset of its log. Without a
/// `stored_start`, it looks up `reset_to`, and falls back to the latest offset if no record is that
/// new.
async fn find_start_and_log_end(
    replicas: &Replicas,
    partition: Arc<Partition>,
    stored_start: Option<Offset>,
    reset_to: OffsetSpec,
    isolation: Isolation,
) -> Result<(Offset, Offset), OffsetError> {
    let start = match stored_start {
        Some(start) => start,
        None => {
            let latest = replicas
                .find_offset(&partition, OffsetSpec::Latest, isolation)
                .await?
                .offset;
            let reset_offset = replicas
                .find_offset(&partition, reset_to, isolation)
                .await?
                .offset;
            reset_offset.or(latest).unwrap_or_default()
        }
    };

    // A closed log knows its offsets, and need not be opened.
    let lookup = replicas
        .cold_reads
        .run(move || match partition.closed_log_offsets() {
            Some((_, end)) => Ok((start, end)),
            None => Ok((start, partition.log()?.log_end())),
        });
    lookup
        .await
        .map_err(|error| OffsetError::Unavailable(error.to_string()))?
}
