//! Queues with their counts, rates and consumers.

use std::collections::HashMap;
use std::sync::Arc;

use axum::response::Response;
use broker::access::Action;
use broker::topology::{Queue, QueueType};
use futures_util::{StreamExt, stream};
use http::error::{Code, Result};
use serde_json::{Value as Json, json};

use super::clients::add_channel;
use super::request::{Request, done};
use crate::admin::LISTED_MAX;
use crate::admin::activity::{ActiveConsumer, Activity};
use crate::admin::definitions::arguments_of;
use crate::driver::traffic::Subject;
use crate::naming::node_name;

/// A temporary JSON field with the id of a consumer's connection. It is removed when the connection is looked up.
const CONNECTION: &str = "connection";

fn consumer(queue: &Queue, it: &ActiveConsumer) -> Json {
    let mut json = json!({
        "consumer_tag": it.tag, "prefetch_count": it.prefetch.unwrap_or(0), "ack_required": it.acknowledges, "arguments": {},
        "queue": { "name": *queue.declared.name.local, "vhost": *queue.declared.name.host },
        "channel_details": { "user": it.user, "peer_host": it.address }, CONNECTION: it.connection,
    });
    // The leader does not tell which of several is the single active one.
    if !queue.rules.has_single_consumer {
        json["active"] = json!(true);
    }
    json
}

impl Request {
    /// The queues that the caller may describe, in one virtual host or in all.
    pub(super) fn shown_queues(&self, host: Option<&str>) -> Result<Vec<Arc<Queue>>> {
        self.agent.require_host(host)?;
        // This is an error and not an empty list, which an autoscaler would take as zero messages.
        if host.is_some_and(|host| {
            !self.agent.may_enter(host) || self.agent.hosts().iter().all(|it| **it != *host)
        }) {
            return Err(Code::Denied.says("Access refused."));
        }

        let image = self.agent.gateway().image();
        let shown = image.topology().queues().filter(|it| {
            let name = &it.declared.name;
            host.is_none_or(|it| *it == *name.host)
                && self.agent.sees_queue(&name.host, &name.local)
        });
        Ok(shown.cloned().collect())
    }

    /// Describes queues in RabbitMQ's JSON, with their counts, message statistics and the channels of their consumers.
    async fn describe(&self, queues: Vec<Arc<Queue>>) -> Vec<Json> {
        let subjects = queues.iter().map(|it| Subject::Queue(it.declared.name.host.clone(), it.id));
        let subjects = Vec::from_iter(subjects);

        let mut entries = self.count(queues).await;
        self.add_statistics(&mut entries, &subjects).await;
        self.add_channels(&mut entries).await;
        entries
    }

    /// Names the connection and the channel of each consumer.
    async fn add_channels(&self, entries: &mut [Json]) {
        let lists =
            entries.iter_mut().filter_map(|it| it.get_mut("consumer_details")?.as_array_mut());
        let mut consumers = Vec::new();
        for consumer in lists.flatten() {
            let id = consumer.as_object_mut().and_then(|fields| fields.remove(CONNECTION));
            if let Some(Json::String(id)) = id {
                consumers.push((id, consumer));
            }
        }

        let clients =
            self.clients(Some(consumers.iter().map(|(id, _)| id.clone()).collect())).await;
        let by_id = HashMap::<_, _>::from_iter(clients.iter().map(|client| (&client.id, client)));
        for (id, consumer) in consumers {
            if let Some(client) = by_id.get(&id) {
                add_channel(consumer, client);
            }
        }
    }

    /// Describes queues in RabbitMQ's JSON, with the counts and the consumers that their leaders report.
    pub(super) async fn count(&self, queues: Vec<Arc<Queue>>) -> Vec<Json> {
        let survey = self.agent.gateway().surveyor().survey().await;
        let describing = queues
            .into_iter()
            .map(|it| self.describe_one(survey.topic(it.topic).records_per_second, it));
        stream::iter(Vec::from_iter(describing)).buffered(LISTED_MAX).collect().await
    }

