//! Dispatches the records of one partition of a queue, at the partition's leader. One task owns all
//! of that state.
//!
//! Each consumer of the queue is attached to the dispatcher of every partition. A *priority level*
//! is one message priority, and its *progress* is the stored state of its records: which are done,
//! held by a consumer, or ready. Consumers and the records that they hold are not stored: after a
//! failover they attach again, and claim those records.
//!
//! A dispatcher without work ends, and leaves an `IdleSummary` of a few bytes. A stream queue has
//! no progress: each consumer has its own position (`streaming`).

mod auto_deletion;
mod backlog;
mod consumers;
mod counting;
mod dispatching;
mod pending_dead_letters;
mod requests;
mod streaming;
mod unstable_tail;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use broker::Partition;
use broker::entries::RecordWindow;
use broker::error::PartitionReadError;
use broker::queues::{ConsumerId, DirectQueue, progress_names};
use broker::read::wait_for_records;
use broker::topology::{EarlierTtl, Queue, QueueArguments, TopologyRequest};
use env::clock::sleep;
use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture, OptionFuture};
use gateway::{Kind, Result, unavailable};
use records::{LeaderEpoch, Offset};
use tokio::sync::mpsc;

use self::backlog::Backlog;
use self::consumers::ConsumerSet;
use self::pending_dead_letters::PendingDeadLetters;
use self::unstable_tail::UnstableTail;
use super::dead_letters::{self, DeadLetter, DeadLetterAttempt};
use super::queue_manager::QueueManager;
use super::rpc::{QueueRequest, QueueResponse};
use super::slots::{
    DispatcherKey, DispatcherMessage, IdleSummary, Responder, needs_running_dispatcher,
};
use crate::limits::CLAIM_WAIT;

/// How often a dispatcher looks for silent consumers and trims its log. A dispatcher without
/// consumers ends after two such periods.
const TICK_INTERVAL: Duration = Duration::from_secs(5);
/// How much longer a dispatcher sleeps while all its consumers wait at an empty queue. It still
/// wakes, because nothing tells it of a fetch that was cancelled and never repeated.
const REST_TIME: Duration = Duration::from_secs(60);
/// How long a request for a count waits while records have to be fetched from tiered storage.
const READ_STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a new dispatcher checks whether it may begin to dispatch.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause after a failure.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// The most requests that are handled between two dispatch passes.
const REQUESTS_PER_PASS_MAX: usize = 256;

