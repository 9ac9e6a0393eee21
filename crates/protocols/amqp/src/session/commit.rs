//! Commits a transaction of AMQP or STOMP: its messages reach all their queues or none, and then its settlements count.
//!
//! A commit first routes all messages and checks all limits. One batch for one partition is atomic by itself. Anything more goes
//! into a transaction of the log. If that is aborted through no fault of its messages, the commit makes a new attempt.
//!
//! Settlements are stored by the queue engine, after the outcome. So a crash in between repeats deliveries, and loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::TopicImage;
use broker::access::QuotaKind;
use broker::activity::drops::DropDetails;
use broker::topology::Queue;
use broker::transactions::TRANSACTION_STATE_TOPIC;
use bytes::Bytes;
use env::clock::{Deadline, sleep};
use futures_util::future::{OptionFuture, join, join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use gateway::limits::{COMMIT_TIMEOUT, NODE_WAIT};
use gateway::transactions::Transaction;
use gateway::{Error, Flow, Kind, RecoveryCheck, Result, TopicAndPartition};
use listeners::Reservation;
use records::sequence;

use super::connection::HostConnection;
use super::publisher::{Publisher, route_into};
use super::receiver::{Receiver, Settlement};
use crate::driver::capacity::{Room, rejects_at_limit};
use crate::driver::round::{MissCause, Records, ReplyAddress, Round, exists, reply};
use crate::driver::routing::Routing;
use crate::limits::{
    COMMIT_ATTEMPTS_MAX, COMMIT_BYTES_PER_SECOND, COMMIT_PARTITIONS_PER_SECOND, COMMIT_TIMEOUT_MAX,
    ROUND_COPIES_BYTES_MAX, ROUND_COPIES_MAX,
};
use crate::message::Message;
use crate::metrics::{DropReason, FULL, PUBLISHED};

/// The memory for the number of a record in a partition's list, which may be half empty.
const COPY_BYTES: usize = 8;
/// The time that a requester gets to make room for more replies.
const REPLY_PAUSE: Duration = Duration::from_millis(20);
/// The pause while the node of a requester does not answer.
const CANCEL_PAUSE: Duration = Duration::from_millis(500);

/// The messages of a transaction that is about to commit. Dropping it before [`Commit::finish`] rolls them back.
pub struct Commit {
    connection: HostConnection,
    flow: Flow,
    memory: Reservation,
    rounds: Vec<Round>,
    routed: u64,
    unroutable: usize,
    /// Whether a mandatory message was routed. The deletion of a queue then rolls the commit back.
    has_mandatory: bool,
}

/// One partition of a queue, with its records.
struct Target<'a> {
    queue: Arc<Queue>,
    topic: Arc<TopicImage>,
    partition: i32,
    batch_bytes_max: usize,
    rounds: Vec<RoundRecords<'a>>,
}

/// The records of one round for a partition.
struct RoundRecords<'a> {
    all: &'a Records<'a>,
    numbers: Vec<i32>,
    delayed: &'a [i32],
}

/// A commit whose messages are all routed.
struct Plan<'a> {
    routing: &'a Arc<Routing>,
    /// The room that the commit has reserved in queues with a limit.
    rooms: parking_lot::Mutex<Vec<Room>>,
    flow: &'a Flow,
    /// See [`Commit::has_mandatory`].
    has_mandatory: bool,
    targets: Vec<Target<'a>>,
    /// The partitions that are written at a time.
    parallel: usize,
}

/// A commit whose messages are stored.
#[derive(Default)]
struct StoredCommit<'a> {
    /// The transaction of the log, if it took one. That one is committed.
    transaction: Option<Transaction<'a>>,
    /// [`Plan::appends`] from when the messages were appended.
    appends: Vec<RecoveryCheck>,
}

/// The error of a commit whose outcome is unknown. Each protocol closes the connection for it.
fn in_doubt(cause: &Error) -> Error {
    Kind::TimedOut.because(format_args!("the outcome of the commit is unknown: {}", cause.message))
}

