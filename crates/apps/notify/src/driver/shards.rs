//! Runs a ledger of notices over each partition of `__notify` that this node leads.
//!
//! Every reply waits for all earlier records of its partition, also that of a read. So no inbox shows a message, and no channel
//! makes an attempt, that a crash could undo.

use std::sync::Arc;
use std::time::Duration;

use broker::Node;
use broker::Partition;
use broker::coordinator::{CoordinatorRecord, Token};
use broker::internal::NOTIFY_TOPIC;
use ledger::{Ask, Ledger, Refusal, Reply, Request, Scan, Turn};
use records::{ProducerId, Timestamp};
use tokio::sync::{mpsc, watch};

use broker::coordinator::{Coordinator, Machine, Step, Unavailable};

/// How long a reply waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The free disk space that a step needs. Few write more.
const STEP_BYTES: u64 = 2 << 20;

/// A ledger's result, or why the ledger is unavailable.
#[deprecated = "RN:pub:9241837:Answer:LeaderResult"]
pub type Answer = Result<Result<Reply, Refusal>, &'static str>;

/// The ledgers of this node.
#[derive(Debug)]
pub struct Ledgers {
    pub(crate) coordinator: Arc<Coordinator<HostedLedger>>,
    change_signal: watch::Sender<()>,
}

/// A ledger as the coordinator runs it, with its node and the time of its next tick.
#[derive(Debug)]
pub(crate) struct HostedLedger {
    node: Arc<Node>,
    change_signal: watch::Sender<()>,
    pub ledger: Ledger,
    next_tick: Option<Duration>,
    unreadable_records: usize,
}

impl Ledgers {
    pub(crate) fn new(node: Arc<Node>) -> Ledgers {
        let change_signal = watch::Sender::new(());
        let env = node.env.clone();
        let quorum = node.quorum.clone();
        let coordinator = Coordinator::new(
            env,
            (node, change_signal.clone()),
            COMMIT_TIMEOUT,
            quorum,
            mpsc::unbounded_channel().0,
        );
        Ledgers { coordinator: Arc::new(coordinator), change_signal }
    }

    /// Handles a request in the ledger of a partition, if this node leads it.
    #[deprecated = "RN:pub:1486535:ask:handle"]
    pub async fn ask(&self, partition: i32, request: Request) -> Answer {
        let shard = self
            .coordinator
            .shard(partition)
            .ok_or(unavailable_message(Unavailable::NotCoordinator))?;
        self.coordinator.ask(&shard, request, None).await
    }

    /// Changes when any inbox does, when a delivery opens, and when a ledger ends.
    #[must_use]
    #[deprecated = "RN:pub:4386084:news:subscribe"]
    pub fn news(&self) -> watch::Receiver<()> {
        self.change_signal.subscribe()
    }

    /// The partitions with open deliveries to a channel, each with the time of the first.
    #[must_use]
    pub fn next_attempts(&self, channel: &str) -> Vec<(i32, i64)> {
        let mut due_times = Vec::new();
        for shard in self.coordinator.shards() {
            shard.look(|hosted| {
                due_times.extend(
                    hosted
                        .ledger
                        .next_attempt(channel)
                        .map(|time| (shard.partition().id().index, time)),
                );
            });
        }
        due_times
    }

    /// Calls `visit` with each loaded ledger, and the memory that it may use.
    #[deprecated = "RN:pub:9836106:look:for_each_ledger"]
    pub fn look(&self, mut visit: impl FnMut(&Ledger, usize)) {
        for shard in self.coordinator.shards() {
            shard.look(|hosted| visit(&hosted.ledger, hosted.bytes_max()));
        }
    }
}

fn unavailable_message(cause: Unavailable) -> &'static str {
    match cause {
        Unavailable::NotCoordinator => "The leader of a partition of __notify is changing.",
        Unavailable::Loading => "A new leader is reading its partition of __notify.",
        Unavailable::NotAvailable => {
            "A partition of __notify takes no records: too few replicas are in sync, or its disk is full."
        }
    }
}

impl HostedLedger {
    fn bytes_max(&self) -> usize {
        let partitions =
            self.node.image().topic(NOTIFY_TOPIC).map_or(1, |topic| topic.partitions.len().max(1));
        self.node.config().notify.state_bytes_max / partitions
    }

