//! Where a message would go, and why not elsewhere. Nothing is sent.

use std::sync::Arc;

use broker::access::{Action, Resource};
use futures_util::{StreamExt, stream};
use gateway::{Agent, Kind, PartitionId, Result};

use crate::inspector::Inspector;
use crate::limits::{AT_ONCE, STANDINGS_MAX};
use crate::nodes::Listing;
use crate::protocol::{
    DeliveryState, DeliveryStatus, MessageLocation, Question, RouteOutcome, RoutePlan, RouteStep,
};
use crate::trace::collect_delivery_statuses;

/// Explains where a message would go, without sending it: the routing decisions of its protocol,
/// and then the readers (groups, queues and sessions) of each topic that would store it.
#[env::boxed]
pub async fn explain(agent: &Agent, mut query: Question) -> Result<Listing<RouteStep>> {
    query.protocol.make_ascii_lowercase();
    let protocols = agent
        .gateway()
        .extension::<Inspector>()
        .protocols
        .read()
        .clone();
    let plan = protocols
        .iter()
        .find_map(|protocol| protocol.plan_route(agent, &query));
    let unknown_protocol = || {
        Kind::Invalid.error("The protocols are kafka, rocketmq, http, amqp, stomp, mqtt and nats, as far as this build has them.")
    };
    let RoutePlan {
        mut steps,
        mut topics,
    } = plan.ok_or_else(unknown_protocol)??;
    topics.retain(|(name, _)| agent.is_allowed(Action::Describe, Resource::topic(name)));

    // The limit on the readers that are reported for one message also bounds the topics that are
    // examined.
    let lookups = Vec::from_iter(
        topics
            .into_iter()
            .take(STANDINGS_MAX)
            .map(|(name, key)| explain_topic_route(agent, name, key, &query.protocol)),
    );
    let mut missing_nodes = Vec::new();
    let results: Vec<_> = stream::iter(lookups).buffered(AT_ONCE).collect().await;
    for (topic_steps, unresponsive_nodes) in results {
        for step in topic_steps {
            // A step's `gets` says whether its topic or reader would get the message.
            let delivers_to_same_target = |earlier: &&mut RouteStep| {
                earlier.gets && earlier.kind == step.kind && earlier.name == step.name
            };
            match steps.iter_mut().find(delivers_to_same_target) {
                // Both steps deliver, so the earlier one stays: the protocol's reason is the better
                // one.
                Some(_) if step.gets => {}
                // The target would not take the message after all, which overrules the earlier
                // step.
                Some(earlier) => *earlier = step,
                None => steps.push(step),
            }
        }
        missing_nodes.extend(unresponsive_nodes);
    }

    missing_nodes.sort_unstable();
    missing_nodes.dedup();
    let all_steps = 0..usize::MAX;
    Ok(Listing::paginate(agent, steps, all_steps, missing_nodes))
}

/// Explains the route of a hypothetical message through one topic: whether the topic would store
/// it, and which readers (groups, queues and sessions) would get it. `protocol` is that of the
/// publisher.
///
/// Returns these steps, and the nodes that did not respond.
async fn explain_topic_route(
    agent: &Agent,
    name: Arc<str>,
    key: Option<Vec<u8>>,
    protocol: &str,
) -> (Vec<RouteStep>, Vec<i32>) {
    let Ok(topic) = agent.gateway().topic(&name) else {
        return (
            vec![RouteStep::new(
                "topic",
                &name,
                RouteOutcome::Misses,
                "it does not exist yet, so nobody reads it",
            )],
            Vec::new(),
        );
    };

    let partition_index = key
        .as_ref()
        .map(|key| client::partition_for_key(key, topic.partitions.len()));
    let (is_stored, reason) = match partition_index {
        Some(index) => match topic
            .partition(index)
            .and_then(|partition| partition.leader)
        {
            Some(leader) => (
                true,
                format!("partition {index} on node {leader}, by murmur2 of the key"),
            ),
            None => (false, format!("partition {index} has no leader")),
        },
        None => (true, "any partition".to_owned()),
    };
    let mut topic_step =
        RouteStep::new("topic", &name, RouteOutcome::receives_if(is_stored), reason);

    let location = MessageLocation {
        topic: name,
        partition: PartitionId::of(&topic, partition_index.unwrap_or(0)),
        offset: None,
        key,
        has_qos_0: false,
    };

    let (mut statuses, missing_nodes) = collect_delivery_statuses(agent, location).await;
    let is_full_queue = |status: &DeliveryStatus| {
        status.state == DeliveryState::Skipped && status.reader.backlog.kind == "queue"
    };
    if let Some(index) = statuses.iter().position(is_full_queue) {
        // A full AMQP queue rejects what is published to it by AMQP or STOMP. Other protocols write
        // to its topic directly.
        if matches!(protocol, "amqp" | "stomp") {
            statuses = vec![statuses.swap_remove(index)];
            topic_step = RouteStep::new(
                "topic",
                &topic_step.name,
                RouteOutcome::Misses,
                "its queue is full",
            );
        } else {
            statuses[index].state = DeliveryState::Waiting;
            statuses[index].detail = String::new();
        }
    }

    let steps = statuses.into_iter().map(
        |DeliveryStatus {
             reader,
             state,
             detail,
             ..
         }| {
            let reason = match (&*detail, reader.backlog.consumers) {
                ("", Some(0)) => "it reads the topic, and has no consumer now",
                ("", _) => "it reads the topic",
                (detail, _) => detail,
            };
            RouteStep::new(
                &reader.backlog.kind,
                &reader.backlog.reader,
                RouteOutcome::receives_if(state != DeliveryState::Skipped),
                reason,
            )
        },
    );
    (
        std::iter::once(topic_step).chain(steps).collect(),
        missing_nodes,
    )
}

/// Whether a subscription filter was probably meant to match a topic or subject `name`, but has a
/// typo: their first levels differ at most in case, a leading separator, or a last letter.
#[must_use]
pub fn is_near_miss(filter: &str, name: &str, separator: char) -> bool {
    let [filter_level, name_level] = [filter, name].map(|text| {
        text.split(separator)
            .find(|level| !level.is_empty())
            .unwrap_or_default()
            .trim()
            .to_lowercase()
    });
    let is_at_most_one_longer =
        |long: &str, short: &str| long.strip_prefix(short).is_some_and(|rest| rest.len() <= 1);
    is_at_most_one_longer(&filter_level, &name_level)
        || is_at_most_one_longer(&name_level, &filter_level)
}

#[cfg(test)]
mod tests {
    use super::is_near_miss;

    #[test]
    fn a_filter_with_a_typing_error_is_near_its_name() {
        for filter in [
            "sensors/#",
            "Sensors/#",
            "/sensors/#",
            "sensor/#",
            " sensors/+",
        ] {
            assert!(is_near_miss(filter, "sensors/hall", '/'), "{filter}");
        }
        for filter in ["senso/#", "orders/hall", "#"] {
            assert!(!is_near_miss(filter, "sensors/hall", '/'), "{filter}");
        }
    }
}
