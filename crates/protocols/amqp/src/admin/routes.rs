//! AMQP and STOMP: virtual hosts, exchanges, bindings and queues. In a path, the virtual host `/` is `%2F`.

use crate::agent::AmqpAgent;
use crate::session::connection::BindingChange;
use broker::access::Action;
use http::api::page::All;
use http::api::page::limit;
use http::call::Call;
use http::error::{Result, invalid};
use http::exchange::{Json, Query};
use http::routes::{Need, Route, route};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use super::policies::PolicyDefinition;
use super::{LISTED_MAX, QueueView};

/// The routes.
#[must_use]
#[rustfmt::skip]
pub fn routes() -> Vec<Route> {
    use Action::{Alter};
    use Need::{Cluster, Login};
    vec![
        route("GET amqp/vhosts", Login, hosts, "Lists the virtual hosts of AMQP and STOMP"),
        route("POST amqp/vhosts", Cluster(Alter), add_host, "Adds a virtual host"),
        route("DELETE amqp/vhosts/{vhost}", Cluster(Alter), delete_host, "Deletes a virtual host that has no queues"),
        route("GET amqp/vhosts/{vhost}/queues", Login, queues, "Lists the queues that the caller may describe"),
        route("GET amqp/vhosts/{vhost}/queues/{queue}", Login, queue, "Describes a queue, if the caller has permission"),
        route("GET amqp/vhosts/{vhost}/queues/{queue}/activity", Login, activity, "Returns the rates and consumers of a queue, if the caller may describe it"),
        route("DELETE amqp/vhosts/{vhost}/queues/{queue}", Login, delete_queue, "Deletes a queue, if the caller has permission"),
        route("DELETE amqp/vhosts/{vhost}/queues/{queue}/messages", Login, purge, "Purges a queue, if the caller may read it"),
        route("GET amqp/vhosts/{vhost}/exchanges", Login, exchanges, "Lists the exchanges that the caller may describe"),
        route("DELETE amqp/vhosts/{vhost}/exchanges/{exchange}", Login, delete_exchange, "Deletes an exchange, if the caller has permission"),
        route("GET amqp/vhosts/{vhost}/bindings", Login, bindings, "Lists the bindings whose source and destination the caller may describe"),
        route("GET amqp/vhosts/{vhost}/policies", Login, policies, "Lists the policies of a virtual host that the caller sees"),
        route("DELETE amqp/vhosts/{vhost}/policies/{policy}", Login, delete_policy, "Deletes a policy, if the caller may set it"),
        route("POST amqp/policies", Login, set_policy, "Sets a policy, if the caller may alter the cluster or is a policymaker"),
        route("POST amqp/queues", Login, declare_queue, "Declares a queue, if the caller may create it"),
        route("POST amqp/exchanges", Login, declare_exchange, "Declares an exchange, if the caller may create it"),
        route("POST amqp/bindings", Login, bind, "Adds a binding, if the caller may read its source and write its destination"),
        route("POST amqp/messages", Login, publish, "Publishes a message, if the caller may write to its exchange or queue"),
        route("POST amqp/unbind", Login, unbind, "Removes a binding, if the caller may read its source and write its destination"),
    ]
}