    /// Runs `change` on the partition's notification state, and schedules the next timer tick. Returns the records to append, and the reply, which waits until they and all earlier ones are committed.
    fn run_step(
        &mut self,
        now: Duration,
        Timestamp(wall_ms): Timestamp,
        change: impl FnOnce(&mut Ledger, &mut Turn<'_>) -> Option<(Token, Answer)>,
    ) -> Step<HostedLedger> {
        let image = self.node.image();
        let mut context = Turn::new(wall_ms, image.catalog(), self.bytes_max());
        context.doubt_ms = self.node.quorum.time_doubt_ms();
        context.has_logins = self.node.config().security.is_enforced;

        let replies = Vec::from_iter(change(&mut self.ledger, &mut context));
        let due = self
            .ledger
            .next_tick(&context)
            .map(|ms| now + Duration::from_millis(ms.unsigned_abs()));

        // A stream of requests must not push the next tick away.
        self.next_tick =
            if replies.is_empty() { due } else { due.into_iter().chain(self.next_tick).min() };
        if context.has_news {
            self.change_signal.send_replace(());
        }

        let records = context
            .records
            .into_iter()
            .map(|(key, value)| CoordinatorRecord { key, value })
            .collect();
        Step { records, transaction: None, replies, barrier: true, tasks: Vec::new() }
    }
}

impl Machine for HostedLedger {
    const TOPIC: &'static str = NOTIFY_TOPIC;
    type Config = (Arc<Node>, watch::Sender<()>);
    type Request = Request;
    type Reply = Answer;
    type Task = ();

    fn create((node, news): Self::Config) -> HostedLedger {
        let ledger = Ledger::new(node.config().notify.retention_ms, node.env.random.next_u64());
        HostedLedger { node, change_signal: news, ledger, next_tick: None, unreadable_records: 0 }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        let is_readable = self.ledger.replay(key, value);
        if !is_readable {
            self.unreadable_records += 1;
        }
    }

    fn begin(&mut self, now: Duration) {
        if self.unreadable_records > 0 {
            tracing::error!(
                topic = NOTIFY_TOPIC,
                count = self.unreadable_records,
                "records of notices cannot be read, and are left out"
            );
        }
        self.ledger.begin();
        self.next_tick = Some(now);
    }

    fn take(
        &mut self,
        now: Duration,
        wall: Timestamp,
        token: Token,
        request: Request,
    ) -> Step<Self> {
        self.run_step(now, wall, |ledger, context| Some((token, Ok(ledger.take(context, request)))))
    }

    fn deadline(&self) -> Option<Duration> {
        self.next_tick
    }

    fn run_timers(&mut self, now: Duration, wall: Timestamp) -> Step<Self> {
        self.run_step(now, wall, |ledger, context| {
            ledger.tick(context);
            None
        })
    }

    fn end(&mut self, _: Unavailable) -> Vec<(Token, Answer)> {
        self.change_signal.send_replace(());
        Vec::new()
    }

    fn may_write(request: &Request) -> bool {
        request.may_write()
    }

    /// Whether the partition can take the records of `request`: it needs enough in-sync replicas and free disk space. Only requests that add a client's data count as client writes, so that rejections and cancellations still work on a nearly full disk.
    fn has_room(partition: &Arc<Partition>, request: Option<&Request>) -> bool {
        let for_client = match request {
            // It writes only tombstones, which a full disk takes.
            Some(Request::User { ask: Ask::Erase, .. }) => return true,
            Some(Request::User { ask, .. }) => match ask {
                Ask::Answer(answers) => answers.templates.iter().all(|&(_, accepts)| accepts),
                ask => matches!(ask, Ask::Send(_) | Ask::Contact(..)),
            },
            Some(Request::Scan { scan, .. }) => matches!(scan, Scan::Broadcast(_)),
            _ => false,
        };
        !partition.lacks_replicas()
            && partition.log().is_ok_and(|log| log.has_room(STEP_BYTES, for_client))
    }

    fn belong_together(one: &[u8], other: &[u8]) -> bool {
        ledger::user_of(one) == ledger::user_of(other)
    }

    fn refuse(_: &Request, cause: Unavailable) -> Answer {
        Err(unavailable_message(cause))
    }

    /// Replaces a reply whose records may not have been committed. Delivery attempts are still handed to the sender, which has to report them as not tried in case the records survive.
    fn replace(result: Answer, cause: Unavailable) -> Answer {
        match result {
            Ok(Ok(Reply::Parcels(attempts))) => Ok(Ok(Reply::Unconfirmed(attempts))),
            _ => Err(unavailable_message(cause)),
        }
    }
}
