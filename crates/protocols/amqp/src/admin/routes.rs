//! AMQP and STOMP: virtual hosts, exchanges, bindings and queues. In a path, the virtual host `/`
//! is `%2F`.

use crate::agent::AmqpAgent;
use crate::session::connection::BindingChange;
use broker::access::Action;
use http::api::page::All;
use http::api::page::page_limit;
use http::call::Call;
use http::error::{Result, invalid};
use http::exchange::{Json, Query};
use http::routes::{RequiredAccess, Route, route};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use super::policies::PolicyDefinition;
use super::{LISTED_QUEUES_MAX, QueueView};

/// The routes.
#[must_use]
#[rustfmt::skip]
pub fn routes() -> Vec<Route> {
    use Action::{Alter};
    use RequiredAccess::{Cluster, Authenticated};
    vec![
        route("GET amqp/vhosts", Authenticated, hosts, "Lists the virtual hosts of AMQP and STOMP"),
        route("POST amqp/vhosts", Cluster(Alter), add_host, "Adds a virtual host"),
        route("DELETE amqp/vhosts/{vhost}", Cluster(Alter), delete_host, "Deletes a virtual host that has no queues"),
        route("GET amqp/vhosts/{vhost}/queues", Authenticated, queues, "Lists the queues that the caller may describe"),
        route("GET amqp/vhosts/{vhost}/queues/{queue}", Authenticated, queue, "Describes a queue, if the caller has permission"),
        route("GET amqp/vhosts/{vhost}/queues/{queue}/activity", Authenticated, activity, "Returns the rates and consumers of a queue, if the caller may describe it"),
        route("DELETE amqp/vhosts/{vhost}/queues/{queue}", Authenticated, delete_queue, "Deletes a queue, if the caller has permission"),
        route("DELETE amqp/vhosts/{vhost}/queues/{queue}/messages", Authenticated, purge, "Purges a queue, if the caller may read it"),
        route("GET amqp/vhosts/{vhost}/exchanges", Authenticated, exchanges, "Lists the exchanges that the caller may describe"),
        route("DELETE amqp/vhosts/{vhost}/exchanges/{exchange}", Authenticated, delete_exchange, "Deletes an exchange, if the caller has permission"),
        route("GET amqp/vhosts/{vhost}/bindings", Authenticated, bindings, "Lists the bindings whose source and destination the caller may describe"),
        route("GET amqp/vhosts/{vhost}/policies", Authenticated, policies, "Lists the policies of a virtual host that the caller sees"),
        route("DELETE amqp/vhosts/{vhost}/policies/{policy}", Authenticated, delete_policy, "Deletes a policy, if the caller may set it"),
        route("POST amqp/policies", Authenticated, set_policy, "Sets a policy, if the caller may alter the cluster or is a policymaker"),
        route("POST amqp/queues", Authenticated, declare_queue, "Declares a queue, if the caller may create it"),
        route("POST amqp/exchanges", Authenticated, declare_exchange, "Declares an exchange, if the caller may create it"),
        route("POST amqp/bindings", Authenticated, bind, "Adds a binding, if the caller may read its source and write its destination"),
        route("POST amqp/messages", Authenticated, publish, "Publishes a message, if the caller may write to its exchange or queue"),
        route("POST amqp/unbind", Authenticated, unbind, "Removes a binding, if the caller may read its source and write its destination"),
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
            .list_vhosts()
            .iter()
            .map(|name| VirtualHost {
                name: name.to_string(),
            })
            .collect(),
    }))
}

async fn add_host(call: Call, Json(vhost): Json<VirtualHost>) -> Result<Json<AmqpChange>> {
    Ok(change_response(
        amqp_agent(&call).add_vhost(&vhost.name).await?,
    ))
}

async fn delete_host(call: Call, (): ()) -> Result<()> {
    Ok(amqp_agent(&call)
        .delete_vhost(call.path_param("vhost"))
        .await
        .map(drop)?)
}

async fn exchanges(call: Call, (): ()) -> Result<Json<All<ExchangeDefinition>>> {
    Ok(Json(All {
        items: amqp_agent(&call).list_exchanges(Some(call.path_param("vhost")))?,
    }))
}

