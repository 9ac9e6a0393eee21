//! Dispatches the records of one partition of a queue, at the partition's leader. One task owns all of that state.
//!
//! A *member* is a consumer's registration at one dispatcher, and a *level* is one message priority. The queue engine stores the progress
//! of each level. Members and the records that they hold are not stored: after a failover they attach again, and claim those records.
//!
//! A dispatcher without work ends, and leaves an `IdleSummary` of a few bytes. A stream queue has no progress: each member has its own
//! position (`streaming`).

mod backlog;
mod counting;
mod dispatching;
mod ending;
mod letters;
mod members;
mod requests;
mod streaming;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use broker::Partition;
use broker::entries::Window;
use broker::error::ReadRefusal;
use broker::queues::{DirectQueue, Holder, progress_names};
use broker::read::wait_for_more;
use broker::topology::{EarlierTtl, Queue, QueueArguments, QueueType, TopologyRequest};
use env::clock::sleep;
use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture, OptionFuture};
use gateway::{Kind, Result, unavailable};
use records::{LeaderEpoch, Offset};
use tokio::sync::mpsc;

use self::backlog::Backlog;
use self::letters::PendingDeadLetters;
use self::members::Members;
use super::dead_letters::{self, Attempt, DeadLetter};
use super::routing::Routing;
use super::rpc::{QueueReply, QueueRequest};
use super::slots::{IdleSummary, Key, Reply, Request, needs_running_dispatcher};
use crate::limits::CLAIM_WAIT;

/// How often a dispatcher looks for silent members and trims its log. A dispatcher without members ends after two such periods.
const TICK: Duration = Duration::from_secs(5);
/// How long a request for a count waits while records have to be fetched from tiered storage.
const STALL_WAIT: Duration = Duration::from_secs(1);
/// How often a new dispatcher checks whether it may begin to dispatch.
const OPENING_PAUSE: Duration = Duration::from_millis(10);
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The most requests that are handled between two dispatch passes.
const REQUESTS_MAX: usize = 256;

struct Dispatcher {
    routing: Arc<Routing>,
    queue: Arc<Queue>,
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    /// Earlier leaders have appended the records below this offset.
    inherited_end: Offset,
    /// Earlier dispatchers may have had pending dead letters below this offset. It is the first high watermark that this one knows, and
    /// `Offset::MAX` until then.
    earlier_letters_end: Offset,
    /// The epochs of earlier leaders, each with its end offset. They are cached because an idle log is closed, and cannot be asked.
    earlier_epochs: Vec<(Option<LeaderEpoch>, Offset)>,
    /// The state of each priority, the lowest first. A stream queue has none.
    levels: Vec<PriorityLevel>,
    /// Counts the waiting messages. `None` where the offsets alone tell their number.
    backlog: Option<Backlog>,
    /// The end of the log when it was last checked for delayed messages and transactions.
    plain_until: Offset,
    members: Members,
    /// The end of the log at the last complete dispatch pass. It stays at a record with a TTL of zero while that waits for a member.
    dispatched_end: Offset,
    /// Nothing is dispatched before this time, so that members of the last leader can claim their records.
    opens_at: Duration,
    /// Requests that are answered after the next complete dispatch pass.
    postponed: Vec<(QueueRequest, Reply)>,
    /// The name under which the queue engine holds the records that wait for their dead letters.
    dead_letter_holder: Holder,
    letters: PendingDeadLetters,
    /// The queue will be deleted once all its partitions have stored their dead letters.
    is_ending: bool,
    /// The ticks since `is_ending` was set. A second tick shows that a target queue of the dead letters is unavailable.
    ending_ticks: u8,
    /// A client has declared the queue while it was ending. So it is treated as new, and stays until its next last consumer leaves.
    is_revived: bool,
    /// The answers to the last consumers of an auto-delete queue. They wait for its deletion.
    deferred: Vec<(Reply, QueueReply)>,
    /// When the dispatcher began. The next two fields say when the queue was last used for `x-expires`, and when it last had any request.
    began_at: Duration,
    used_at: Duration,
    asked_at: Duration,
    ticks_at: Duration,
    /// When [`Dispatcher::limit_kept_letters`] looks again.
    limits_kept_at: Duration,
    /// The log start that the last dispatch pass has seen.
    seen_start: Offset,
    /// The sum of the versions of the progress when the register last heard of it.
    reviewed_version: u64,
    /// The TTLs that policies have replaced, each with the time at which that happened. A message keeps the TTL that it has arrived with.
    earlier_ttls: Vec<EarlierTtl>,
    /// Set if the last dispatch pass has stopped at records that cannot be read yet, as in tiered storage. The dispatcher must not end
    /// because of that: its end would count as a failed delivery of every record that its members hold.
    stall: Option<ReadRefusal>,
    /// A member of a stream queue can take the records of another read at once.
    has_more_to_stream: bool,
    /// The offsets of a stream queue that were no messages at the last count.
    stream_gaps: i64,
}

