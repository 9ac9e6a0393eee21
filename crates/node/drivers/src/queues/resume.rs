//! Loads the queues of a group, and takes back stored progress at offsets that the log has given to later records.
//!
//! The stored leader epoch says which log the progress is about, and opening a queue replaces it. So the progress is cut
//! first. A crash in between then only repeats deliveries.

use std::sync::Arc;

use config::OffsetReset;
use coordinators::queue::{Queue, anchored, keyed, unfinished};
use log::Durability;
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
use crate::positions::{end_of_epoch, forced_epoch};

/// Queues in one request that opens them. The state of each may take 960 KiB.
const OPENED_TOGETHER: usize = 64;

impl Group {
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

    /// Returns a failure if a queue has to be opened again.
    async fn open(&self, driver: &Queues, queues: &[Arc<LedQueue>]) -> Option<String> {
        let (doubted, sure): (Vec<_>, Vec<_>) =
            queues.iter().partition(|it| may_have_lost(driver, it, LeaderEpoch::ZERO));
        let mut checked = Vec::from_iter(sure.into_iter().map(|it| (it, Offset::MAX)));
        let mut failure = None;
        let asked = Vec::from_iter(doubted.iter().map(|it| QueueState::of(it.id)));
        let summaries = driver.queue_state(&self.id, StateOperation::Summarize, &asked).await;

        for (queue, summary) in doubted.into_iter().zip(summaries) {
            let kept_end = match summary {
                Ok(summary) => self.check(driver, queue, &summary).await,
                Err(error) => Err(error.to_string()),
            };
            match kept_end {
                Ok(end) => checked.push((queue, end)),
                Err(error) => failure = Some(error),
            }
        }

        let ask = |it: &LedQueue| QueueState { leader_epoch: it.epoch, ..QueueState::of(it.id) };
        let asked = Vec::from_iter(checked.iter().map(|it| ask(it.0)));
        let outcomes = driver.queue_state(&self.id, StateOperation::Open, &asked).await;
        for ((queue, kept_end), outcome) in checked.into_iter().zip(outcomes) {
            failure = match outcome {
                Ok(state) => self.begin(driver, queue, state, kept_end).await.err().or(failure),
                Err(error) => Some(error.to_string()),
            };
        }
        failure
    }

    /// Cuts stored progress where its epoch has ended. Returns that offset, or the largest if all progress counts.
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

        let kept_end = end_of_epoch(&driver.replicas, &queue.partition, epoch).await?;
        // Without an epoch, this fences nobody.
        let state = self.ask(driver, StateOperation::Open, QueueState::of(queue.id)).await?;
        if let Some(start) = state.start {
            let end = state.ranges.last().map_or(start, |it| it.offsets.end);
            if end > kept_end {
                self.cut(driver, queue, start, &state.ranges, kept_end).await?;
            }
        }
        Ok(kept_end)
    }

    async fn begin(
        &self,
        driver: &Queues,
        queue: &LedQueue,
        state: QueueState,
        kept_end: Offset,
    ) -> Result<(), String> {
        let settings = driver.node.group_settings(&self.id);
        let settings = self.style().settings(&settings);
        let start = state.start.or_else(|| anchored::start_of(&self.id));

        // A group that has lost its state repeats records. As a new group, it would skip those that wait.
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
                let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                OffsetAt::Time(Timestamp(
                    driver.node.env.clock.wall_ms().saturating_sub(age).max(0),
                ))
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
        if machine.end() <= kept_end.min(log_end) {
            queue.begin(machine, state.state_epoch);
            return Ok(());
        }

        // The start was set too high, or the last leader wrote once more before it was fenced.
        self.cut(driver, queue, start, &state.ranges, kept_end.min(log_end)).await?;
        Err("the queue is ahead of its log".to_owned())
    }

    /// Corrects the start in the name of an anchored queue, which has no epoch.
    async fn first_start(
        &self,
        driver: &Queues,
        queue: &LedQueue,
        start: Offset,
        log_end: Offset,
    ) -> Result<Offset, String> {
        let image = driver.node.image();
        let topic = topic_id(queue.id.topic);
        let forced = forced_epoch(&image, topic, queue.id.partition);
        if start > log_end && forced > LeaderEpoch::ZERO {
            return end_of_epoch(&driver.replicas, &queue.partition, LeaderEpoch(forced.0 - 1))
                .await;
        }

        // What a topic had lost before a queue was declared on it never waited there.
        let is_adopted =
            self.is_direct && image.topology().queue_of(topic).is_some_and(|it| !it.owns_topic);
        // Nor can a queue that has lost its state tell deleted records from those that it was done with.
        let is_unknown =
            is_adopted || (self.is_direct && queue.state_recovered_in > LeaderEpoch::ZERO);
        Ok(if is_unknown { start.max(queue.partition.log_start()) } else { start })
    }

    /// Forgets the stored progress from an offset on.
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

        // Nobody knows how many records the log had behind those that the queue had reached.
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

/// Whether a partition may lack records that consumers saw in an earlier epoch.
///
/// A change of leader alone is no reason. Asking would open every idle log. And release 4a70d7a left the old epoch on a queue
/// that a person reset, so its start would go back.
fn may_have_lost(driver: &Queues, queue: &LedQueue, since: LeaderEpoch) -> bool {
    let image = driver.node.image();
    let known =
        image.topic_by_id(topic_id(queue.id.topic)).and_then(|it| it.partition(queue.id.partition));
    since < queue.epoch
        && known.is_some_and(|it| {
            it.safety.may_be_cut_after(since)
                || queue.partition.config().durability == Durability::Relaxed
        })
}

/// The start of a queue, and the end of its log. `at` is for a queue that has no start yet.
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
            replicas
                .find_offset(&partition, at, isolation)
                .await?
                .offset
                .or(latest)
                .unwrap_or_default()
        }
    };
    let ending = replicas.cold_reads.run(move || match partition.at_rest() {
        Some((_, end)) => Ok((start, end)),
        None => Ok((start, partition.log()?.log_end())),
    });
    ending.await.map_err(|error| OffsetRefusal::Unavailable(error.to_string()))?
}