/// Delivers the records of one partition of a queue to its consumers, at the partition's leader.
struct Dispatcher {
    queue_manager: Arc<QueueManager>,
    queue: Arc<Queue>,
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    /// Earlier leaders have appended the records below this offset.
    epoch_start_offset: Offset,
    /// Earlier dispatchers may have had pending dead letters below this offset. It is the first
    /// high watermark that this one knows, and `Offset::MAX` until then.
    earlier_dead_letters_end: Offset,
    /// The epochs of earlier leaders, each with its end offset. They are cached because an idle log
    /// is closed, and cannot be asked.
    earlier_epochs: Vec<(Option<LeaderEpoch>, Offset)>,
    /// The state of each priority, the lowest first. A stream queue has none.
    priority_levels: Vec<PriorityLevel>,
    /// Counts the waiting messages. `None` where the offsets alone tell their number.
    backlog: Option<Backlog>,
    /// The end of the log when it was last checked for delayed messages and transactions.
    gap_check_end: Offset,
    unstable_tail: UnstableTail,
    consumers: ConsumerSet,
    /// The end of the log at the last complete dispatch pass. It stays at a record with a TTL of
    /// zero while that waits for a consumer.
    dispatched_end: Offset,
    /// Nothing is dispatched before this time, so that consumers of the last leader can claim their
    /// records.
    dispatch_starts_at: Duration,
    /// Requests that are handled after the next complete dispatch pass.
    postponed_requests: Vec<(QueueRequest, Responder)>,
    /// The name under which the queue engine holds the records that wait for their dead letters.
    dead_letter_holder: ConsumerId,
    dead_letters: PendingDeadLetters,
    /// The queue will be deleted once all its partitions have stored their dead letters.
    is_deleting: bool,
    /// The ticks since `is_deleting` was set. A second tick shows that a target queue of the dead
    /// letters is unavailable.
    deleting_ticks: u8,
    /// A client has declared the queue while it was being deleted. So it is treated as new, and
    /// stays until its next last consumer leaves.
    is_redeclared: bool,
    /// The responses to the last consumers of an auto-delete queue. They wait for its deletion.
    responses_after_deletion: Vec<(Responder, QueueResponse)>,
    /// When the dispatcher began. The next two fields say when the queue was last used for
    /// `x-expires`, and when it last had any request.
    started_at: Duration,
    last_used_at: Duration,
    last_request_at: Duration,
    /// When something other than its own timer has last woken the dispatcher.
    last_event_at: Duration,
    next_tick_at: Duration,
    /// When [`Dispatcher::store_retained_dead_letters_end`] looks again.
    next_retained_end_check_at: Duration,
    /// The log start that the last dispatch pass has seen.
    last_log_start: Offset,
    /// The sum of the versions of the progress when the dispatcher last asked for the log to be
    /// trimmed.
    trimmed_version: u64,
    /// The TTLs that policies have replaced, each with the time at which that happened. A message
    /// keeps the TTL that it has arrived with.
    earlier_ttls: Vec<EarlierTtl>,
    /// Set if the last dispatch pass has stopped at records that cannot be read yet, as in tiered
    /// storage. The dispatcher must not end because of that: its end would count as a failed
    /// delivery of every record that its consumers hold.
    read_stall: Option<PartitionReadError>,
    /// A consumer of a stream queue can take the records of another read at once.
    has_more_to_stream: bool,
    /// The offsets of a stream queue that were no messages at the last count.
    stream_gap_count: i64,
}

/// The state of one priority.
struct PriorityLevel {
    progress: DirectQueue,
    read_window: RecordWindow,
    /// Counts the window against the node's read-ahead budget.
    cache_permit: Option<tokio::sync::OwnedSemaphorePermit>,
    waiting_head: Option<WaitingHead>,
}

impl PriorityLevel {
    /// Returns how many records were requeued, or skipped by a selector, and wait for a consumer.
    fn requeued_count(&self) -> i64 {
        let (ready, _) = self.progress.update(|progress| progress.in_flight_counts());
        ready
    }

    /// Returns how many records are with a consumer, or wait to become dead letters.
    fn acquired_count(&self) -> i64 {
        let (_, acquired) = self.progress.update(|progress| progress.in_flight_counts());
        acquired
    }
}

/// The first ready record of a priority, while no consumer takes it.
#[derive(Clone, Copy)]
struct WaitingHead {
    offset: Offset,
    failed_deliveries: i16,
    /// When the dispatcher has to look at the record again.
    expires_ms: Option<i64>,
}

/// Whether records that go back to their queue count against its delivery limit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReleaseKind {
    /// A client may have seen the records, so each counts as a failed delivery.
    FailedDelivery,
    /// The delivery counts stay as they were.
    NotDelivered,
}

/// Reads committed records from the offset `from` on, which the caller has seen below the last
/// stable offset.
///
/// If the records are not available yet, as in tiered storage, this fails and puts the cause into
/// `stall`. The dispatcher then retries later instead of ending.
async fn read_committed(
    queue_manager: &QueueManager,
    partition: &Arc<Partition>,
    from: Offset,
    stall: &mut Option<PartitionReadError>,
) -> Result<RecordWindow> {
    let replicas = &queue_manager.internal_client.replicas;
    match replicas
        .try_read_entries(partition, from, broker::read::Isolation::Committed)
        .await
    {
        Err(error)
            if error.is_waiting_for_bucket()
                || matches!(error, PartitionReadError::LostInBucket(_)) =>
        {
            Err(unavailable(stall.insert(error)))
        }
        // The read has opened the log, whose last stable offset turns out to be lower.
        Ok(window) if window.offsets.is_empty() => {
            let start = partition.log_start();
            let end = partition.last_stable_offset();
            Err(unavailable(stall.insert(PartitionReadError::OutOfRange {
                requested: from,
                start,
                end,
            })))
        }
        outcome => Ok(outcome?),
    }
}