async fn bindings(call: Call, (): ()) -> Result<Json<All<BindingDefinition>>> {
    Ok(Json(All {
        items: amqp_agent(&call).list_bindings(Some(call.path_param("vhost")))?,
    }))
}

/// Lists one page of a virtual host's queues. The cursor is the name of the last one, if more
/// follow.
async fn queues(call: Call, Query(query): Query<Queues>) -> Result<Json<AmqpQueues>> {
    let vhost = call.path_param("vhost");
    let count = page_limit(query.limit, 100)?;
    if count > LISTED_QUEUES_MAX {
        return Err(invalid("A page has at most 500 queues."));
    }

    let mut items = amqp_agent(&call)
        .list_queues(
            Some(vhost),
            &query.prefix,
            (vhost, &query.cursor),
            count + 1,
        )
        .await?;
    let has_more = items.len() > count;
    items.truncate(count);
    let cursor = if has_more {
        items.last().map(|queue| queue.definition.name.clone())
    } else {
        None
    };
    Ok(Json(AmqpQueues { cursor, items }))
}

async fn queue(call: Call, (): ()) -> Result<Json<QueueView>> {
    Ok(Json(
        amqp_agent(&call)
            .describe_queue(call.path_param("vhost"), call.path_param("queue"))
            .await?,
    ))
}

async fn activity(call: Call, (): ()) -> Result<Json<super::activity::Activity>> {
    Ok(Json(
        amqp_agent(&call)
            .queue_activity(call.path_param("vhost"), call.path_param("queue"))
            .await?,
    ))
}

async fn declare_queue(call: Call, Json(queue): Json<QueueDefinition>) -> Result<Json<AmqpChange>> {
    Ok(change_response(
        amqp_agent(&call).declare_queue(&queue).await?,
    ))
}

async fn declare_exchange(
    call: Call,
    Json(exchange): Json<ExchangeDefinition>,
) -> Result<Json<AmqpChange>> {
    Ok(change_response(
        amqp_agent(&call).declare_exchange(&exchange).await?,
    ))
}

async fn bind(call: Call, Json(binding): Json<BindingDefinition>) -> Result<Json<AmqpChange>> {
    Ok(change_response(
        amqp_agent(&call)
            .set_binding(&binding, BindingChange::Bind)
            .await?,
    ))
}

async fn unbind(call: Call, Json(binding): Json<BindingDefinition>) -> Result<Json<AmqpChange>> {
    Ok(change_response(
        amqp_agent(&call)
            .set_binding(&binding, BindingChange::Unbind)
            .await?,
    ))
}

async fn purge(call: Call, (): ()) -> Result<Json<AmqpDropped>> {
    Ok(Json(AmqpDropped {
        messages: amqp_agent(&call)
            .purge_queue(call.path_param("vhost"), call.path_param("queue"))
            .await?,
    }))
}

async fn delete_queue(call: Call, (): ()) -> Result<Json<AmqpDropped>> {
    Ok(Json(AmqpDropped {
        messages: amqp_agent(&call)
            .delete_queue(call.path_param("vhost"), call.path_param("queue"))
            .await?,
    }))
}

async fn delete_exchange(call: Call, (): ()) -> Result<()> {
    Ok(amqp_agent(&call)
        .delete_exchange(call.path_param("vhost"), call.path_param("exchange"))
        .await?)
}

async fn publish(call: Call, Json(message): Json<super::publishing::AmqpMessage>) -> Result<()> {
    Ok(amqp_agent(&call).publish(&message).await?)
}

async fn policies(call: Call, (): ()) -> Result<Json<All<PolicyDefinition>>> {
    Ok(Json(All {
        items: amqp_agent(&call).list_policies(Some(call.path_param("vhost")))?,
    }))
}

async fn set_policy(call: Call, Json(policy): Json<PolicyDefinition>) -> Result<Json<AmqpChange>> {
    Ok(change_response(
        amqp_agent(&call).set_policy(&policy).await?,
    ))
}

async fn delete_policy(call: Call, (): ()) -> Result<()> {
    Ok(amqp_agent(&call)
        .delete_policy(call.path_param("vhost"), call.path_param("policy"))
        .await?)
}
