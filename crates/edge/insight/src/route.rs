//! Where a message would go, and why not elsewhere. Nothing is sent.

use std::sync::Arc;

use broker::access::{Action, Resource};
use futures_util::{StreamExt, stream};
use gateway::{Agent, Kind, PartitionId, Result};

use crate::inspector::Inspector;
use crate::limits::{AT_ONCE, STANDINGS_MAX};
use crate::nodes::Listing;
use crate::protocol::{DeliveryStatus, MessageLocation, Question, RoutePlan, State, Step};
use crate::trace::standings;

/// Explains where a message would go: the routing decisions of its protocol, and then the readers of each topic that would store it.
#[env::boxed]
pub async fn explain(agent: &Agent, mut question: Question) -> Result<Listing<Step>> {
    question.protocol.make_ascii_lowercase();
    let protocols = agent.gateway().part::<Inspector>().protocols.read().clone();
    let routed = protocols.iter().find_map(|it| it.route(agent, &question));
    let unknown = || {
        Kind::Invalid.because("The protocols are kafka, rocketmq, http, amqp, stomp, mqtt and nats, as far as this build has them.")
    };
    let RoutePlan { mut steps, mut topics } = routed.ok_or_else(unknown)??;
    topics.retain(|(name, _)| agent.may(Action::Describe, Resource::topic(name)));

    let is_for_queue = matches!(&*question.protocol, "amqp" | "stomp");
    // The limit on the readers that are reported for one message also bounds the topics that are examined.
    let asking = Vec::from_iter(
        topics
            .into_iter()
            .take(STANDINGS_MAX)
            .map(|(name, key)| readers(agent, name, key, is_for_queue)),
    );
    let mut missing = Vec::new();
    let answers: Vec<_> = stream::iter(asking).buffered(AT_ONCE).collect().await;
    for (topic_steps, silent_nodes) in answers {
        for step in topic_steps {
            // A step's `gets` says whether its topic or reader would get the message.
            let delivers_to_same_target = |earlier: &&mut Step| {
                earlier.gets && earlier.kind == step.kind && earlier.name == step.name
            };
            match steps.iter_mut().find(delivers_to_same_target) {
                // Both steps deliver, so the earlier one stays: the protocol's reason is the better one.
                Some(_) if step.gets => {}
                // The target would not take the message after all, which overrules the earlier step.
                Some(earlier) => *earlier = step,
                None => steps.push(step),
            }
        }
        missing.extend(silent_nodes);
    }

    missing.sort_unstable();
    missing.dedup();
    let all_steps = 0..usize::MAX;
    Ok(Listing::of(agent, steps, all_steps, missing))
}

/// The steps for one topic: whether it would store a message with this key, and which readers would get it.
/// Also returns the nodes that did not answer.
async fn readers(
    agent: &Agent,
    name: Arc<str>,
    key: Option<Vec<u8>>,
    is_for_queue: bool,
) -> (Vec<Step>, Vec<i32>) {
    let Ok(topic) = agent.gateway().topic(&name) else {
        return (
            vec![Step::new("topic", &name, false, "it does not exist yet, so nobody reads it")],
            Vec::new(),
        );
    };

    let number = key.as_ref().map(|it| client::partition_for_key(it, topic.partitions.len()));
    let mut stored =
        match number.map(|number| (number, topic.partition(number).and_then(|it| it.leader))) {
            Some((number, None)) => {
                Step::new("topic", &name, false, format!("partition {number} has no leader"))
            }
            Some((number, Some(leader))) => Step::new(
                "topic",
                &name,
                true,
                format!("partition {number} on node {leader}, by murmur2 of the key"),
            ),
            None => Step::new("topic", &name, true, "any partition"),
        };

    let location = MessageLocation {
        topic: name,
        partition: PartitionId::of(&topic, number.unwrap_or(0)),
        offset: None,
        key,
        has_qos_0: false,
    };

    let (mut all, missing) = standings(agent, location).await;
    let is_full =
        |it: &DeliveryStatus| it.state == State::Skipped && it.reader.backlog.kind == "queue";
    if let Some(at) = all.iter().position(is_full) {
        // A full queue keeps the messages of AMQP out of its topic, and no others.
        if is_for_queue {
            all = vec![all.swap_remove(at)];
            stored = Step::new("topic", &stored.name, false, "its queue is full");
        } else {
            all[at].state = State::Waiting;
            all[at].detail = String::new();
        }
    }

    let steps = all.into_iter().map(|DeliveryStatus { reader, state, detail, .. }| {
        let why = match (&*detail, reader.backlog.consumers) {
            ("", Some(0)) => "it reads the topic, and has no consumer now",
            ("", _) => "it reads the topic",
            (detail, _) => detail,
        };
        Step::new(&reader.backlog.kind, &reader.backlog.reader, state != State::Skipped, why)
    });
    (std::iter::once(stored).chain(steps).collect(), missing)
}

/// Whether a filter looks meant for a name: their first levels differ at most in case, a leading separator, or a last letter.
#[must_use]
pub fn is_near(filter: &str, name: &str, separator: char) -> bool {
    let [one, other] = [filter, name].map(|it| {
        it.split(separator).find(|it| !it.is_empty()).unwrap_or_default().trim().to_lowercase()
    });
    let begins = |long: &str, short: &str| long.strip_prefix(short).is_some_and(|it| it.len() <= 1);
    begins(&one, &other) || begins(&other, &one)
}

#[cfg(test)]
mod tests {
    use super::is_near;

    #[test]
    fn a_filter_with_a_typing_error_is_near_its_name() {
        for filter in ["sensors/#", "Sensors/#", "/sensors/#", "sensor/#", " sensors/+"] {
            assert!(is_near(filter, "sensors/hall", '/'), "{filter}");
        }
        for filter in ["senso/#", "orders/hall", "#"] {
            assert!(!is_near(filter, "sensors/hall", '/'), "{filter}");
        }
    }
}
