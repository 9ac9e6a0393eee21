//! What the driver needs of a state machine.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use coordinators::{CoordinatorRecord, RequestToken};
use records::{ProducerEpoch, ProducerId, Timestamp};
use replication::Partition;

/// A state machine that owns everything in one partition of a topic.
pub trait Machine: Debug + Send + Sized + 'static {
    /// The topic.
    const TOPIC: &'static str;
    /// Whether one record can fill a batch, and so has to begin one. Otherwise a large record stays
    /// with the small one before it, as an actor's reply must with its state.
    const HAS_LARGE_RECORDS: bool = false;
    /// Whether an earlier release let users create a topic of that name. Such a topic is left
    /// alone.
    const MAY_BE_USER_TOPIC: bool = false;
    /// Whether it copies records of other topics into its shard. It then needs those until the
    /// copies are acknowledged. A reader that has finished a record needs it no more, even if its
    /// progress is lost.
    const COPIES_RECORDS: bool = false;
    /// What a new machine needs.
    type Config: Clone + Debug + Send + Sync + 'static;
    /// What callers request.
    type Request: Send;
    /// What they get.
    type Reply: Debug + Send + 'static;
    /// What has to be done once records are committed, besides the replies.
    type Task: Debug + Send + 'static;

    /// An empty machine, to replay a log into.
    fn create(config: Self::Config) -> Self;

    /// Applies the next record of the log. `producer` is set if it belongs to a transaction.
    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, producer: Option<ProducerId>);

    /// So many of the next records are damaged, and are not replayed.
    fn skip_damaged(&mut self, _records: i64) {}

    /// The marker of a producer's transaction is in the log.
    fn end_transaction(&mut self, _producer: ProducerId, _is_committed: bool) {}

    /// Ends the replay. The machine gets requests from now on.
    fn finish_replay(&mut self, now: Duration);

    /// Tells the machine that the wall time may turn out to be up to this many milliseconds later,
    /// because the nodes' clocks disagree.
    fn set_clock_uncertainty(&mut self, _ms: i64) {}

    /// Handles a request. The returned step has the reply under `token`, unless the machine parks
    /// the request in order to reply in a later step.
    fn handle_request(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        token: RequestToken,
        request: Self::Request,
    ) -> Step<Self>;

    /// The next time at which [`Machine::run_timers`] may have something to do.
    fn deadline(&self) -> Option<Duration>;

    /// Does what is due.
    fn run_timers(&mut self, now: Duration, wall_time: Timestamp) -> Step<Self>;

    /// Ends the machine. Returns an error reply for each parked request.
    fn shut_down(&mut self, error: ShardError) -> Vec<(RequestToken, Self::Reply)>;

    /// The producer whose transaction the request's records belong to.
    fn transaction_of(_: &Self::Request) -> Option<(ProducerId, ProducerEpoch)> {
        None
    }

    /// Whether the request may write records.
    fn may_write(request: &Self::Request) -> bool;

    /// Whether the partition can take what a request, or else the timers, may write. A rejected
    /// append costs a replay.
    fn has_capacity(_: &Arc<Partition>, _: Option<&Self::Request>) -> bool {
        true
    }

    /// Whether two records, given their keys, must be in one batch, so that a crash leaves both or
    /// neither.
    fn must_share_batch(_: &[u8], _: &[u8]) -> bool {
        false
    }

    /// Adds the offsets that the machine's readers have not finished (their claims), so that
    /// retention keeps those.
    fn report_claims(&self, _: &mut crate::claims::ClaimsReport) {}

    /// The error reply to a request that does not reach the machine.
    fn reject_request(request: &Self::Request, error: ShardError) -> Self::Reply;

    /// Turns a successful reply into an error, because its records could not be committed. Keeps a
    /// reply that is an error already.
    fn fail_reply(reply: Self::Reply, error: ShardError) -> Self::Reply;
}

/// What the coordinator has to do after its machine has handled a request or a timer.
#[derive(Debug)]
pub struct Step<M: Machine> {
    /// Records to append, in order.
    pub records: Vec<CoordinatorRecord>,
    /// The records belong to this producer's transaction.
    pub transaction: Option<(ProducerId, ProducerEpoch)>,
    /// Replies to release once the records are committed.
    pub replies: Vec<(RequestToken, M::Reply)>,
    /// Even without records, the replies and tasks wait until all earlier records are committed.
    pub awaits_earlier_appends: bool,
    /// Tasks to begin with once the records are committed.
    pub tasks: Vec<M::Task>,
}

/// Why a shard cannot serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardError {
    /// Another broker coordinates it.
    NotCoordinator,
    /// It is being replayed.
    Loading,
    /// Its records cannot be committed at the moment.
    NotAvailable,
}
