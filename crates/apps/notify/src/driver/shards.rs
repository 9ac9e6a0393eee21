//! Runs a ledger of notices over each partition of `__notify` that this node leads.
//!
//! Every reply waits for all earlier records of its partition, also that of a read. So no inbox
//! shows a message, and no channel makes an attempt, that a crash could undo.

use std::sync::Arc;
use std::time::Duration;

use broker::Node;
use broker::Partition;
use broker::coordinator::{CoordinatorRecord, RequestToken};
use broker::internal::NOTIFY_TOPIC;
use ledger::{Ledger, LedgerError, Reply, Request, Scan, StepContext, UserOperation};
use records::{ProducerId, Timestamp};
use tokio::sync::{mpsc, watch};

use broker::coordinator::{Coordinator, Machine, ShardError, Step};

/// How long a reply waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The free disk space that a step needs. Few write more.
const STEP_BYTES: u64 = 2 << 20;

/// A ledger's result, or why the ledger is unavailable.
pub type LeaderResult = Result<Result<Reply, LedgerError>, &'static str>;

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
    /// Creates the coordinator that runs the notification state, called a ledger, for each
    /// partition of `__notify` that this node leads.
    pub(crate) fn new(node: Arc<Node>) -> Ledgers {
        let change_signal = watch::Sender::new(());
        let env = node.env.clone();
        let quorum = node.quorum.clone();
        let coordinator = Coordinator::new(
            env,
            (node, change_signal.clone()),
            COMMIT_TIMEOUT,
            quorum,
            // Ledgers start no background tasks, so nobody receives from this channel.
            mpsc::unbounded_channel().0,
        );
        Ledgers {
            coordinator: Arc::new(coordinator),
            change_signal,
        }
    }

    /// Handles a request in the ledger of a partition, if this node leads it.
    pub async fn handle(&self, partition: i32, request: Request) -> LeaderResult {
        let shard = self
            .coordinator
            .shard(partition)
            .ok_or(unavailable_message(ShardError::NotCoordinator))?;
        self.coordinator.submit(&shard, request, None).await
    }

    /// Changes when any inbox does, when a delivery opens, and when a ledger ends.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.change_signal.subscribe()
    }

    /// Lists the partitions that have unfinished notification deliveries through `channel`, such as
    /// a webhook. Each comes with the time in milliseconds at which its next attempt is due.
    #[must_use]
    pub fn next_attempts(&self, channel: &str) -> Vec<(i32, i64)> {
        let mut due_times = Vec::new();
        for shard in self.coordinator.shards() {
            shard.with_machine(|hosted| {
                due_times.extend(
                    hosted
                        .ledger
                        .next_attempt_ms(channel)
                        .map(|time| (shard.partition().id().index, time)),
                );
            });
        }
        due_times
    }

    /// Calls `visit` with each loaded ledger, and the memory that it may use.
    pub fn for_each_ledger(&self, mut visit: impl FnMut(&Ledger, usize)) {
        for shard in self.coordinator.shards() {
            shard.with_machine(|hosted| visit(&hosted.ledger, hosted.bytes_max()));
        }
    }
}

fn unavailable_message(cause: ShardError) -> &'static str {
    match cause {
        ShardError::NotCoordinator => "The leader of a partition of __notify is changing.",
        ShardError::Loading => "A new leader is reading its partition of __notify.",
        ShardError::NotAvailable => {
            "A partition of __notify takes no records: too few replicas are in sync, or its disk is full."
        }
    }
}

impl HostedLedger {
    fn bytes_max(&self) -> usize {
        let partitions = self
            .node
            .image()
            .topic(NOTIFY_TOPIC)
            .map_or(1, |topic| topic.partitions.len().max(1));
        self.node.config().notify.state_bytes_max / partitions
    }