/// The state of one priority.
struct PriorityLevel {
    progress: DirectQueue,
    window: Window,
    /// Counts the window against the node's read-ahead budget.
    permit: Option<tokio::sync::OwnedSemaphorePermit>,
    head: Option<WaitingHead>,
}

/// The first ready record of a priority, while no member takes it.
#[derive(Clone, Copy)]
struct WaitingHead {
    offset: Offset,
    failures: i16,
    /// When the dispatcher has to look at the record again.
    expires_ms: Option<i64>,
}

/// Reads committed records from an offset on, which was below the last stable offset. If they are not available yet, fails and sets
/// `stall`.
async fn read(
    routing: &Routing,
    partition: &Arc<Partition>,
    from: Offset,
    stall: &mut Option<ReadRefusal>,
) -> Result<Window> {
    let replicas = &routing.remote.replicas;
    match replicas.try_entries(partition, from, broker::read::Isolation::Committed).await {
        Err(refusal)
            if refusal.awaits_bucket() || matches!(refusal, ReadRefusal::LostInBucket(_)) =>
        {
            Err(unavailable(stall.insert(refusal)))
        }
        // The read has opened the log, whose last stable offset turns out to be lower.
        Ok(window) if window.offsets.is_empty() => {
            let start = partition.log_start();
            let end = partition.last_stable();
            Err(unavailable(stall.insert(ReadRefusal::OutOfRange { asked: from, start, end })))
        }
        outcome => Ok(outcome?),
    }
}

/// Runs a dispatcher until it is idle or fails. `summary` is what the previous dispatcher in this leader epoch has left.
pub(crate) async fn run(
    routing: Arc<Routing>,
    key: Key,
    queue: Arc<Queue>,
    partition: Arc<Partition>,
    summary: Option<IdleSummary>,
    mut requests: mpsc::UnboundedReceiver<Request>,
) {
    let name = partition.id().topic.clone();
    let outcome = match Box::pin(Dispatcher::open(routing.clone(), queue, partition, summary)).await
    {
        Ok(mut dispatcher) => dispatcher.serve(key, &mut requests).await,
        Err(error) => Err(error),
    };
    if let Err(error) = outcome {
        if !error.is(Kind::Unavailable) {
            tracing::warn!(
                topic = &*name,
                error = error.message,
                "cannot deliver from a queue; trying again"
            );
            sleep(RETRY_PAUSE).await;
        }
        routing.dispatchers.remove(key);
    }
}