/// Runs the dispatcher of a queue's partition until it is idle or fails. `summary` is what the
/// previous dispatcher in this leader epoch has left. After a failure the dispatcher is
/// unregistered, so that the next request starts a new one.
pub(crate) async fn run_dispatcher(
    queue_manager: Arc<QueueManager>,
    key: DispatcherKey,
    queue: Arc<Queue>,
    partition: Arc<Partition>,
    summary: Option<IdleSummary>,
    mut requests: mpsc::UnboundedReceiver<DispatcherMessage>,
) {
    let topic_name = partition.id().topic.clone();
    let outcome = match Box::pin(Dispatcher::open(
        queue_manager.clone(),
        queue,
        partition,
        summary,
    ))
    .await
    {
        Ok(mut dispatcher) => dispatcher.serve(key, &mut requests).await,
        Err(error) => Err(error),
    };
    if let Err(error) = outcome {
        if !error.is(Kind::Unavailable) {
            tracing::warn!(
                topic = &*topic_name,
                error = error.message,
                "cannot deliver from a queue; trying again"
            );
            sleep(RETRY_BACKOFF).await;
        }
        queue_manager.dispatchers.remove(key);
    }
}

impl Dispatcher {
    /// Creates the dispatcher of a partition, and loads the stored progress of each priority level.
    /// `summary` is what the previous dispatcher in this leader epoch has left.
    ///
    /// After a failover, dispatching starts only after a short wait, so that the old leader's
    /// consumers can claim their unacknowledged records.
    async fn open(
        queue_manager: Arc<QueueManager>,
        queue: Arc<Queue>,
        partition: Arc<Partition>,
        summary: Option<IdleSummary>,
    ) -> Result<Box<Dispatcher>> {
        let internal_client = &queue_manager.internal_client;
        let leader_epoch = partition.leader_epoch();
        let open_progress =
            |name| DirectQueue::open(internal_client.drivers.queues.clone(), name, &partition);
        let priority_levels =
            future::try_join_all(Vec::from_iter(progress_names(&queue).map(open_progress))).await?;

        let earlier_epochs = internal_client
            .replicas
            .end_offsets_of_earlier_epochs(&partition, leader_epoch)
            .await
            .map_err(unavailable)?;
        let epoch_start_offset = earlier_epochs.last().map_or(Offset::ZERO, |(_, end)| *end);
        let first_unfinished = priority_levels
            .iter()
            .map(|priority_level| priority_level.update(|progress| progress.start_offset()))
            .min()
            .unwrap_or_default();
        let may_be_claimed = summary.is_none()
            && !queue.arguments.is_stream()
            && first_unfinished.max(partition.log_start()) < epoch_start_offset
            && queue_manager.node().image().brokers().count() > 1;

        let now = queue_manager.now();
        let mut dispatcher = Box::new(Dispatcher {
            // With one priority and no limit, the offsets alone tell how many messages wait.
            backlog: (priority_levels.len() > 1 || queue.arguments.is_limited())
                .then(Backlog::default),
            priority_levels: priority_levels
                .into_iter()
                .map(|progress| PriorityLevel {
                    progress,
                    read_window: RecordWindow::default(),
                    cache_permit: None,
                    waiting_head: None,
                })
                .collect(),
            gap_check_end: Offset::ZERO,
            unstable_tail: UnstableTail::default(),
            consumers: ConsumerSet::default(),
            dispatched_end: Offset::MAX,
            dispatch_starts_at: if may_be_claimed {
                now + CLAIM_WAIT
            } else {
                now
            },
            postponed_requests: Vec::new(),
            dead_letter_holder: "dead".into(),
            dead_letters: PendingDeadLetters::default(),
            is_deleting: false,
            deleting_ticks: 0,
            is_redeclared: false,
            responses_after_deletion: Vec::new(),
            started_at: now,
            last_used_at: now,
            last_request_at: now,
            last_event_at: now,
            next_tick_at: now + TICK_INTERVAL,
            next_retained_end_check_at: now,
            last_log_start: partition.log_start(),
            trimmed_version: 0,
            earlier_ttls: Vec::new(),
            read_stall: None,
            has_more_to_stream: false,
            stream_gap_count: 0,
            earlier_dead_letters_end: Offset::MAX,
            queue_manager,
            queue,
            partition,
            leader_epoch,
            epoch_start_offset,
            earlier_epochs,
        });

        if let Some(backlog_counts) = summary.and_then(|summary| summary.backlog_counts) {
            dispatcher.restore_backlog_counts(*backlog_counts);
        }
        Ok(dispatcher)
    }

