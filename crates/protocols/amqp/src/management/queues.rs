//! Queues with their counts, rates and consumers.

use std::collections::HashMap;
use std::sync::Arc;

use axum::response::Response;
use broker::access::Action;
use broker::topology::{Queue, QueueType};
use futures_util::{StreamExt, stream};
use http::error::{Code, Result};
use serde_json::{Value as Json, json};

use super::clients::add_channel_details;
use super::request::{ManagementRequest, no_content};
use crate::admin::LISTED_QUEUES_MAX;
use crate::admin::activity::{ActiveConsumer, Activity};
use crate::admin::definitions::table_to_json;
use crate::driver::traffic::StatsSubject;
use crate::naming::node_name;
use crate::session::connection::DeleteConditions;

/// A temporary JSON field with the id of a consumer's connection. It is removed when the connection
/// is looked up.
const CONNECTION_ID_FIELD: &str = "connection";

/// Describes a consumer of `queue` in RabbitMQ's JSON.
fn consumer_to_json(queue: &Queue, active_consumer: &ActiveConsumer) -> Json {
    let mut json = json!({
        "consumer_tag": active_consumer.tag, "prefetch_count": active_consumer.prefetch.unwrap_or(0), "ack_required": active_consumer.acknowledges, "arguments": {},
        "queue": { "name": *queue.declaration.name.local, "vhost": *queue.declaration.name.host },
        "channel_details": { "user": active_consumer.user, "peer_host": active_consumer.address }, CONNECTION_ID_FIELD: active_consumer.connection,
    });
    // The leader does not tell which of several is the single active one.
    if !queue.arguments.has_single_consumer {
        json["active"] = json!(true);
    }
    json
}

impl ManagementRequest {
    /// Returns the queues that the caller may describe, in one virtual host or (with `None`) in
    /// all.
    pub(super) fn visible_queues(&self, vhost: Option<&str>) -> Result<Vec<Arc<Queue>>> {
        self.agent.require_vhost_exists(vhost)?;
        // A virtual host without access is an error and not an empty list, which an autoscaler
        // would take as zero messages.
        if vhost.is_some_and(|vhost| {
            !self.agent.can_access_vhost(vhost)
                || self.agent.list_vhosts().iter().all(|name| **name != *vhost)
        }) {
            return Err(Code::Denied.with_message("Access refused."));
        }

        let image = self.agent.gateway().image();
        let visible = image.topology().queues().filter(|queue| {
            let name = &queue.declaration.name;
            vhost.is_none_or(|requested| *requested == *name.host)
                && self.agent.can_describe_queue(&name.host, &name.local)
        });
        Ok(visible.cloned().collect())
    }

    /// Describes queues in RabbitMQ's JSON, with their counts, message statistics and the channels
    /// of their consumers.
    async fn queues_with_details(&self, queues: Vec<Arc<Queue>>) -> Vec<Json> {
        let subjects = queues
            .iter()
            .map(|queue| StatsSubject::Queue(queue.declaration.name.host.clone(), queue.id));
        let subjects = Vec::from_iter(subjects);

        let mut entries = self.queues_with_counts(queues).await;
        self.add_message_stats(&mut entries, &subjects).await;
        self.add_consumer_channels(&mut entries).await;
        entries
    }

    /// Adds the connection and the channel to each consumer in `entries`, which are queues in
    /// RabbitMQ's JSON.
    async fn add_consumer_channels(&self, entries: &mut [Json]) {
        let consumer_lists = entries
            .iter_mut()
            .filter_map(|entry| entry.get_mut("consumer_details")?.as_array_mut());
        let mut consumers = Vec::new();
        for consumer in consumer_lists.flatten() {
            let connection_id = consumer
                .as_object_mut()
                .and_then(|fields| fields.remove(CONNECTION_ID_FIELD));
            if let Some(Json::String(connection_id)) = connection_id {
                consumers.push((connection_id, consumer));
            }
        }

        let clients = self
            .visible_clients(Some(
                consumers
                    .iter()
                    .map(|(connection_id, _)| connection_id.clone())
                    .collect(),
            ))
            .await;
        let by_id = HashMap::<_, _>::from_iter(clients.iter().map(|client| (&client.id, client)));
        for (connection_id, consumer) in consumers {
            if let Some(client) = by_id.get(&connection_id) {
                add_channel_details(consumer, client);
            }
        }
    }

    /// Describes queues in RabbitMQ's JSON, with the counts and the consumers that their leaders
    /// report.
    pub(super) async fn queues_with_counts(&self, queues: Vec<Arc<Queue>>) -> Vec<Json> {
        let cluster_stats = self.agent.gateway().stats_collector().cluster_stats().await;
        let pending_entries = queues.into_iter().map(|queue| {
            self.queue_to_json(cluster_stats.topic(queue.topic).records_per_second, queue)
        });
        stream::iter(Vec::from_iter(pending_entries))
            .buffered(LISTED_QUEUES_MAX)
            .collect()
            .await
    }

