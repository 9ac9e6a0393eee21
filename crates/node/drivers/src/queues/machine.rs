//! Fits the stored state of queues to the driver of coordinators.

use std::sync::Arc;
use std::time::Duration;

use coordinators::RequestToken;
use coordinators::queue::{ShareStateShard, StateEffects, StateRequest};
use records::delivery::{StateError, StateOperation, StateOutcome};
use records::{ProducerId, Timestamp};

use crate::accounts::NodeAccounts;
use crate::coordinator::{Machine, ShardError, Step};
use replicas::Node;
use replicas::topics::SHARE_STATE_TOPIC;

/// A checkpoint: this many records at the end of a shard's log contain all of its state.
#[derive(Debug)]
pub struct Checkpoint(pub(super) i64);

impl Machine for ShareStateShard {
    const TOPIC: &'static str = SHARE_STATE_TOPIC;
    const HAS_LARGE_RECORDS: bool = true;
    type Config = (usize, Arc<Node>);
    type Request = StateRequest;
    type Reply = Vec<StateOutcome>;
    type Task = Checkpoint;

    /// Reports, for each requested partition, the offsets that the stored queues (share partitions)
    /// have not finished (their claims).
    fn report_claims(&self, report: &mut crate::claims::ClaimsReport) {
        for (name, id, epoch, unfinished) in self.unfinished_offsets() {
            let partition = (
                metadata::TopicId(uuid::Uuid::from_bytes(id.topic)),
                id.partition,
            );
            if report.is_requested(partition) {
                let claimant = crate::claims::Claimant::Queue(name.clone());
                report.add(partition, claimant, Some(epoch), unfinished);
            }
        }
    }

    fn create(config: Self::Config) -> ShareStateShard {
        let (checkpoint_bytes_min, node) = config;
        ShareStateShard::new(checkpoint_bytes_min).with_acl_limits(Arc::new(NodeAccounts(node)))
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        ShareStateShard::replay(self, key, value);
    }

    /// The shard has no transactions, no timers and no parked requests.
    fn end_transaction(&mut self, _: ProducerId, _: bool) {}

    fn finish_replay(&mut self, _: Duration) {}

    /// Applies an operation to the stored state of queues (share partitions). Tells operators if
    /// that has met a size limit.
    fn handle_request(
        &mut self,
        _: Duration,
        wall_time: Timestamp,
        token: RequestToken,
        request: StateRequest,
    ) -> Step<Self> {
        let effects = self.handle(wall_time, request);
        if effects.has_met_limit {
            let message =
                "a partition of __share_group_state is full, or a group has its share of it";
            replicas::refusals::record_limit_hit("kafka", &message);
        }
        to_step(effects, Some(token))
    }

    fn deadline(&self) -> Option<Duration> {
        None
    }

    fn run_timers(&mut self, _: Duration, _: Timestamp) -> Step<Self> {
        to_step(StateEffects::default(), None)
    }

    fn shut_down(&mut self, _: ShardError) -> Vec<(RequestToken, Self::Reply)> {
        Vec::new()
    }

    fn may_write(request: &StateRequest) -> bool {
        request.operation != StateOperation::Summarize
    }

    fn reject_request(request: &StateRequest, cause: ShardError) -> Self::Reply {
        vec![Err(to_state_error(cause)); request.queues.len()]
    }

    fn fail_reply(reply: Self::Reply, cause: ShardError) -> Self::Reply {
        reply
            .into_iter()
            .map(|outcome| outcome.and(Err(to_state_error(cause))))
            .collect()
    }
}

/// Converts the effects of the share coordinator's state machine into a step: the records to
/// append, and what follows their commit. With `token`, the outcomes are the reply to that request.
///
/// A checkpoint is a run of records that repeats all state. It becomes a task, which deletes the
/// log before it.
pub(super) fn to_step(effects: StateEffects, token: Option<RequestToken>) -> Step<ShareStateShard> {
    let StateEffects {
        records,
        outcomes,
        checkpoint,
        ..
    } = effects;
    let checkpoint = checkpoint
        .and_then(|count| i64::try_from(count).ok())
        .map(Checkpoint);
    let replies = Vec::from_iter(token.map(|token| (token, outcomes)));
    Step {
        records,
        transaction: None,
        replies,
        // An outcome may show state whose records are not committed yet.
        awaits_earlier_appends: true,
        tasks: Vec::from_iter(checkpoint),
    }
}

fn to_state_error(error: ShardError) -> StateError {
    match error {
        ShardError::NotCoordinator => StateError::NotCoordinator,
        ShardError::Loading => StateError::Loading,
        ShardError::NotAvailable => StateError::Unavailable,
    }
}