/// The error of a commit that has certainly failed. Unless a queue has refused it, the client should try another node.
fn rolled_back(cause: &Error) -> Error {
    let kind = if MissCause::is_refusal(cause) { cause.kind } else { Kind::Unavailable };
    kind.because(format_args!("{}; the transaction is rolled back", cause.message))
}

impl Commit {
    /// Begins the commit of a transaction whose messages `memory` counts. The publisher has to be idle, so that the order holds.
    #[must_use]
    pub fn new(publisher: &Publisher, mut memory: Reservation) -> Commit {
        memory.begin_commit();
        let connection = publisher.connection.clone();
        let flow = publisher.flow.clone();
        Commit {
            connection,
            flow,
            memory,
            rounds: Vec::new(),
            routed: 0,
            unroutable: 0,
            has_mandatory: false,
        }
    }

    /// Like [`Commit::add`], for a message that must not be dropped with a queue that is deleted meanwhile.
    pub async fn add_mandatory(&mut self, message: &Message<'_>) -> Result<bool> {
        let is_routed = self.add(message).await?;
        self.has_mandatory |= is_routed;
        Ok(is_routed)
    }

    /// Routes a message. Returns whether a queue will get it.
    pub async fn add(&mut self, message: &Message<'_>) -> Result<bool> {
        if self.rounds.last().is_none_or(|it| !it.has_room_for(message)) {
            if let Some(full) = self.rounds.last() {
                Kind::TooLarge.unless(
                    self.memory.grow(COPY_BYTES * full.copies),
                    "the transaction needs more memory than the node has for it",
                )?;
                // Routing more at once would hold other connections up.
                tokio::task::yield_now().await;
            }
            self.rounds.push(Round::default());
        }

        let last = self.rounds.len() - 1;
        let round = &mut self.rounds[last];
        let is_routed = route_into(&self.connection, &self.flow, message, move |_| round)?;
        if is_routed {
            self.routed += 1;
        } else {
            self.unroutable += 1;
        }
        Ok(is_routed)
    }

    /// Stores the messages, and then the settlements. Returns the memory, for a caller that still holds some of the messages.
    ///
    /// After [`Kind::TimedOut`], the outcome is unknown, and the client must not be told of a rollback. After any other error,
    /// no queue delivers a message and nothing is settled.
    pub async fn finish(
        self,
        receiver: &mut Receiver,
        settlements: &[Settlement],
    ) -> Result<Reservation> {
        let Commit { connection, flow, mut rounds, routed, unroutable, memory, has_mandatory } =
            self;
        let routing = &**connection.routing();
        rounds.retain(|it| !it.batch.is_empty());
        if !rounds.is_empty() {
            connection.agent().pay(QuotaKind::Produce, rounds.iter().map(Round::bytes).sum()).await;
        }

        routing.register_bcc_secret().await.map_err(|it| rolled_back(&it))?;

        // Each list has one entry for each round.
        let mut batches = Vec::new();
        let mut delayed = Vec::new();
        let mut parts = Vec::new();
        let mut replies = Vec::new();
        for round in rounds {
            batches.push(round.batch.build().map_err(|it| Kind::TooLarge.because(it))?);
            delayed.push(round.delayed);
            parts.push(round.parts);
            replies.push(round.replies);
        }

        let records = Vec::from_iter(batches.iter().map(Records::of));
        let mut targets = BTreeMap::new();
        for ((all, delayed), parts) in records.iter().zip(&delayed).zip(parts) {
            for (key @ (_, partition), (queue, numbers)) in parts {
                let target =
                    targets.entry(key).or_insert_with(|| Target::of(routing, queue, partition));
                if let Some(target) = target {
                    target.rounds.push(RoundRecords { all, numbers, delayed });
                }
            }
        }

        if has_mandatory && targets.values().any(Option::is_none) {
            return Err(rolled_back(&gateway::unavailable("a queue has just been deleted")));
        }

        let largest = batches.iter().map(Bytes::len).max().unwrap_or(1);
        let plan = Plan {
            routing: connection.routing(),
            rooms: Default::default(),
            flow: &flow,
            has_mandatory,
            targets: targets.into_values().flatten().collect(),
            parallel: (ROUND_COPIES_BYTES_MAX / largest).clamp(2, ROUND_COPIES_MAX),
        };

        plan.admit()
            .await
            .and_then(|()| receiver.check(settlements))
            .map_err(|it| rolled_back(&it))?;
        let StoredCommit { transaction, appends } = plan.store().await?;
        PUBLISHED.fetch_add(routed, Relaxed);
        DropReason::Unroutable.count(unroutable, DropDetails::detail("in a transaction"));

        // A program may look into a queue as soon as it has the answer, so that waits for the markers.
        let closing = OptionFuture::from(transaction.map(Transaction::close));
        let settling = async {
            for (all, replies) in records.iter().zip(replies) {
                let replying = replies
                    .into_iter()
                    .map(|(to, numbers)| reply_or_cancel(connection.routing(), to, all, numbers));
                join_all(Vec::from_iter(replying)).await;
            }
            receiver.settle_durably(settlements).await
        };
        let (settled, _) = join(settling, closing).await;

        let confirmed = appends.iter().try_for_each(|it| it.confirm(plan.routing.node()));
        settled.and(confirmed).map_err(|it| in_doubt(&it))?;
        Ok(memory)
    }
}