fn amqp_agent(call: &Call) -> AmqpAgent {
    AmqpAgent::new(call.agent.clone())
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct VirtualHost {
    name: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Queues {
    /// A prefix that the names must have.
    #[serde(default)]
    prefix: String,
    /// The cursor from the previous page.
    #[serde(default)]
    cursor: String,
    limit: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
struct AmqpQueues {
    items: Vec<QueueView>,
    /// The cursor for the next page. Null on the last page.
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct AmqpChange {
    /// False if nothing had to change.
    changed: bool,
}

#[derive(Serialize, JsonSchema)]
struct AmqpDropped {
    /// The messages that waited for a consumer.
    messages: i64,
}

fn change_response(changed: bool) -> Json<AmqpChange> {
    Json(AmqpChange { changed })
}

async fn hosts(call: Call, (): ()) -> Result<Json<All<VirtualHost>>> {
    Ok(Json(All {
        items: amqp_agent(&call)
            .hosts()
            .iter()
            .map(|name| VirtualHost { name: name.to_string() })
            .collect(),
    }))
}

async fn add_host(call: Call, Json(vhost): Json<VirtualHost>) -> Result<Json<AmqpChange>> {
    Ok(change_response(amqp_agent(&call).add_host(&vhost.name).await?))
}

async fn delete_host(call: Call, (): ()) -> Result<()> {
    Ok(amqp_agent(&call).delete_host(call.name("vhost")).await.map(drop)?)
}

async fn exchanges(call: Call, (): ()) -> Result<Json<All<ExchangeDefinition>>> {
    Ok(Json(All { items: amqp_agent(&call).exchanges(Some(call.name("vhost")))? }))
}

async fn bindings(call: Call, (): ()) -> Result<Json<All<BindingDefinition>>> {
    Ok(Json(All { items: amqp_agent(&call).bindings(Some(call.name("vhost")))? }))
}

/// Lists one page of a virtual host's queues. The cursor is the name of the last one, if more follow.
async fn queues(call: Call, Query(query): Query<Queues>) -> Result<Json<AmqpQueues>> {
    let vhost = call.name("vhost");
    let count = limit(query.limit, 100)?;
    if count > LISTED_MAX {
        return Err(invalid("A page has at most 500 queues."));
    }

    let mut items = amqp_agent(&call)
        .queues(Some(vhost), &query.prefix, (vhost, &query.cursor), count + 1)
        .await?;
    let has_more = items.len() > count;
    items.truncate(count);
    let cursor =
        if has_more { items.last().map(|queue| queue.definition.name.clone()) } else { None };
    Ok(Json(AmqpQueues { cursor, items }))
}

async fn queue(call: Call, (): ()) -> Result<Json<QueueView>> {
    Ok(Json(amqp_agent(&call).queue(call.name("vhost"), call.name("queue")).await?))
}

async fn activity(call: Call, (): ()) -> Result<Json<super::activity::Activity>> {
    Ok(Json(amqp_agent(&call).activity(call.name("vhost"), call.name("queue")).await?))
}

async fn declare_queue(call: Call, Json(queue): Json<QueueDefinition>) -> Result<Json<AmqpChange>> {
    Ok(change_response(amqp_agent(&call).declare_queue(&queue).await?))
}

async fn declare_exchange(
    call: Call,
    Json(exchange): Json<ExchangeDefinition>,
) -> Result<Json<AmqpChange>> {
    Ok(change_response(amqp_agent(&call).declare_exchange(&exchange).await?))
}

async fn bind(call: Call, Json(binding): Json<BindingDefinition>) -> Result<Json<AmqpChange>> {
    Ok(change_response(amqp_agent(&call).set_binding(&binding, BindingChange::Bind).await?))
}

async fn unbind(call: Call, Json(binding): Json<BindingDefinition>) -> Result<Json<AmqpChange>> {
    Ok(change_response(amqp_agent(&call).set_binding(&binding, BindingChange::Unbind).await?))
}

async fn purge(call: Call, (): ()) -> Result<Json<AmqpDropped>> {
    Ok(Json(AmqpDropped {
        messages: amqp_agent(&call).purge_queue(call.name("vhost"), call.name("queue")).await?,
    }))
}

async fn delete_queue(call: Call, (): ()) -> Result<Json<AmqpDropped>> {
    Ok(Json(AmqpDropped {
        messages: amqp_agent(&call).delete_queue(call.name("vhost"), call.name("queue")).await?,
    }))
}

async fn delete_exchange(call: Call, (): ()) -> Result<()> {
    Ok(amqp_agent(&call).delete_exchange(call.name("vhost"), call.name("exchange")).await?)
}

async fn publish(call: Call, Json(message): Json<super::publishing::AmqpMessage>) -> Result<()> {
    Ok(amqp_agent(&call).publish(&message).await?)
}

async fn policies(call: Call, (): ()) -> Result<Json<All<PolicyDefinition>>> {
    Ok(Json(All { items: amqp_agent(&call).policies(Some(call.name("vhost")))? }))
}

async fn set_policy(call: Call, Json(policy): Json<PolicyDefinition>) -> Result<Json<AmqpChange>> {
    Ok(change_response(amqp_agent(&call).set_policy(&policy).await?))
}

async fn delete_policy(call: Call, (): ()) -> Result<()> {
    Ok(amqp_agent(&call).delete_policy(call.name("vhost"), call.name("policy")).await?)
}