    /// The dispatcher's main loop: handles requests, dispatches records, publishes dead letters,
    /// and deletes the queue when it expires. Returns `Ok` once the dispatcher is idle, and an
    /// error if the queue is gone or has a new leader.
    async fn serve(
        &mut self,
        key: DispatcherKey,
        requests: &mut mpsc::UnboundedReceiver<DispatcherMessage>,
    ) -> Result<()> {
        let mut new_requests = Vec::new();
        // The current attempt to publish dead letters.
        let mut dead_letter_attempt = None::<BoxFuture<'static, DeadLetterAttempt>>;
        // Waits for the dead letters of all partitions, before the queue is deleted.
        let mut deletion_flush = None::<BoxFuture<'static, Result<()>>>;
        let mut stalled_at = None;
        loop {
            #[cfg(test)]
            self.queue_manager
                .dispatcher_passes
                .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let seen_high_watermark = [(self.partition.clone(), self.partition.high_watermark())];
            let old_queue = self.queue.clone();
            self.refresh_metadata()?;
            if deletion_flush.is_some() && old_queue.arguments != self.queue.arguments {
                // The queue's arguments decide which partitions are asked.
                deletion_flush = None;
            }
            if self.should_requeue_dead_letters(&old_queue.arguments) {
                dead_letter_attempt = None;
                self.requeue_dead_letters();
            }

            for request in new_requests.drain(..) {
                self.handle_request(request);
            }
            self.cancel_deletion_if_redeclared();

            let now = self.queue_manager.now();
            let can_dispatch = self.can_dispatch(now);
            if can_dispatch {
                self.earlier_dead_letters_end = self
                    .earlier_dead_letters_end
                    .min(self.partition.high_watermark());
                self.store_retained_dead_letters_end(now);
            }
            if self.queue.arguments.has_single_consumer {
                self.consumers
                    .choose_single_active(self.queue.arguments.kind);
            }
            let is_pass_complete = can_dispatch && self.dispatch().await?;

            self.update_deletion_state(now, is_pass_complete);
            if self.is_deleting {
                deletion_flush.get_or_insert_with(|| self.flush_dead_letters_before_deletion());
            } else {
                deletion_flush = None;
                self.deleting_ticks = 0;
                self.send_deferred_responses();
            }

            // Publishers wait for some of these responses, and must not wait for tiered storage
            // that fails or hangs.
            stalled_at = if self.read_stall.is_some() {
                stalled_at.or(Some(now))
            } else {
                None
            };
            if is_pass_complete || stalled_at.is_some_and(|since| now >= since + READ_STALL_TIMEOUT)
            {
                self.measure_unstable_tail().await;
                self.handle_postponed_requests();
            }
            self.respond_to_fetches();

            let stall = self.read_stall.take();
            if stall.is_some() && now >= self.next_tick_at {
                self.tick(now);
            }
            if is_pass_complete && now >= self.next_tick_at && self.tick(now) {
                let [(_, high_watermark)] = &seen_high_watermark;
                let summary = self.idle_summary(*high_watermark);
                if self
                    .queue_manager
                    .dispatchers
                    .mark_idle(key, summary, || requests.is_empty())
                {
                    return Ok(());
                }
            }

            let may_have_more = self.dead_letters.has_flush_request()
                && (stall.is_some() || self.may_have_guaranteed_dead_letters());
            if let Some((dead_letters, is_last_attempt)) =
                self.dead_letters.start_attempt(may_have_more)
            {
                dead_letter_attempt =
                    Some(self.start_dead_letter_attempt(dead_letters, is_last_attempt));
            }

            let sleep_time = if !can_dispatch {
                STARTUP_POLL_INTERVAL
            } else if stall.is_some() && !self.has_more_to_stream {
                READ_STALL_TIMEOUT
            } else if is_pass_complete && !self.has_more_to_stream {
                self.max_sleep_time(now)
            } else {
                // More records can be dispatched at once, so this yields only to other tasks and to
                // new requests.
                tokio::task::yield_now().await;
                new_requests.extend(
                    std::iter::from_fn(|| requests.try_recv().ok()).take(REQUESTS_PER_PASS_MAX),
                );
                continue;
            };

            tokio::select! {
                biased;
                Some(outcome) = OptionFuture::from(deletion_flush.as_mut()) => {
                    deletion_flush = None;
                    if outcome.is_ok() {
                        return Box::pin(self.delete_queue()).await;
                    }
                }
                Some(attempt) = OptionFuture::from(dead_letter_attempt.as_mut()) => {
                    dead_letter_attempt = None;
                    self.apply_dead_letter_attempt(attempt);
                }
                () = std::future::poll_fn(|context| self.consumers.poll_memory_granted(context)) => {}
                _ = requests.recv_many(&mut new_requests, REQUESTS_PER_PASS_MAX) => {}
                () = wait_for_records(&seen_high_watermark) => {}
                Some(()) = OptionFuture::from(stall.as_ref().map(PartitionReadError::wait_before_retry)) => {}
                () = sleep(sleep_time) => continue,
            }
            self.last_event_at = self.queue_manager.now();
        }
    }