    /// Describes queues with their counts, so that those can be summed. A queue that is deleted
    /// meanwhile has no counts, and is left out.
    pub(super) async fn existing_queues_with_counts(&self, queues: Vec<Arc<Queue>>) -> Vec<Json> {
        let entries = self.queues_with_counts(queues.clone()).await;

        let image = self.agent.gateway().image();
        let queues_and_entries = queues.iter().zip(entries);
        queues_and_entries
            .filter(|(queue, _)| image.topology().has_queue(queue))
            .map(|(_, json)| json)
            .collect()
    }

    /// Describes one queue in RabbitMQ's JSON. `publish_rate` is its new messages per second. As in
    /// RabbitMQ, a queue that is down has no counts.
    async fn queue_to_json(&self, publish_rate: f64, queue: Arc<Queue>) -> Json {
        let (view, activity) = tokio::join!(
            self.agent.build_queue_view(queue.clone()),
            self.agent.consumer_activity(&queue)
        );
        let mut json = json!(view.definition);
        let queue_type = queue.arguments.kind.name();
        let image = self.agent.gateway().image();
        let leader = image
            .topic_by_id(queue.topic)
            .and_then(|topic| topic.partition(0)?.leader);

        json["type"] = json!(queue_type);
        json["arguments"]["x-queue-type"] = json!(queue_type);
        json["exclusive"] = json!(view.is_exclusive);
        json["node"] = json!(leader.map(node_name));
        json["effective_policy_definition"] = json!(table_to_json(&queue.policy_definition()));
        json["operator_policy"] = json!(
            queue
                .operator_policy
                .as_ref()
                .map(|policy| &*policy.name.local)
        );
        json["policy"] = json!(view.policy);
        json["state"] = json!(if view.depth.is_some() {
            "running"
        } else {
            "down"
        });
        if queue.arguments.kind == QueueType::Quorum {
            json["delivery_limit"] = queue
                .arguments
                .delivery_limit
                .map_or_else(|| json!("unlimited"), Json::from);
        }

        if let Some(depth) = view.depth {
            let Activity {
                delivered_per_second: delivery_rate,
                settled_per_second: settlement_rate,
                consumers,
                ..
            } = activity.unwrap_or_default();

            json["messages_ready"] = json!(depth.ready);
            json["messages_unacknowledged"] = json!(depth.unacknowledged);
            json["messages"] = json!(depth.ready + depth.unacknowledged);
            json["consumers"] = json!(depth.consumers.len());
            json["consumer_details"] = consumers
                .iter()
                .map(|active| consumer_to_json(&queue, active))
                .collect();
            json["message_stats"] = json!({
                "publish_details": { "rate": publish_rate }, "deliver_get_details": { "rate": delivery_rate }, "ack_details": { "rate": settlement_rate },
            });
        }
        json
    }

    /// Lists the queues of one virtual host, or of all. Unless the list is sorted, only the queues
    /// on the requested page are counted.
    pub(super) async fn list_queues(&self, vhost: Option<&str>) -> Result<Response> {
        if self.query.sort.is_some() {
            return self
                .respond_with_page(self.queues_with_details(self.visible_queues(vhost)?).await);
        }

        let (page_queues, respond) = self.paginate(self.visible_queues(vhost)?, |queue| {
            &queue.declaration.name.local
        })?;
        Ok(respond(self.queues_with_details(page_queues).await))
    }

    /// Responds with one queue. An autoscaler would take a missing count as zero, so a queue that
    /// is down is an error here.
    pub(super) async fn get_queue(&self, vhost: &str, name: &str) -> Result<Response> {
        let queue = self
            .agent
            .connect_as_operator(vhost)?
            .authorized_queue(name, Action::Describe)?;
        let running = self
            .queues_with_details(vec![queue])
            .await
            .pop()
            .filter(|entry| entry["state"] == "running");
        running
            .map(|entry| self.respond_with_columns(entry))
            .ok_or_else(|| {
                Code::Unavailable.with_message("The leader of the queue does not answer.")
            })
    }

    pub(super) async fn list_consumers(&self, vhost: Option<&str>) -> Result<Response> {
        let queues = self.queues_with_details(self.visible_queues(vhost)?).await;
        let consumers = queues
            .iter()
            .filter_map(|queue| queue["consumer_details"].as_array())
            .flatten();
        Ok(self.respond_with_sorted_list(consumers.cloned().collect()))
    }

    /// Handles `DELETE /api/queues/VHOST/NAME`, with the conditions in its query.
    pub(super) async fn delete_queue(&self, vhost: &str, name: &str) -> Result<Response> {
        let connection = self.agent.connect_as_operator(vhost)?;
        // The deletion itself accepts a missing queue, but this API responds with 404.
        connection.authorized_queue(name, Action::Delete)?;
        let conditions = DeleteConditions {
            if_unused: self.query.if_unused == "true",
            if_empty: self.query.if_empty == "true",
        };
        connection.delete_queue_with(name, conditions).await?;
        Ok(no_content())
    }
}