impl Dispatcher {
    /// Loads the progress of each priority. After a failover, the dispatcher first waits for the claims of earlier members.
    async fn open(
        routing: Arc<Routing>,
        queue: Arc<Queue>,
        partition: Arc<Partition>,
        summary: Option<IdleSummary>,
    ) -> Result<Box<Dispatcher>> {
        let remote = &routing.remote;
        let epoch = partition.leader_epoch();
        let open = |name| DirectQueue::open(remote.drivers.queues.clone(), name, &partition);
        let levels = future::try_join_all(Vec::from_iter(progress_names(&queue).map(open))).await?;

        let earlier_epochs =
            remote.replicas.earlier_epochs(&partition, epoch).await.map_err(unavailable)?;
        let inherited_end = earlier_epochs.last().map_or(Offset::ZERO, |(_, end)| *end);
        let start = levels.iter().map(|it| it.with(|it| it.start())).min().unwrap_or_default();
        let may_be_claimed = summary.is_none()
            && !queue.rules.is_stream()
            && start.max(partition.log_start()) < inherited_end
            && routing.node().image().brokers().count() > 1;

        let now = routing.now();
        let mut dispatcher = Box::new(Dispatcher {
            backlog: (levels.len() > 1 || queue.rules.is_limited()).then(Backlog::default),
            levels: levels
                .into_iter()
                .map(|progress| PriorityLevel {
                    progress,
                    window: Window::default(),
                    permit: None,
                    head: None,
                })
                .collect(),
            plain_until: Offset::ZERO,
            members: Members::default(),
            dispatched_end: Offset::MAX,
            opens_at: if may_be_claimed { now + CLAIM_WAIT } else { now },
            postponed: Vec::new(),
            dead_letter_holder: "dead".into(),
            letters: PendingDeadLetters::default(),
            is_ending: false,
            ending_ticks: 0,
            is_revived: false,
            deferred: Vec::new(),
            began_at: now,
            used_at: now,
            asked_at: now,
            ticks_at: now + TICK,
            limits_kept_at: now,
            seen_start: partition.log_start(),
            reviewed_version: 0,
            earlier_ttls: Vec::new(),
            stall: None,
            has_more_to_stream: false,
            stream_gaps: 0,
            earlier_letters_end: Offset::MAX,
            routing,
            queue,
            partition,
            epoch,
            inherited_end,
            earlier_epochs,
        });

        if let Some(tally) = summary.and_then(|it| it.tally) {
            dispatcher.resume(*tally);
        }
        Ok(dispatcher)
    }