    /// Whether records may be dispatched: the time in which consumers of the previous leader claim
    /// their records is over, and the high watermark is known.
    fn can_dispatch(&self, now: Duration) -> bool {
        now >= self.dispatch_starts_at
            && (self.partition.closed_log_offsets().is_some()
                || self.partition.is_high_watermark_current())
    }

    /// Puts the messages that wait to be dead-lettered back into the queue, because nothing else
    /// has them.
    fn requeue_dead_letters(&mut self) {
        self.dead_letters.clear();
        self.release_records(&self.dead_letter_holder.clone(), ReleaseKind::NotDelivered);
    }

    /// Builds the few values that the node keeps while this dispatcher is stopped, so that it can
    /// report the queue's length and restart the dispatcher in time.
    fn idle_summary(&self, high_watermark: Offset) -> IdleSummary {
        IdleSummary {
            leader_epoch: self.leader_epoch,
            high_watermark,
            ready_count: self.ready_count(),
            first_unfinished_offset: self.first_unfinished_offset(),
            expires_ms: self.next_expiry_ms(),
            backlog_counts: self.backlog_counts(),
        }
    }

    /// Reloads the queue's definition from the metadata, and reacts to changes of its arguments.
    /// Fails if the queue is deleted, or if its partition has a new leader.
    fn refresh_metadata(&mut self) -> Result<()> {
        let image = self.queue_manager.node().image();
        let queue = image
            .topology()
            .queue_of(self.queue.topic)
            .filter(|queue| queue.id == self.queue.id);
        let queue = queue
            .ok_or_else(|| unavailable("the queue was deleted"))?
            .clone();

        image
            .topology()
            .earlier_ttls(queue.topic)
            .clone_into(&mut self.earlier_ttls);
        let old_queue = std::mem::replace(&mut self.queue, queue);
        if !Arc::ptr_eq(&old_queue, &self.queue) && old_queue.arguments != self.queue.arguments {
            self.apply_changed_arguments(&old_queue.arguments);
        }
        if old_queue.was_consumed && !self.queue.was_consumed {
            // A client has declared the queue again, so it waits for its next consumer.
            let has_consumer = self.consumers.non_transient().next().is_some();
            self.consumers.had_consumer = has_consumer;
        }

        let is_leader = self.partition.leader_epoch() == self.leader_epoch
            && self
                .priority_levels
                .iter()
                .all(|priority_level| priority_level.progress.is_current());
        Kind::Unavailable.ensure(is_leader, "the queue has a new leader")
    }

