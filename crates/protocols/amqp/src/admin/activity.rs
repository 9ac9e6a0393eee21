//! The message rates of a queue, and the unacknowledged messages of each consumer.

use std::collections::BTreeMap;

use broker::access::Action;
use broker::topology::Queue;
use env::clock::timeout;
use futures_util::future::join_all;
use gateway::{Result, incomplete_response, unavailable};
use serde::Serialize;

use super::QUEUE_STATS_TIMEOUT;
use crate::agent::AmqpAgent;
use crate::driver::rpc::{QueueRequest, QueueResponse};

/// The rates of a queue over the last few seconds, and its consumers.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "QueueActivity")
)]
pub struct Activity {
    /// New messages.
    pub published_per_second: f64,
    /// Deliveries, including redeliveries.
    pub delivered_per_second: f64,
    /// Acknowledgements and rejections.
    pub settled_per_second: f64,
    /// Its consumers.
    pub consumers: Vec<ActiveConsumer>,
}

/// A consumer.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct ActiveConsumer {
    /// The consumer tag that the client chose.
    pub tag: String,
    /// Its user.
    pub user: String,
    /// The address of its client.
    pub address: String,
    /// The id of its connection.
    pub connection: Option<String>,
    /// The prefetch limit when the consumer subscribed. Zero means no limit. Null if the consumer uses credit, as in AMQP 1.0.
    pub prefetch: Option<u32>,
    /// False if a message counts as acknowledged as soon as it is sent.
    pub acknowledges: bool,
    /// The messages that the consumer has neither acknowledged nor rejected.
    pub unacknowledged: i64,
}

impl AmqpAgent {
    /// Returns the publish, delivery and settlement rates of a queue, and its consumers.
    #[env::boxed]
    pub async fn queue_activity(&self, vhost: &str, name: &str) -> Result<Activity> {
        let queue = self
            .connect_as_operator(vhost)?
            .authorized_queue(name, Action::Describe)?;
        let (cluster_stats, activity) = tokio::join!(
            self.gateway().stats_collector().cluster_stats(),
            self.consumer_activity(&queue)
        );
        Ok(Activity {
            published_per_second: cluster_stats.topic(queue.topic).records_per_second,
            ..activity?
        })
    }

    /// Asks the leader of each partition of a queue for its delivery rate, settlement rate and
    /// consumers, and adds them up. The publish rate stays zero.
    pub(crate) async fn consumer_activity(&self, queue: &Queue) -> Result<Activity> {
        let requests = self
            .queue_manager
            .partition_indexes(queue)
            .map(|partition| {
                self.queue_manager
                    .call_dispatcher(queue, partition, QueueRequest::Activity)
            });
        let responses = timeout(QUEUE_STATS_TIMEOUT, join_all(Vec::from_iter(requests))).await;

        let mut total = Activity::default();
        let mut consumers = BTreeMap::new();
        for response in
            responses.ok_or_else(|| unavailable("A leader of the queue does not answer."))?
        {
            let QueueResponse::Activity([delivered, settled], partition_consumers) = response?
            else {
                return Err(incomplete_response());
            };

            total.delivered_per_second += delivered;
            total.settled_per_second += settled;
            // A consumer is attached to every partition, so its entries are merged here.
            for (identity, origin, unacknowledged) in partition_consumers {
                let names = [&identity.tag, &identity.user, &identity.address].map(String::clone);
                let key = (origin.connection.clone(), origin.subscription_token, names);
                let new_entry = ActiveConsumer {
                    tag: identity.tag,
                    user: identity.user,
                    address: identity.address,
                    connection: origin.connection,
                    prefetch: origin.prefetch,
                    acknowledges: !origin.no_ack,
                    unacknowledged: 0,
                };
                consumers.entry(key).or_insert(new_entry).unacknowledged += unacknowledged;
            }
        }
        Ok(Activity {
            consumers: consumers.into_values().collect(),
            ..total
        })
    }
}
