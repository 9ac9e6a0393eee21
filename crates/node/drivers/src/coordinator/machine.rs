//! What the driver needs of a state machine.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use coordinators::{CoordinatorRecord, Token};
use records::{ProducerEpoch, ProducerId, Timestamp};
use replication::Partition;

/// A state machine that owns everything in one partition of a topic.
pub trait Machine: Debug + Send + Sized + 'static {
    /// The topic.
    const TOPIC: &'static str;
    /// Whether one record can fill a batch, and so has to begin one. Otherwise a large record stays with the small one before it,
    /// as an actor's reply must with its state.
    const HAS_FULL_RECORDS: bool = false;
    /// Whether an earlier release let users create a topic of that name. Such a topic is left alone.
    const MAY_BE_ORDINARY: bool = false;
    /// Whether it copies records of other topics into its shard. It then needs those until the copies are acknowledged. A reader that has
    /// finished a record needs it no more, even if its progress is lost.
    const COPIES_RECORDS: bool = false;
    /// What a new machine needs.
    type Config: Clone + Debug + Send + Sync + 'static;
    /// What callers ask.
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
    fn skip(&mut self, _records: i64) {}

    /// The marker of a producer's transaction is in the log.
    fn end_transaction(&mut self, _producer: ProducerId, _is_committed: bool) {}

    /// Ends the replay.
    fn begin(&mut self, now: Duration);

    /// Tells the machine that the wall time may turn out to be up to this many milliseconds later, because the nodes' clocks disagree.
    fn doubt_time(&mut self, _ms: i64) {}

    /// Handles a request. The step has its reply under `token`, unless the machine parks it.
    fn take(
        &mut self,
        now: Duration,
        wall: Timestamp,
        token: Token,
        request: Self::Request,
    ) -> Step<Self>;

    /// The next time at which [`Machine::run_timers`] may have something to do.
    fn deadline(&self) -> Option<Duration>;

    /// Does what is due.
    fn run_timers(&mut self, now: Duration, wall: Timestamp) -> Step<Self>;

    /// Ends the machine. Answers all parked requests.
    fn end(&mut self, why: Unavailable) -> Vec<(Token, Self::Reply)>;

    /// The producer whose transaction the request's records belong to.
    fn transaction(_: &Self::Request) -> Option<(ProducerId, ProducerEpoch)> {
        None
    }

    /// Whether the request may write records.
    fn may_write(request: &Self::Request) -> bool;

    /// Whether the partition can take what a request, or else the timers, may write. A refused append costs a replay.
    fn has_room(_: &Arc<Partition>, _: Option<&Self::Request>) -> bool {
        true
    }

    /// Whether two records, given their keys, must be in one batch, so that a crash leaves both or neither.
    fn belong_together(_: &[u8], _: &[u8]) -> bool {
        false
    }

    /// Enters the offsets that the machine's readers have not finished.
    fn report_claims(&self, _: &mut crate::claims::ClaimsReport) {}

    /// The reply to a request that does not reach the machine.
    fn refuse(request: &Self::Request, why: Unavailable) -> Self::Reply;

    /// Replaces the outcome of a reply, because the records could not be committed. Keeps errors.
    fn replace(reply: Self::Reply, why: Unavailable) -> Self::Reply;
}

/// What the driver has to do after a request or a timer.
#[derive(Debug)]
pub struct Step<M: Machine> {
    /// Records to append, in order.
    pub records: Vec<CoordinatorRecord>,
    /// The records belong to this producer's transaction.
    pub transaction: Option<(ProducerId, ProducerEpoch)>,
    /// Replies to release once the records are committed.
    pub replies: Vec<(Token, M::Reply)>,
    /// Replies and tasks depend on all earlier records.
    pub barrier: bool,
    /// Tasks to begin with once the records are committed.
    pub tasks: Vec<M::Task>,
}

/// Why a shard does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// Another broker coordinates it.
    NotCoordinator,
    /// It is being replayed.
    Loading,
    /// Its records cannot be committed at the moment.
    NotAvailable,
}