    /// Limits the guarantee of an at-least-once dead-letter policy that has been removed to the
    /// messages that exist now.
    ///
    /// The removal has set a provisional end offset above all messages in the metadata. This
    /// replaces it with the high watermark, so that only the messages below it are retained until
    /// their dead letters are stored. A failed request is repeated at a later check.
    fn store_retained_dead_letters_end(&mut self, now: Duration) {
        let topic = self.queue.topic;
        let partition = self.partition.id().index;
        if now < self.next_retained_end_check_at {
            return;
        }

        self.next_retained_end_check_at = now + TICK_INTERVAL;
        let image = self.queue_manager.node().image();
        let Some(provisional) = image
            .topology()
            .provisional_dead_letters_end(topic, partition)
        else {
            return;
        };

        // The metadata names a new leader before the partition does, and that leader may have
        // confirmed further messages.
        let partition_state = image
            .topic_by_id(topic)
            .and_then(|topic_image| topic_image.partition(partition));
        if partition_state.is_some_and(|state| state.leader_epoch == self.leader_epoch) {
            let end = self.partition.high_watermark().0;
            let request = TopologyRequest::RetainDeadLetters {
                topic,
                partition,
                provisional,
                end,
            };
            let queue_manager = self.queue_manager.clone();
            self.queue_manager
                .internal_client
                .spawn(async move { _ = queue_manager.change_topology(request).await });
        }
    }

    /// Returns the offset below which messages keep the guarantee of an at-least-once dead-letter
    /// policy that has been removed. It is above all offsets from that change until
    /// [`Dispatcher::store_retained_dead_letters_end`] has lowered it.
    fn retained_dead_letters_end(&self) -> Offset {
        let index = self.partition.id().index;
        Offset(
            self.queue_manager
                .node()
                .image()
                .topology()
                .retained_dead_letters_end(self.queue.topic, index),
        )
    }

    /// Whether pending dead letters have to return to the queue, because a policy has just removed
    /// the dead-letter exchange. `old_arguments` are the queue's earlier settings.
    ///
    /// At-least-once dead letters stay pending in a queue that deletes itself, so that a new policy
    /// stores them and lets the queue go. The other dead letters of such a queue return after their
    /// next attempt.
    fn should_requeue_dead_letters(&self, old_arguments: &QueueArguments) -> bool {
        let deletes_itself =
            self.queue.arguments.expires_ms.is_some() || self.queue.declaration.is_auto_delete;
        self.queue.arguments.dead_letter_exchange.is_none()
            && old_arguments.dead_letter_exchange.is_some()
            && self.dead_letters.len() > 0
            && !(deletes_itself
                && self.retained_dead_letters_end() > self.first_unfinished_offset())
    }

    /// Resets the cached counts and expiry times, which may be wrong after a policy has changed the
    /// queue's settings from `old_arguments`.
    fn apply_changed_arguments(&mut self, old_arguments: &QueueArguments) {
        let queue_arguments = &self.queue.arguments;
        self.backlog =
            (self.backlog.is_some() || queue_arguments.is_limited()).then(Backlog::default);
        self.priority_levels
            .iter_mut()
            .for_each(|priority_level| priority_level.waiting_head = None);
        self.next_retained_end_check_at = Duration::ZERO;
        if queue_arguments.expires_ms != old_arguments.expires_ms {
            self.last_used_at = self.queue_manager.now();
        }
    }

