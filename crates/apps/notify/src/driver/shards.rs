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
/// The room that a step wants on the disk. Few write more.
const STEP_BYTES: u64 = 2 << 20;

/// A ledger's answer, or why there is none.
pub type Answer = Result<Result<Reply, Refusal>, &'static str>;

/// The ledgers of this node.
#[derive(Debug)]
pub struct Ledgers {
    pub(crate) coordinator: Arc<Coordinator<HostedLedger>>,
    news: watch::Sender<()>,
}

/// A ledger as the coordinator runs it, with its node and the time of its next tick.
#[derive(Debug)]
pub(crate) struct HostedLedger {
    node: Arc<Node>,
    news: watch::Sender<()>,
    pub ledger: Ledger,
    due: Option<Duration>,
    unreadable: usize,
}

impl Ledgers {
    pub(crate) fn new(node: Arc<Node>) -> Ledgers {
        let news = watch::Sender::new(());
        let env = node.env.clone();
        let quorum = node.quorum.clone();
        let coordinator = Coordinator::new(
            env,
            (node, news.clone()),
            COMMIT_TIMEOUT,
            quorum,
            mpsc::unbounded_channel().0,
        );
        Ledgers { coordinator: Arc::new(coordinator), news }
    }

    /// Asks the ledger of a partition.
    pub async fn ask(&self, partition: i32, request: Request) -> Answer {
        let shard = self.coordinator.shard(partition).ok_or(reason(Unavailable::NotCoordinator))?;
        self.coordinator.ask(&shard, request, None).await
    }

    /// Changes when any inbox does, when a delivery opens, and when a ledger ends.
    #[must_use]
    pub fn news(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// The partitions with open deliveries to a channel, each with the time of the first.
    #[must_use]
    pub fn next_attempts(&self, channel: &str) -> Vec<(i32, i64)> {
        let mut found = Vec::new();
        for shard in self.coordinator.shards() {
            shard.look(|it| {
                found.extend(
                    it.ledger
                        .next_attempt(channel)
                        .map(|time| (shard.partition().id().index, time)),
                );
            });
        }
        found
    }

    /// Calls `look` with each loaded ledger, and the memory that it may use.
    pub fn look(&self, mut look: impl FnMut(&Ledger, usize)) {
        for shard in self.coordinator.shards() {
            shard.look(|it| look(&it.ledger, it.bytes_max()));
        }
    }
}

fn reason(why: Unavailable) -> &'static str {
    match why {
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
            self.node.image().topic(NOTIFY_TOPIC).map_or(1, |it| it.partitions.len().max(1));
        self.node.config().notify.state_bytes_max / partitions
    }

    /// Runs `change` on the ledger as one step, sets the next tick, and returns the step's records and reply.
    fn step(
        &mut self,
        now: Duration,
        Timestamp(wall): Timestamp,
        change: impl FnOnce(&mut Ledger, &mut Turn<'_>) -> Option<(Token, Answer)>,
    ) -> Step<HostedLedger> {
        let image = self.node.image();
        let mut turn = Turn::new(wall, image.catalog(), self.bytes_max());
        turn.doubt_ms = self.node.quorum.time_doubt_ms();
        turn.has_logins = self.node.config().security.is_enforced;

        let replies = Vec::from_iter(change(&mut self.ledger, &mut turn));
        let due =
            self.ledger.next_tick(&turn).map(|ms| now + Duration::from_millis(ms.unsigned_abs()));

        // A stream of requests must not push the next tick away.
        self.due = if replies.is_empty() { due } else { due.into_iter().chain(self.due).min() };
        if turn.has_news {
            self.news.send_replace(());
        }

        let records =
            turn.records.into_iter().map(|(key, value)| CoordinatorRecord { key, value }).collect();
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
        HostedLedger { node, news, ledger, due: None, unreadable: 0 }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        let is_readable = self.ledger.replay(key, value);
        if !is_readable {
            self.unreadable += 1;
        }
    }

    fn begin(&mut self, now: Duration) {
        if self.unreadable > 0 {
            tracing::error!(
                topic = NOTIFY_TOPIC,
                count = self.unreadable,
                "records of notices cannot be read, and are left out"
            );
        }
        self.ledger.begin();
        self.due = Some(now);
    }

    fn take(
        &mut self,
        now: Duration,
        wall: Timestamp,
        token: Token,
        request: Request,
    ) -> Step<Self> {
        self.step(now, wall, |ledger, turn| Some((token, Ok(ledger.take(turn, request)))))
    }

    fn deadline(&self) -> Option<Duration> {
        self.due
    }

    fn run_timers(&mut self, now: Duration, wall: Timestamp) -> Step<Self> {
        self.step(now, wall, |ledger, turn| {
            ledger.tick(turn);
            None
        })
    }

    fn end(&mut self, _: Unavailable) -> Vec<(Token, Answer)> {
        self.news.send_replace(());
        Vec::new()
    }

    fn may_write(request: &Request) -> bool {
        request.may_write()
    }

    fn has_room(partition: &Arc<Partition>, request: Option<&Request>) -> bool {
        let for_client = match request {
            // It writes only tombstones, which a full disk takes.
            Some(Request::User { ask: Ask::Erase, .. }) => return true,
            Some(Request::User { ask, .. }) => match ask {
                Ask::Answer(answers) => answers.templates.iter().all(|it| it.1),
                ask => matches!(ask, Ask::Send(_) | Ask::Contact(..)),
            },
            Some(Request::Scan { scan, .. }) => matches!(scan, Scan::Broadcast(_)),
            _ => false,
        };
        !partition.lacks_replicas()
            && partition.log().is_ok_and(|it| it.has_room(STEP_BYTES, for_client))
    }

    fn belong_together(one: &[u8], other: &[u8]) -> bool {
        ledger::user_of(one) == ledger::user_of(other)
    }

    fn refuse(_: &Request, why: Unavailable) -> Answer {
        Err(reason(why))
    }

    fn replace(answer: Answer, why: Unavailable) -> Answer {
        match answer {
            Ok(Ok(Reply::Parcels(attempts))) => Ok(Ok(Reply::Unconfirmed(attempts))),
            _ => Err(reason(why)),
        }
    }
}