/// Sends the direct replies of a committed transaction, and retries while the requester makes room. Direct replies are not stored, so they
/// follow the outcome and cannot change it. A requester that may have missed one is cancelled.
async fn reply_or_cancel(
    routing: &Arc<Routing>,
    to: ReplyAddress,
    all: &Records<'_>,
    mut numbers: Vec<i32>,
) {
    let mut end = Deadline::after(NODE_WAIT);
    // Without an answer, the requester may have the replies, so they are not sent again.
    while routing.node().image().is_alive(to.node)
        && !end.has_passed()
        && let Some(refused) = reply(routing, to, all, &numbers).await
    {
        match refused.len() {
            0 => return,
            count if count < numbers.len() => end = Deadline::after(NODE_WAIT),
            _ => {}
        }
        numbers = refused;
        sleep(REPLY_PAUSE).await;
    }

    DropReason::Full.count(numbers.len(), DropDetails::detail(FULL));
    routing.remote.spawn(cancel_requester(routing.clone(), to));
}

/// Tells a requester's node that it has missed replies, until that node answers.
/// A node that the cluster has fenced closes its connections by itself.
async fn cancel_requester(routing: Arc<Routing>, to: ReplyAddress) {
    let none = Bytes::new();
    while routing.node().image().is_alive(to.node)
        && reply(&routing, to, &Records::of(&none), &[]).await.is_none()
    {
        sleep(CANCEL_PAUSE).await;
    }
}

impl RoundRecords<'_> {
    fn has_delay(&self, numbers: &[i32]) -> bool {
        !self.delayed.is_empty() && numbers.iter().any(|it| self.delayed.binary_search(it).is_ok())
    }
}

impl<'a> Target<'a> {
    /// A target without records yet. `None` if the queue is deleted, in which case its messages are dropped.
    fn of(routing: &Routing, queue: Arc<Queue>, partition: i32) -> Option<Target<'a>> {
        let topic = routing.node().image().topic_by_id(queue.topic)?.clone();
        let batch_bytes_max = routing.batch_bytes_max(&topic);
        Some(Target { queue, topic, partition, batch_bytes_max, rounds: Vec::new() })
    }

    fn place(&self) -> TopicAndPartition {
        (self.topic.name.clone(), self.partition)
    }

    fn bytes(&self) -> usize {
        let bytes = |round: &RoundRecords<'_>| -> usize {
            round.numbers.iter().map(|it| round.all.size_of(*it)).sum()
        };
        self.rounds.iter().map(bytes).sum()
    }

    /// Appends its batches in order. `append` also learns whether a batch has delayed records, and its sequence number.
    async fn write<F: Future<Output = Result<()>>>(
        &self,
        append: impl Fn((Bytes, bool), i32) -> F,
    ) -> Result<()> {
        let mut written = 0;
        for round in &self.rounds {
            let mut numbers = &round.numbers[..];
            while !numbers.is_empty() {
                let (batch, count) = round.all.pack(numbers, self.batch_bytes_max)?;
                append((batch, round.has_delay(&numbers[..count])), written).await?;
                written = sequence::add(written, count.try_into().unwrap_or(i32::MAX));
                numbers = &numbers[count..];
            }
        }
        Ok(())
    }

    fn is_one_batch(&self) -> bool {
        let [RoundRecords { all, numbers, .. }] = &self.rounds[..] else { return false };
        all.pack(numbers, self.batch_bytes_max).is_ok_and(|(_, count)| count == numbers.len())
    }
}