    /// Takes requests, dispatches records and stores dead letters, in a loop. Returns once the dispatcher is idle.
    async fn serve(
        &mut self,
        key: Key,
        requests: &mut mpsc::UnboundedReceiver<Request>,
    ) -> Result<()> {
        let mut taken = Vec::new();
        // The current attempt to publish dead letters.
        let mut storing = None::<BoxFuture<'static, Attempt>>;
        // Waits for the dead letters of all partitions, before the queue is deleted.
        let mut ending = None::<BoxFuture<'static, Result<()>>>;
        let mut stalled_at = None;
        loop {
            let seen = [(self.partition.clone(), self.partition.high_watermark())];
            let before = self.queue.clone();
            self.check_lead()?;
            if ending.is_some() && before.rules != self.queue.rules {
                // The rules decide which partitions are asked.
                ending = None;
            }
            if self.has_orphaned_letters(&before.rules) {
                storing = None;
                self.requeue_dead_letters();
            }

            for request in taken.drain(..) {
                self.take(request);
            }
            self.revive_if_declared();

            let now = self.routing.now();
            let is_open = self.is_open(now);
            if is_open {
                self.earlier_letters_end =
                    self.earlier_letters_end.min(self.partition.high_watermark());
                self.limit_kept_letters(now);
            }
            if self.queue.rules.has_single_consumer {
                self.members.promote(self.queue.rules.kind == QueueType::Quorum);
            }
            let is_complete = is_open && self.dispatch().await?;

            self.update_ending(now, is_complete);
            if self.is_ending {
                ending.get_or_insert_with(|| self.store_dead_letters());
            } else {
                ending = None;
                self.ending_ticks = 0;
                self.answer_deferred();
            }

            // Publishers wait for some of these answers, and must not wait for tiered storage that fails or hangs.
            stalled_at = if self.stall.is_some() { stalled_at.or(Some(now)) } else { None };
            if is_complete || stalled_at.is_some_and(|since| now >= since + STALL_WAIT) {
                self.answer_postponed();
            }
            self.answer_takes();

            let stall = self.stall.take();
            if stall.is_some() && now >= self.ticks_at {
                self.tick(now);
            }
            if is_complete && now >= self.ticks_at && self.tick(now) {
                let [(_, high_watermark)] = &seen;
                let summary = self.idle_summary(*high_watermark);
                if self.routing.dispatchers.mark_idle(key, summary, || requests.is_empty()) {
                    return Ok(());
                }
            }

            let may_have_more =
                self.letters.is_asked() && (stall.is_some() || self.may_have_guaranteed_letters());
            if let Some((letters, is_last)) = self.letters.begin(may_have_more) {
                storing = Some(self.attempt_dead_letters(letters, is_last));
            }

            let pause = if !is_open {
                OPENING_PAUSE
            } else if stall.is_some() && !self.has_more_to_stream {
                STALL_WAIT
            } else if is_complete && !self.has_more_to_stream {
                self.pause(now)
            } else {
                // More records can be dispatched at once, so this yields only to other tasks and to new requests.
                tokio::task::yield_now().await;
                taken.extend(std::iter::from_fn(|| requests.try_recv().ok()).take(REQUESTS_MAX));
                continue;
            };

            tokio::select! {
                biased;
                Some(outcome) = OptionFuture::from(ending.as_mut()) => {
                    ending = None;
                    if outcome.is_ok() {
                        return Box::pin(self.delete()).await;
                    }
                }
                Some(attempt) = OptionFuture::from(storing.as_mut()) => {
                    storing = None;
                    self.note_attempt(attempt);
                }
                () = std::future::poll_fn(|context| self.members.poll_room(context)) => {}
                _ = requests.recv_many(&mut taken, REQUESTS_MAX) => {}
                () = wait_for_more(&seen) => {}
                Some(()) = OptionFuture::from(stall.as_ref().map(ReadRefusal::retry)) => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Whether records may be dispatched: the time for claims is over, and the high watermark is known.
    fn is_open(&self, now: Duration) -> bool {
        now >= self.opens_at
            && (self.partition.at_rest().is_some() || self.partition.knows_high_watermark())
    }

    /// Puts the messages that wait to be dead-lettered back into the queue, because nothing else has them.
    fn requeue_dead_letters(&mut self) {
        self.letters.clear();
        self.put_back(&self.dead_letter_holder.clone(), false);
    }

    /// What the node keeps of this dispatcher while it is idle.
    fn idle_summary(&self, high_watermark: Offset) -> IdleSummary {
        IdleSummary {
            epoch: self.epoch,
            end: high_watermark,
            ready: self.ready(),
            start: self.start(),
            expires_ms: self.next_expiry(),
            tally: self.tally(),
        }
    }

    /// Reloads the queue from the metadata. Fails if the queue is deleted, or if its partition has a new leader.
    fn check_lead(&mut self) -> Result<()> {
        let image = self.routing.node().image();
        let queue = image.topology().queue_of(self.queue.topic).filter(|it| it.id == self.queue.id);
        let queue = queue.ok_or_else(|| unavailable("the queue was deleted"))?.clone();

        image.topology().earlier_ttls(queue.topic).clone_into(&mut self.earlier_ttls);
        let before = std::mem::replace(&mut self.queue, queue);
        if !Arc::ptr_eq(&before, &self.queue) && before.rules != self.queue.rules {
            self.follow_policy(&before.rules);
        }
        if before.was_consumed && !self.queue.was_consumed {
            // A client has declared the queue again, so it waits for its next consumer.
            let has_consumer = self.members.consumers().next().is_some();
            self.members.had_consumer = has_consumer;
        }

        let leads = self.partition.leader_epoch() == self.epoch
            && self.levels.iter().all(|it| it.progress.is_current());
        Kind::Unavailable.unless(leads, "the queue has a new leader")
    }

    /// Bounds the guarantee of an at-least-once dead-letter policy that has ended. It records the high watermark in the metadata, so that
    /// only the messages below it are still retained until their dead letters are stored.
    fn limit_kept_letters(&mut self, now: Duration) {
        let topic = self.queue.topic;
        let partition = self.partition.id().index;
        if now < self.limits_kept_at {
            return;
        }

        self.limits_kept_at = now + TICK;
        let image = self.routing.node().image();
        let Some(provisional) = image.topology().provisional_letters_end(topic, partition) else {
            return;
        };

        // The metadata names a new leader before the partition does, and that leader may have confirmed further messages.
        let current = image.topic_by_id(topic).and_then(|it| it.partition(partition));
        if current.is_some_and(|it| it.leader_epoch == self.epoch) {
            let end = self.partition.high_watermark().0;
            let requested = TopologyRequest::KeepLetters { topic, partition, provisional, end };
            let routing = self.routing.clone();
            self.routing.remote.spawn(async move { _ = routing.change_topology(requested).await });
        }
    }

    /// The messages below this offset keep the guarantee of an at-least-once policy that has ended. It is above all offsets from that
    /// change until [`Dispatcher::limit_kept_letters`] has lowered it.
    fn kept_letters_end(&self) -> Offset {
        let index = self.partition.id().index;
        Offset(self.routing.node().image().topology().kept_letters_end(self.queue.topic, index))
    }

    /// Whether pending dead letters return to the queue, because a policy has just removed the dead-letter exchange. `before` are the
    /// queue's earlier settings.
    ///
    /// At-least-once dead letters stay pending in a queue that deletes itself, so that a new policy stores them and lets the queue go.
    /// The other dead letters of such a queue return after their next attempt.
    fn has_orphaned_letters(&self, before: &QueueArguments) -> bool {
        let deletes_itself =
            self.queue.rules.expires_ms.is_some() || self.queue.declared.is_auto_delete;
        self.queue.rules.dead_letter_exchange.is_none()
            && before.dead_letter_exchange.is_some()
            && self.letters.len() > 0
            && !(deletes_itself && self.kept_letters_end() > self.start())
    }

    /// Resets the counts and the expiry times, which may be wrong after a policy has changed the queue's settings from `before`.
    fn follow_policy(&mut self, before: &QueueArguments) {
        let rules = &self.queue.rules;
        self.backlog = (self.backlog.is_some() || rules.is_limited()).then(Backlog::default);
        self.levels.iter_mut().for_each(|it| it.head = None);
        self.limits_kept_at = Duration::ZERO;
        if rules.expires_ms != before.expires_ms {
            self.used_at = self.routing.now();
        }
    }

    fn next_expiry(&self) -> Option<i64> {
        self.levels.iter().filter_map(|it| it.head?.expires_ms).min()
    }

    /// How long the dispatcher may sleep: until the next tick, the next expiry of a message, or the deletion of the queue. An idle queue
    /// that has timers of its own needs no ticks.
    fn pause(&self, now: Duration) -> Duration {
        let until_expiry = match self.next_expiry() {
            Some(expires_ms) => {
                let left_ms = expires_ms.saturating_sub(self.routing.remote.now_ms()).max(1);
                Duration::from_millis(left_ms.unsigned_abs())
            }
            None => Duration::MAX,
        };

        let needs_no_tick = self.members.is_empty()
            && !self.letters.has_refused()
            && self.levels.iter().all(|level| level.window.entries.is_empty())
            && !self.may_trim();
        let due = if self.is_ending {
            self.ticks_at
        } else if needs_no_tick && needs_running_dispatcher(&self.queue) {
            self.ends_at()
        } else {
            self.ticks_at.min(self.ends_at())
        };
        due.saturating_sub(now).min(until_expiry).min(Duration::from_secs(3_600))
    }

    /// Does the periodic work: drops lost members and cached reads, retries dead letters, and trims the log.
    /// Returns whether the dispatcher is idle and may end.
    fn tick(&mut self, now: Duration) -> bool {
        self.members.measure(self.began_at, now);
        self.ticks_at = now + TICK;
        self.drop_lost_members();
        self.note_consumer();
        self.letters.retry_refused();
        self.ending_ticks = self.ending_ticks.saturating_add(self.is_ending.into());
        self.answer_deferred();

        for level in &mut self.levels {
            level.window = Window::default();
            level.permit = None;
        }
        self.members.all_mut().for_each(|member| member.read = None);

        if self.may_trim() {
            self.reviewed_version = self.version();
            self.routing.remote.drivers.register.review(&self.partition);
        }

        let is_idle =
            self.members.is_empty() && self.letters.len() == 0 && now >= self.asked_at + TICK;
        is_idle && !self.is_ending && !needs_running_dispatcher(&self.queue)
    }

    /// All records below this offset are done.
    fn start(&self) -> Offset {
        self.levels.iter().map(|it| it.progress.with(|it| it.start())).min().unwrap_or_default()
    }

    /// Grows with each change of the progress.
    fn version(&self) -> u64 {
        self.levels.iter().map(|it| it.progress.with(|it| it.version())).sum()
    }

    /// Whether the log may have further finished records to delete.
    fn may_trim(&self) -> bool {
        self.queue.owns_topic && self.version() > self.reviewed_version
    }

    /// Returns a future that tries once to publish these dead letters, and pauses after a failure.
    fn attempt_dead_letters(
        &self,
        letters: Vec<DeadLetter>,
        is_last: bool,
    ) -> BoxFuture<'static, Attempt> {
        let queue = self.queue.clone();
        let partition = self.partition.clone();
        let pause = self.letters.pause();
        let writing = dead_letters::write(self.routing.clone(), queue, partition, letters, is_last);
        async move {
            let attempt = writing.await;
            if attempt.has_failed {
                sleep(pause).await;
            }
            attempt
        }
        .boxed()
    }

    /// Finishes the records whose dead letters an attempt has stored or dropped, and makes the orphaned ones ready again.
    fn note_attempt(&mut self, mut attempt: Attempt) {
        self.letters.apply_purge(&mut attempt);
        for DeadLetter { level, offset, .. } in attempt.orphaned.drain(..) {
            let offsets = offset..offset.next();
            let holder = &self.dead_letter_holder;
            self.levels[level].progress.with(|it| it.put_back(holder, offsets.clone(), false));
            self.note_returned(offsets);
        }

        // Of several failed attempts in a row, only the first is logged.
        let (finished, is_first_failure) = self.letters.finish(attempt);
        for DeadLetter { level, offset, .. } in finished {
            self.levels[level].progress.with(|it| it.finish(offset..offset.next()));
        }
        if is_first_failure {
            tracing::warn!(
                topic = &*self.partition.id().topic,
                "dead letters wait for a queue that is full, unavailable or not bound; they count as unacknowledged"
            );
        }
    }

    /// Makes all records that `holder` holds ready again. With `counts`, each of them counts as a failed delivery.
    fn put_back(&mut self, holder: &Holder, counts: bool) {
        for level in &self.levels {
            level.progress.with(|it| it.put_back(holder, Offset::ZERO..Offset::MAX, counts));
        }
        self.note_returned(Offset::ZERO..Offset::MAX);
    }

    /// Rewinds the members to these returned records, and marks the records for the backlog to count again.
    fn note_returned(&mut self, offsets: Range<Offset>) {
        self.members.rewind(offsets.start);
        if let Some(backlog) = &mut self.backlog {
            backlog.note_returned(offsets);
        }
    }
}

/// Frees all held records, because the queue engine outlives the dispatcher.
impl Drop for Dispatcher {
    /// Makes the records that members hold, and those that wait to become dead letters, ready again.
    fn drop(&mut self) {
        for holder in self.members.remove_where(|_| true) {
            let counts_as_failure = true;
            self.put_back(&holder, counts_as_failure);
        }

        let counts_as_failure = false;
        self.put_back(&self.dead_letter_holder.clone(), counts_as_failure);
    }
}