    /// Runs `change`, which is a request or a timer tick, on the partition's notification state
    /// (the ledger). Returns the records to append, and the reply if `change` gives one. The reply
    /// waits until these and all earlier records are committed.
    fn run_step(
        &mut self,
        now: Duration,
        Timestamp(wall_ms): Timestamp,
        change: impl FnOnce(&mut Ledger, &mut StepContext<'_>) -> Option<(RequestToken, LeaderResult)>,
    ) -> Step<HostedLedger> {
        let image = self.node.image();
        let mut context = StepContext::new(wall_ms, image.catalog(), self.bytes_max());
        context.clock_skew_ms = self.node.quorum.time_uncertainty_ms();
        context.has_authentication = self.node.config().security.enforces_acls;

        let replies = Vec::from_iter(change(&mut self.ledger, &mut context));
        let due = self
            .ledger
            .next_tick_delay_ms(&context)
            .map(|ms| now + Duration::from_millis(ms.unsigned_abs()));

        // After a request, keep an earlier tick that is scheduled already. Otherwise a stream of
        // requests would postpone it forever.
        self.next_tick = if replies.is_empty() {
            due
        } else {
            due.into_iter().chain(self.next_tick).min()
        };
        if context.wakes_watchers {
            self.change_signal.send_replace(());
        }

        let records = context
            .records
            .into_iter()
            .map(|(key, value)| CoordinatorRecord { key, value })
            .collect();
        Step {
            records,
            transaction: None,
            replies,
            awaits_earlier_appends: true,
            tasks: Vec::new(),
        }
    }
}

impl Machine for HostedLedger {
    const TOPIC: &'static str = NOTIFY_TOPIC;
    type Config = (Arc<Node>, watch::Sender<()>);
    type Request = Request;
    type Reply = LeaderResult;
    type Task = ();

    fn create((node, change_signal): Self::Config) -> HostedLedger {
        let ledger = Ledger::new(
            node.config().notify.retention_ms,
            node.env.random.next_u64(),
        );
        HostedLedger {
            node,
            change_signal,
            ledger,
            next_tick: None,
            unreadable_records: 0,
        }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        let is_readable = self.ledger.replay(key, value);
        if !is_readable {
            self.unreadable_records += 1;
        }
    }

    /// Runs after a new leader has replayed the partition. Logs the unreadable records, builds the
    /// indexes of the notification state, and runs the timers at once.
    fn finish_replay(&mut self, now: Duration) {
        if self.unreadable_records > 0 {
            tracing::error!(
                topic = NOTIFY_TOPIC,
                count = self.unreadable_records,
                "records of notices cannot be read, and are left out"
            );
        }
        self.ledger.finish_replay();
        self.next_tick = Some(now);
    }

    fn handle_request(
        &mut self,
        now: Duration,
        wall: Timestamp,
        token: RequestToken,
        request: Request,
    ) -> Step<Self> {
        self.run_step(now, wall, |ledger, context| {
            Some((token, Ok(ledger.handle(context, request))))
        })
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

    fn shut_down(&mut self, _: ShardError) -> Vec<(RequestToken, LeaderResult)> {
        self.change_signal.send_replace(());
        Vec::new()
    }

    fn may_write(request: &Request) -> bool {
        request.may_write()
    }

    /// Whether the partition can take the records of `request`: it needs enough in-sync replicas
    /// and free disk space. Only requests that add a client's data count as client writes, so that
    /// rejections and cancellations still work on a nearly full disk.
    fn has_capacity(partition: &Arc<Partition>, request: Option<&Request>) -> bool {
        let for_client = match request {
            // It writes only tombstones, which a full disk takes.
            Some(Request::User {
                operation: UserOperation::Erase,
                ..
            }) => return true,
            Some(Request::User { operation, .. }) => match operation {
                UserOperation::RecordAnswers(answers) => {
                    // Each pair is a notification template, and whether the user accepts it. An
                    // answer with a rejection must get through.
                    answers.templates.iter().all(|&(_, accepts)| accepts)
                }
                operation => {
                    matches!(
                        operation,
                        UserOperation::Send(_) | UserOperation::SetContact(..)
                    )
                }
            },
            Some(Request::Scan { scan, .. }) => matches!(scan, Scan::Broadcast(_)),
            _ => false,
        };
        !partition.is_under_min_isr()
            && partition.log().is_ok_and(|log| {
                if for_client {
                    log.has_disk_space_for_client(STEP_BYTES)
                } else {
                    log.has_disk_space(STEP_BYTES)
                }
            })
    }

    fn must_share_batch(one: &[u8], other: &[u8]) -> bool {
        ledger::user_of_record(one) == ledger::user_of_record(other)
    }

    fn reject_request(_: &Request, cause: ShardError) -> LeaderResult {
        Err(unavailable_message(cause))
    }

    /// Replaces a reply whose records may not have been committed with an error.
    ///
    /// A reply that starts notification deliveries is the exception. Its records may still survive,
    /// and would then show attempts that nobody makes. So the attempts are returned as uncommitted,
    /// and the sender reports them as not tried.
    fn fail_reply(result: LeaderResult, cause: ShardError) -> LeaderResult {
        match result {
            Ok(Ok(Reply::Attempts(attempts))) => Ok(Ok(Reply::UncommittedAttempts(attempts))),
            _ => Err(unavailable_message(cause)),
        }
    }
}