impl<'a> Plan<'a> {
    fn exists(&self, queue: &Queue) -> bool {
        exists(&self.routing.node().image(), queue)
    }

    /// Returns `outcome`, but ignores a failure if the queue has been deleted meanwhile, unless a message is mandatory.
    fn unless_deleted(&self, queue: &Queue, outcome: Result<()>) -> Result<()> {
        outcome.or_else(
            |error| if self.has_mandatory || self.exists(queue) { Err(error) } else { Ok(()) },
        )
    }

    /// Runs some work for several partitions at a time, until the first fails.
    async fn each(&self, work: Vec<impl Future<Output = Result<()>>>) -> Result<()> {
        stream::iter(work).buffer_unordered(self.parallel).try_collect().await
    }

    /// Checks the limits of all target queues, so that a commit that they refuse writes nothing.
    async fn admit(&self) -> Result<()> {
        let queues = self.targets.chunk_by(|one, other| one.queue.id == other.queue.id);
        let mut work = Vec::new();
        for targets in queues {
            work.push(async move {
                self.unless_deleted(&targets[0].queue, self.admit_to_queue(targets).await)
            });
        }
        self.each(work).await
    }

    /// Checks the size and length limits of one queue, and prepares its topic for delays. `targets` are its partitions.
    async fn admit_to_queue(&self, targets: &[Target<'a>]) -> Result<()> {
        let Target { queue, topic, batch_bytes_max, .. } = &targets[0];
        let name = &queue.declared.name;
        let mut has_delay = false;
        for round in targets.iter().flat_map(|it| &it.rounds) {
            Kind::TooLarge.unless(
                round.numbers.iter().all(|it| round.all.size_of(*it) <= *batch_bytes_max),
                format_args!("a message is larger than max.message.bytes of queue {name}"),
            )?;
            has_delay |= round.has_delay(&round.numbers);
        }

        if rejects_at_limit(queue) {
            let rounds = targets.iter().flat_map(|target| &target.rounds);
            let sizes = rounds
                .flat_map(|round| round.numbers.iter().map(|number| round.all.body_bytes(*number)))
                .collect();
            let room = self.routing.reserve(queue, sizes).await?;
            let refused = room.fits.iter().filter(|fits| !**fits).count();
            DropReason::count_refused(refused, name);
            Kind::Conflict.unless(refused == 0, format_args!("queue {name} is full"))?;
            self.rooms.lock().push(room);
        }
        if has_delay {
            Box::pin(self.routing.allow_delays(queue, topic)).await?;
        }
        Ok(())
    }

    /// Snapshots the recovery state of all target partitions, so that a later loss of their records can be detected. The partitions of the
    /// transaction coordinators are included, because a transaction whose outcome is lost gets aborted.
    fn appends(&self) -> Vec<RecoveryCheck> {
        let node = self.routing.node();
        let targets = self.targets.iter();
        let mut appends =
            Vec::from_iter(targets.map(|it| RecoveryCheck::now(node, it.topic.id, it.partition)));

        if let Some(states) = node.image().topic(TRANSACTION_STATE_TOPIC) {
            let numbers = (0..).take(states.partitions.len());
            appends.extend(numbers.map(|number| RecoveryCheck::now(node, states.id, number)));
        }
        appends
    }

    /// Appends the messages to all targets, in a transaction of the log unless they are one batch.
    async fn store(&self) -> Result<StoredCommit<'a>> {
        let target = match &self.targets[..] {
            [] => return Ok(StoredCommit::default()),
            [only] if only.is_one_batch() => only,
            _ => return Box::pin(self.transact()).await,
        };

        let flow = self.flow;
        let producer = &*self.routing.remote.producer;
        let topic = &*target.topic;
        let partition = target.partition;
        let append = move |batch, _| async move {
            let write = |patience| producer.append_surely((topic, partition), batch, patience);
            flow.write((&topic.name, partition), write).await.map(drop)
        };
        let storing = async move { self.unless_deleted(&target.queue, target.write(append).await) };

        self.each(vec![storing]).await.map_err(|error| {
            if MissCause::is_refusal(&error) { rolled_back(&error) } else { in_doubt(&error) }
        })?;
        Ok(StoredCommit { transaction: None, appends: self.appends() })
    }