    /// Counts queues for a sum. A queue that is deleted meanwhile has no counts, and is left out.
    pub(super) async fn count_remaining(&self, queues: Vec<Arc<Queue>>) -> Vec<Json> {
        let counted = self.count(queues.clone()).await;

        let image = self.agent.gateway().image();
        let all = queues.iter().zip(counted);
        all.filter(|(queue, _)| image.topology().has_queue(queue)).map(|(_, json)| json).collect()
    }

    /// Describes one queue, whose rate of new messages is `published`. As in RabbitMQ, a queue that is down has no counts.
    async fn describe_one(&self, published: f64, queue: Arc<Queue>) -> Json {
        let (view, activity) =
            tokio::join!(self.agent.view(queue.clone()), self.agent.activity_of_consumers(&queue));
        let mut json = json!(view.definition);
        let kind = queue.rules.kind.name();
        let image = self.agent.gateway().image();
        let leader = image.topic_by_id(queue.topic).and_then(|it| it.partition(0)?.leader);

        json["type"] = json!(kind);
        json["arguments"]["x-queue-type"] = json!(kind);
        json["exclusive"] = json!(view.is_exclusive);
        json["node"] = json!(leader.map(node_name));
        json["effective_policy_definition"] = json!(arguments_of(&queue.policy_definition()));
        json["operator_policy"] = json!(queue.operator_policy.as_ref().map(|it| &*it.name.local));
        json["policy"] = json!(view.policy);
        json["state"] = json!(if view.depth.is_some() { "running" } else { "down" });
        if queue.rules.kind == QueueType::Quorum {
            json["delivery_limit"] =
                queue.rules.delivery_limit.map_or_else(|| json!("unlimited"), Json::from);
        }

        if let Some(depth) = view.depth {
            let Activity {
                delivered_per_second: delivered,
                settled_per_second: settled,
                consumers,
                ..
            } = activity.unwrap_or_default();

            json["messages_ready"] = json!(depth.ready);
            json["messages_unacknowledged"] = json!(depth.unacknowledged);
            json["messages"] = json!(depth.ready + depth.unacknowledged);
            json["consumers"] = json!(depth.consumers.len());
            json["consumer_details"] = consumers.iter().map(|it| consumer(&queue, it)).collect();
            json["message_stats"] = json!({
                "publish_details": { "rate": published }, "deliver_get_details": { "rate": delivered }, "ack_details": { "rate": settled },
            });
        }
        json
    }

    pub(super) async fn queues(&self, host: Option<&str>) -> Result<Response> {
        if self.query.sort.is_some() {
            return self.list(self.describe(self.shown_queues(host)?).await);
        }

        let (some, answer) = self.page(self.shown_queues(host)?, |it| &it.declared.name.local)?;
        Ok(answer(self.describe(some).await))
    }

    /// Answers with one queue. An autoscaler would take a missing count as zero, so a queue that is down is an error here.
    pub(super) async fn queue(&self, host: &str, name: &str) -> Result<Response> {
        let queue = self.agent.operate(host)?.queue(name, Action::Describe)?;
        let running = self.describe(vec![queue]).await.pop().filter(|it| it["state"] == "running");
        running
            .map(|it| self.show(it))
            .ok_or_else(|| Code::Unavailable.says("The leader of the queue does not answer."))
    }

    pub(super) async fn consumers(&self, host: Option<&str>) -> Result<Response> {
        let queues = self.describe(self.shown_queues(host)?).await;
        let consumers = queues.iter().filter_map(|it| it["consumer_details"].as_array()).flatten();
        Ok(self.whole_list(consumers.cloned().collect()))
    }

    pub(super) async fn delete_queue(&self, host: &str, name: &str) -> Result<Response> {
        let connection = self.agent.operate(host)?;
        connection.queue(name, Action::Delete)?;
        connection
            .delete_queue(name, self.query.if_unused == "true", self.query.if_empty == "true")
            .await?;
        Ok(done(false))
    }
}
