//! What the five APIs for the state of share partitions have in common. Brokers send them to each other.

use std::collections::HashSet;

use broker::Broker;
use records::delivery::{QueueState, StateError, StateOperation, StateOutcome};

/// Defines `handle`. The file has two functions: `asked` translates a partition of the request, or returns `None`
/// if it is invalid, and `result` translates the state for the response.
macro_rules! handler {
    ($operation:ident: $request:ident => $response:ident, $topic:ident) => {
        /// Carries out the operation on the state of each requested share partition, and answers in the order of the request.
        pub(crate) fn handle(
            shared: &std::sync::Arc<crate::shared::Shared>,
            call: crate::call::Call,
            request: $request,
        ) -> crate::answer::Reply {
            use crate::errors::Fault;
            use crate::handlers::{share_fields::queue_id, share_state::carry_out};
            use records::delivery::StateOperation;

            let (broker, group) = (shared.broker.clone(), request.group_id.detach());
            let topics = request.topics;
            let mut queues = Vec::new();
            for topic in &topics {
                for data in &topic.partitions {
                    queues.push(asked(
                        QueueState::of(queue_id(topic.topic_id, data.partition)),
                        data,
                    ));
                }
            }
            crate::answer::Reply::later(async move {
                let outcomes = carry_out(&broker, &group, StateOperation::$operation, queues).await;
                let mut outcomes = outcomes.into_iter();
                let results = topics.iter().map(|topic| {
                    let partitions =
                        topic.partitions.iter().zip(&mut outcomes).map(|(data, outcome)| {
                            let mut answer = outcome.as_ref().map(result).unwrap_or_default();
                            answer.partition = data.partition;
                            (answer.error_code, answer.error_message) =
                                Fault::fields(outcome.map(drop).map_err(|error| Fault::of(&error)));
                            answer
                        });
                    $topic { topic_id: topic.topic_id, partitions: partitions.collect() }
                });
                call.answer(&$response { results: results.collect() })
            })
        }
    };
}
pub(super) use handler;

/// Runs `operation` on the queues at this node's share coordinator. Refuses all of them if one is invalid (`None`) or named
/// twice, because repeats would multiply the size of the response.
pub(super) async fn carry_out(
    broker: &Broker,
    group: &str,
    operation: StateOperation,
    queues: Vec<Option<QueueState>>,
) -> Vec<StateOutcome> {
    let count = queues.len();
    let mut seen = HashSet::new();
    let valid: Vec<_> =
        queues.into_iter().flatten().filter(|queue| seen.insert(queue.id)).collect();
    if valid.len() < count {
        return vec![Err(StateError::Invalid); count];
    }
    broker.queues().queue_state_here(group, operation, &valid).await
}