    fn next_expiry_ms(&self) -> Option<i64> {
        self.priority_levels
            .iter()
            .filter_map(|priority_level| priority_level.waiting_head?.expires_ms)
            .min()
    }

    /// How long the dispatcher may sleep: until the next tick, the next expiry of a message, or the
    /// deletion of the queue. An idle queue that has timers of its own needs no ticks, and one whose
    /// consumers all wait needs few.
    fn max_sleep_time(&self, now: Duration) -> Duration {
        let until_expiry = match self.next_expiry_ms() {
            Some(expires_ms) => {
                let left_ms = expires_ms
                    .saturating_sub(self.queue_manager.internal_client.now_ms())
                    .max(1);
                Duration::from_millis(left_ms.unsigned_abs())
            }
            None => Duration::MAX,
        };

        let is_tidy = !self.dead_letters.has_rejected()
            && self
                .priority_levels
                .iter()
                .all(|priority_level| priority_level.read_window.entries.is_empty())
            && !self.may_have_records_to_trim();
        let wake_at = if self.is_deleting {
            self.next_tick_at
        } else if is_tidy && self.consumers.is_empty() && needs_running_dispatcher(&self.queue) {
            self.deletion_time()
        } else if is_tidy && self.has_only_waiting_consumers() {
            (self.next_tick_at + REST_TIME).min(self.deletion_time())
        } else {
            self.next_tick_at.min(self.deletion_time())
        };
        wake_at
            .saturating_sub(now)
            .min(until_expiry)
            .min(Duration::from_secs(3_600))
    }

    /// Whether all consumers wait for messages that have not arrived yet, and a tick would have
    /// nothing to measure or to retry.
    fn has_only_waiting_consumers(&self) -> bool {
        let has_had_quiet_tick = self.next_tick_at >= self.last_event_at + 2 * TICK_INTERVAL;
        has_had_quiet_tick
            && !self.consumers.is_empty()
            && self.consumers.are_all_waiting()
            && (self.queue.arguments.is_stream() || self.ready_count() == 0)
            && self.partition.last_stable_offset() == self.partition.high_watermark()
            && self.dead_letters.len() == 0
            && !self.needs_consumed_mark()
            // A provisional end lies above all records, and has yet to be lowered.
            && self.retained_dead_letters_end() <= self.partition.high_watermark()
    }

    /// Does the periodic work: updates the rates, drops lost consumers and cached reads, retries
    /// dead letters, and trims the log. Returns whether the dispatcher is idle and may end.
    fn tick(&mut self, now: Duration) -> bool {
        self.consumers.update_rates(self.started_at, now);
        self.next_tick_at = now + TICK_INTERVAL;
        self.drop_lost_consumers();
        self.mark_queue_consumed();
        self.dead_letters.retry_rejected();
        self.deleting_ticks = self.deleting_ticks.saturating_add(self.is_deleting.into());
        self.send_deferred_responses();

        for priority_level in &mut self.priority_levels {
            priority_level.read_window = RecordWindow::default();
            priority_level.cache_permit = None;
        }
        self.consumers
            .iter_mut()
            .for_each(|consumer| consumer.cached_read = None);

        if self.may_have_records_to_trim() {
            self.trimmed_version = self.progress_version();
            // Deletes in the background the records that all consumers have finished.
            self.queue_manager
                .internal_client
                .drivers
                .claim_collector
                .schedule_review(&self.partition);
        }

        let is_idle = self.consumers.is_empty()
            && self.dead_letters.len() == 0
            && now >= self.last_request_at + TICK_INTERVAL;
        is_idle && !self.is_deleting && !needs_running_dispatcher(&self.queue)
    }

    /// Returns the first offset that the queue has not finished with, over all priority levels.
    fn first_unfinished_offset(&self) -> Offset {
        self.priority_levels
            .iter()
            .map(|priority_level| {
                priority_level
                    .progress
                    .update(|progress| progress.start_offset())
            })
            .min()
            .unwrap_or_default()
    }

