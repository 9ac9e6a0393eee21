//! AMQP and STOMP: virtual hosts, exchanges, bindings and queues. In a path, the virtual host `/` is `%2F`.

use gateway::routed::{
    BindingDefinition, ExchangeDefinition, LISTED_MAX, QueueDefinition, QueueView,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page::limit;
use crate::call::Call;
use crate::error::{Result, invalid};
use crate::exchange::{Json, Query};

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct VirtualHost {
    name: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub(crate) struct All<T> {
    pub items: Vec<T>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Queues {
    /// What their names begin with.
    #[serde(default)]
    prefix: String,
    /// The cursor of the page before.
    #[serde(default)]
    cursor: String,
    limit: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct AmqpQueues {
    items: Vec<QueueView>,
    /// Continues the list. Null at its end.
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct AmqpChange {
    /// False if all was as asked already.
    changed: bool,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct AmqpDropped {
    /// The messages that waited for a consumer.
    messages: i64,
}

fn changed(changed: bool) -> Json<AmqpChange> {
    Json(AmqpChange { changed })
}

pub(crate) async fn hosts(call: Call, (): ()) -> Result<Json<All<VirtualHost>>> {
    Ok(Json(All {
        items: call.agent.hosts().iter().map(|it| VirtualHost { name: it.to_string() }).collect(),
    }))
}

pub(crate) async fn add_host(
    call: Call,
    Json(host): Json<VirtualHost>,
) -> Result<Json<AmqpChange>> {
    Ok(changed(call.agent.add_host(&host.name).await?))
}

pub(crate) async fn delete_host(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_host(call.name("vhost")).await.map(drop)?)
}

pub(crate) async fn exchanges(call: Call, (): ()) -> Result<Json<All<ExchangeDefinition>>> {
    Ok(Json(All { items: call.agent.exchanges(Some(call.name("vhost")))? }))
}

pub(crate) async fn bindings(call: Call, (): ()) -> Result<Json<All<BindingDefinition>>> {
    Ok(Json(All { items: call.agent.bindings(Some(call.name("vhost")))? }))
}

pub(crate) async fn queues(call: Call, Query(wanted): Query<Queues>) -> Result<Json<AmqpQueues>> {
    let (host, count) = (call.name("vhost"), limit(wanted.limit, 100)?);
    if count > LISTED_MAX {
        return Err(invalid("A page has at most 500 queues."));
    }
    let mut items =
        call.agent.queues(Some(host), &wanted.prefix, (host, &wanted.cursor), count + 1).await?;
    let has_more = items.len() > count;
    items.truncate(count);
    Ok(Json(AmqpQueues {
        cursor: items.last().filter(|_| has_more).map(|it| it.definition.name.clone()),
        items,
    }))
}

pub(crate) async fn queue(call: Call, (): ()) -> Result<Json<QueueView>> {
    Ok(Json(call.agent.queue(call.name("vhost"), call.name("queue")).await?))
}

pub(crate) async fn declare_queue(
    call: Call,
    Json(queue): Json<QueueDefinition>,
) -> Result<Json<AmqpChange>> {
    Ok(changed(call.agent.declare_queue(&queue).await?))
}

pub(crate) async fn declare_exchange(
    call: Call,
    Json(exchange): Json<ExchangeDefinition>,
) -> Result<Json<AmqpChange>> {
    Ok(changed(call.agent.declare_exchange(&exchange).await?))
}

pub(crate) async fn bind(
    call: Call,
    Json(binding): Json<BindingDefinition>,
) -> Result<Json<AmqpChange>> {
    Ok(changed(call.agent.set_binding(&binding, true).await?))
}

pub(crate) async fn unbind(
    call: Call,
    Json(binding): Json<BindingDefinition>,
) -> Result<Json<AmqpChange>> {
    Ok(changed(call.agent.set_binding(&binding, false).await?))
}

pub(crate) async fn purge(call: Call, (): ()) -> Result<Json<AmqpDropped>> {
    Ok(Json(AmqpDropped {
        messages: call.agent.purge_queue(call.name("vhost"), call.name("queue")).await?,
    }))
}

pub(crate) async fn delete_queue(call: Call, (): ()) -> Result<Json<AmqpDropped>> {
    Ok(Json(AmqpDropped {
        messages: call.agent.delete_queue(call.name("vhost"), call.name("queue")).await?,
    }))
}

pub(crate) async fn delete_exchange(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_exchange(call.name("vhost"), call.name("exchange")).await?)
}