    /// Appends the messages in a transaction of the log. Retries if that is aborted through no fault of the messages.
    async fn transact(&self) -> Result<StoredCommit<'a>> {
        let transactor = &self.routing.transactor;
        let mut attempt = 0;
        let timeout = self.timeout();
        loop {
            // An open transaction holds up the readers of all its queues, so it does not wait for one of them.
            self.await_writable(attempt > 0).await.map_err(|it| rolled_back(&it))?;
            let places = self.targets.iter().map(Target::place).collect();
            // Two failures may be two failovers. More suggest that the time is too short.
            let timeout = COMMIT_TIMEOUT_MAX.min(timeout * (1 + attempt / 2));
            let cause = match transactor.begin(self.flow, places, timeout).await {
                Err(error) if error.is(Kind::Ended) => error,
                Err(error) => return Err(rolled_back(&error)),
                Ok(transaction) => {
                    let appended = self.append_all(&transaction).await;
                    // The coordinator refuses the commit after a recovery that comes before its decision.
                    let appends = self.appends();
                    if appended.is_ok() && transaction.commit().await.map_err(|it| in_doubt(&it))? {
                        return Ok(StoredCommit { transaction: Some(transaction), appends });
                    }

                    transaction.abort().await;
                    appended.err().unwrap_or_else(|| {
                        Kind::Ended.because("the coordinator has aborted each attempt")
                    })
                }
            };

            attempt += 1;
            if attempt == COMMIT_ATTEMPTS_MAX || MissCause::is_refusal(&cause) {
                return Err(rolled_back(&cause));
            }
        }
    }

    /// The time that an attempt may take. It grows with the work.
    fn timeout(&self) -> Duration {
        let bytes: usize = self.targets.iter().map(Target::bytes).sum();
        let seconds =
            bytes / COMMIT_BYTES_PER_SECOND + self.targets.len() / COMMIT_PARTITIONS_PER_SECOND;
        COMMIT_TIMEOUT + Duration::from_secs(seconds as u64)
    }

    /// Waits for the partitions that may lack room, or with `waits_for_all` for all.
    async fn await_writable(&self, waits_for_all: bool) -> Result<()> {
        let mut work = Vec::new();
        for target in &self.targets {
            if waits_for_all || self.flow.lacks_room((&target.topic.name, target.partition)) {
                work.push(async move {
                    let place = target.place();
                    let outcome = self.routing.transactor.await_writable(self.flow, &place).await;
                    self.unless_deleted(&target.queue, outcome)
                });
            }
        }
        self.each(work).await
    }

    async fn append_all(&self, transaction: &Transaction<'_>) -> Result<()> {
        let mut work = Vec::new();
        for target in &self.targets {
            let place = (&*target.topic, target.partition);
            let append = move |batch, sequence| transaction.append(place, batch, sequence);
            work.push(
                async move { self.unless_deleted(&target.queue, target.write(append).await) },
            );
        }
        self.each(work).await
    }
}
