//! What a queue does now: its rates, and what each consumer holds.

use std::collections::BTreeMap;

use broker::access::Action;
use broker::topology::Queue;
use env::clock::timeout;
use futures_util::future::join_all;
use gateway::{Result, incomplete, unavailable};
use serde::Serialize;

use super::COUNT_WAIT;
use crate::agent::AmqpAgent;
use crate::driver::rpc::{QueueReply, QueueRequest};

/// The rates of a queue over the last few seconds, and its consumers.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = "QueueActivity"))]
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
    /// The prefetch limit when the consumer subscribed. Zero means no limit. Null if the consumer uses credit, as in AMQP 1.0, or subscribed during an upgrade.
    pub prefetch: Option<u32>,
    /// False if a message counts as acknowledged as soon as it is sent.
    pub acknowledges: bool,
    /// The messages that the consumer has neither acknowledged nor rejected.
    pub unacknowledged: i64,
}

impl AmqpAgent {
    /// The activity of a queue.
    #[env::boxed]
    pub async fn activity(&self, host: &str, name: &str) -> Result<Activity> {
        let queue = self.operate(host)?.queue(name, Action::Describe)?;
        let (survey, activity) =
            tokio::join!(self.gateway().surveyor().survey(), self.activity_of_consumers(&queue));
        Ok(Activity {
            published_per_second: survey.topic(queue.topic).records_per_second,
            ..activity?
        })
    }

    /// The activity of a queue, without the rate of new messages.
    pub(crate) async fn activity_of_consumers(&self, queue: &Queue) -> Result<Activity> {
        let asking = self
            .routing
            .partitions_of(queue)
            .map(|it| self.routing.ask(queue, it, QueueRequest::Activity));
        let answers = timeout(COUNT_WAIT, join_all(Vec::from_iter(asking))).await;

        let mut sum = Activity::default();
        let mut consumers = BTreeMap::new();
        for answer in
            answers.ok_or_else(|| unavailable("A leader of the queue does not answer."))?
        {
            let QueueReply::Active([delivered, settled], members) = answer? else {
                return Err(incomplete());
            };

            sum.delivered_per_second += delivered;
            sum.settled_per_second += settled;
            // A consumer is a member at the dispatcher of each partition, so its entries are merged here.
            for (who, origin, held) in members {
                let names = [&who.tag, &who.user, &who.address].map(String::clone);
                let key = (origin.connection.clone(), origin.number, names);
                let new = ActiveConsumer {
                    tag: who.tag,
                    user: who.user,
                    address: who.address,
                    connection: origin.connection,
                    prefetch: origin.prefetch,
                    acknowledges: !origin.is_settled,
                    unacknowledged: 0,
                };
                consumers.entry(key).or_insert(new).unacknowledged += held;
            }
        }
        Ok(Activity { consumers: consumers.into_values().collect(), ..sum })
    }
}