    /// Returns a number that grows with each change of the stored progress.
    fn progress_version(&self) -> u64 {
        self.priority_levels
            .iter()
            .map(|priority_level| {
                priority_level
                    .progress
                    .update(|progress| progress.version())
            })
            .sum()
    }

    /// Whether the log may have further finished records to delete.
    fn may_have_records_to_trim(&self) -> bool {
        self.queue.owns_topic && self.progress_version() > self.trimmed_version
    }

    /// Returns a future that tries once to publish these dead letters, and backs off after a
    /// failure. The last attempt before the queue's deletion may exceed the limits of the target
    /// queues.
    fn start_dead_letter_attempt(
        &self,
        pending: Vec<DeadLetter>,
        is_last_attempt: bool,
    ) -> BoxFuture<'static, DeadLetterAttempt> {
        let queue = self.queue.clone();
        let partition = self.partition.clone();
        let backoff = self.dead_letters.backoff();
        let publishing = dead_letters::publish_dead_letters(
            self.queue_manager.clone(),
            queue,
            partition,
            pending,
            is_last_attempt,
        );
        async move {
            let attempt = publishing.await;
            if attempt.has_failed {
                sleep(backoff).await;
            }
            attempt
        }
        .boxed()
    }

    /// Applies the result of an attempt to publish dead letters. Marks the records as done whose
    /// dead letters are stored or dropped, and makes those ready again whose dead-letter exchange
    /// was removed (`orphaned`).
    fn apply_dead_letter_attempt(&mut self, mut attempt: DeadLetterAttempt) {
        self.dead_letters.apply_purge(&mut attempt);
        for DeadLetter {
            priority_level,
            offset,
            ..
        } in attempt.orphaned.drain(..)
        {
            let offsets = offset..offset.next();
            let holder = &self.dead_letter_holder;
            // `false`: this does not count as a failed delivery.
            self.priority_levels[priority_level]
                .progress
                .update(|progress| progress.release_records(holder, offsets.clone(), false));
            self.on_records_requeued(offsets);
        }

        // Of several failed attempts in a row, only the first is logged.
        let (finished, is_first_failure) = self.dead_letters.finish_attempt(attempt);
        for DeadLetter {
            priority_level,
            offset,
            ..
        } in finished
        {
            self.priority_levels[priority_level]
                .progress
                .update(|progress| progress.mark_done(offset..offset.next()));
        }
        if is_first_failure {
            tracing::warn!(
                topic = &*self.partition.id().topic,
                "dead letters wait for a queue that is full, unavailable or not bound; they count as unacknowledged"
            );
        }
    }

    /// Makes all records that `holder` has acquired ready again, in every priority level.
    fn release_records(&mut self, holder: &ConsumerId, kind: ReleaseKind) {
        let counts_as_delivery = kind == ReleaseKind::FailedDelivery;
        for priority_level in &self.priority_levels {
            priority_level.progress.update(|progress| {
                progress.release_records(holder, Offset::ZERO..Offset::MAX, counts_as_delivery);
            });
        }
        self.on_records_requeued(Offset::ZERO..Offset::MAX);
    }

    /// Reacts to records that are ready again: rewinds the consumers with selectors to them, and
    /// has the backlog count their bytes again.
    fn on_records_requeued(&mut self, offsets: Range<Offset>) {
        self.consumers.rewind_cursors(offsets.start);
        if let Some(backlog) = &mut self.backlog {
            backlog.mark_requeued(offsets);
        }
    }
}

/// Frees all held records, because the queue engine outlives the dispatcher.
impl Drop for Dispatcher {
    /// Makes the records that consumers hold, and those that wait to become dead letters, ready
    /// again.
    fn drop(&mut self) {
        for holder in self.consumers.remove_where(|_| true) {
            self.release_records(&holder, ReleaseKind::FailedDelivery);
        }

        self.release_records(&self.dead_letter_holder.clone(), ReleaseKind::NotDelivered);
    }
}
