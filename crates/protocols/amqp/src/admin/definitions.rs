//! Exchanges, queues and bindings in the JSON of RabbitMQ's definitions file.

use crate::agent::AmqpAgent;
use broker::topology::{self, DEFAULT_HOST, Target};
use fields::{TableBuilder, Value};
use gateway::{Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};

use crate::session::connection::{NewExchange, NewQueue};

/// The arguments of a declaration.
pub type Arguments = Map<String, Json>;

pub(super) fn default_host() -> String {
    DEFAULT_HOST.to_owned()
}

fn yes() -> bool {
    true
}

/// An exchange.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct ExchangeDefinition {
    /// Its virtual host.
    #[serde(default = "default_host")]
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// `direct`, `fanout`, `topic`, `headers`, `x-delayed-message` or `x-consistent-hash`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The `durable` flag, as clients declare it.
    #[serde(default = "yes")]
    pub durable: bool,
    /// Whether the exchange is deleted when its last binding is removed.
    #[serde(default)]
    pub auto_delete: bool,
    /// Whether only other exchanges can publish to this exchange.
    #[serde(default)]
    pub internal: bool,
    /// Its arguments.
    #[serde(default)]
    pub arguments: Arguments,
}

/// A queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct QueueDefinition {
    /// Its virtual host.
    #[serde(default = "default_host")]
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// The `durable` flag, as clients declare it.
    #[serde(default = "yes")]
    pub durable: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    #[serde(default)]
    pub auto_delete: bool,
    /// Its arguments.
    #[serde(default)]
    pub arguments: Arguments,
}

/// A binding.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct BindingDefinition {
    /// Its virtual host.
    #[serde(default = "default_host")]
    pub vhost: String,
    /// The source exchange.
    pub source: String,
    /// The destination queue or exchange.
    pub destination: String,
    /// `queue` or `exchange`.
    pub destination_type: String,
    /// A key or a pattern.
    #[serde(default)]
    pub routing_key: String,
    /// Its arguments.
    #[serde(default)]
    pub arguments: Arguments,
}

/// Appends a JSON value to `out`: as a field of a table if it has a `name`, and otherwise as an item of an array.
fn put_json(name: Option<&str>, json: &Json, out: &mut TableBuilder) {
    let mut inner = TableBuilder::default();
    let value = match json {
        Json::Null => Value::Void,
        Json::Bool(it) => Value::Bool(*it),
        Json::Number(it) => {
            it.as_i64().map_or_else(|| Value::Double(it.as_f64().unwrap_or_default()), Value::long)
        }
        Json::String(it) => Value::text(it),
        Json::Array(items) => {
            items.iter().for_each(|it| put_json(None, it, &mut inner));
            inner.array()
        }
        Json::Object(entries) => {
            inner = table_of(entries);
            Value::Table(inner.table())
        }
    };
    match name {
        Some(name) => out.put(name, value),
        None => out.push(value),
    };
}

pub(crate) fn table_of(arguments: &Arguments) -> TableBuilder {
    let mut table = TableBuilder::default();
    arguments.iter().for_each(|(name, json)| put_json(Some(name), json, &mut table));
    table
}

pub(crate) fn json_of(value: Value<'_>) -> Json {
    match value {
        Value::Void => Json::Null,
        Value::Bool(it) => json!(it),
        Value::Integer(it, _) => json!(it),
        Value::Float(it) => json!(it),
        Value::Double(it) => json!(it),
        Value::Array(items) => items.map(json_of).collect(),
        Value::Table(table) => Json::Object(arguments_of(table.encoded())),
        other => json!(String::from_utf8_lossy(&other.plain().unwrap_or_default())),
    }
}

/// Converts an encoded field table to JSON, without the fields that the broker has added for itself.
pub(crate) fn arguments_of(table: &[u8]) -> Arguments {
    topology::table(table)
        .filter(|it| topology::MARKS.iter().all(|mark| it.0 != mark.as_bytes()))
        .map(|(name, value)| (String::from_utf8_lossy(name).into_owned(), json_of(value)))
        .collect()
}

impl From<&topology::Exchange> for ExchangeDefinition {
    fn from(it: &topology::Exchange) -> ExchangeDefinition {
        ExchangeDefinition {
            vhost: it.name.host.to_string(),
            name: it.name.local.to_string(),
            kind: it.kind.name().to_owned(),
            durable: it.is_durable,
            auto_delete: it.is_auto_delete,
            internal: it.is_internal,
            arguments: arguments_of(&it.arguments),
        }
    }
}

impl From<&topology::Declaration> for QueueDefinition {
    fn from(it: &topology::Declaration) -> QueueDefinition {
        let vhost = it.name.host.to_string();
        let name = it.name.local.to_string();
        QueueDefinition {
            vhost,
            name,
            durable: it.is_durable,
            auto_delete: it.is_auto_delete,
            arguments: arguments_of(&it.arguments),
        }
    }
}

impl From<&topology::Binding> for BindingDefinition {
    fn from(it: &topology::Binding) -> BindingDefinition {
        let (kind, destination) = match &it.target {
            Target::Queue(name) => ("queue", name),
            Target::Exchange(name) => ("exchange", name),
        };
        BindingDefinition {
            vhost: it.source.host.to_string(),
            source: it.source.local.to_string(),
            destination: destination.to_string(),
            destination_type: kind.to_owned(),
            routing_key: it.key.to_string(),
            arguments: arguments_of(&it.arguments),
        }
    }
}

impl BindingDefinition {
    pub(super) fn target(&self) -> Result<Target> {
        match self.destination_type.as_str() {
            "queue" => Ok(Target::Queue(self.destination.as_str().into())),
            "exchange" => Ok(Target::Exchange(self.destination.as_str().into())),
            _ => Err(Kind::Invalid.because("destination_type is queue or exchange")),
        }
    }
}

/// Reads the field `tags` of an entry. RabbitMQ writes it as a list, and before version 3.9 as one comma-separated string.
pub(crate) fn tags_in(entry: &Json) -> Vec<&str> {
    let listed = entry["tags"].as_array().into_iter().flatten().filter_map(Json::as_str);
    let all = listed.chain(entry["tags"].as_str()).flat_map(|it| it.split(','));
    all.map(str::trim).filter(|it| !it.is_empty()).collect()
}

/// Reads a definition. Some tools write null or an empty list for no arguments.
pub(crate) fn read<T: serde::de::DeserializeOwned>(mut entry: Json) -> Result<T> {
    let fields =
        entry.as_object_mut().ok_or_else(|| Kind::Invalid.because("it is no JSON object"))?;
    fields.retain(|name, it| !(it.is_null() || (name == "arguments" && *it == json!([]))));
    serde_json::from_value(entry).map_err(|it| Kind::Invalid.because(it))
}

/// Each of these methods returns whether it has changed the topology.
impl AmqpAgent {
    /// Declares an exchange.
    pub async fn declare_exchange(&self, exchange: &ExchangeDefinition) -> Result<bool> {
        let connection = self.operate(&exchange.vhost)?;
        let arguments = table_of(&exchange.arguments);
        let is_durable = exchange.durable;
        let is_auto_delete = exchange.auto_delete;
        let is_internal = exchange.internal;
        connection
            .declare_exchange(NewExchange {
                name: &exchange.name,
                kind: &exchange.kind,
                is_durable,
                is_auto_delete,
                is_internal,
                arguments: arguments.table(),
            })
            .await
    }

    /// Declares a queue.
    pub async fn declare_queue(&self, queue: &QueueDefinition) -> Result<bool> {
        Kind::Invalid.unless(!queue.name.is_empty(), "a queue needs a name")?;
        let connection = self.operate(&queue.vhost)?;
        let arguments = table_of(&queue.arguments);
        let new = NewQueue {
            name: &queue.name,
            is_durable: queue.durable,
            is_exclusive: false,
            is_auto_delete: queue.auto_delete,
            arguments: arguments.table(),
        };
        let (_, is_new) = connection.declare_queue(new).await?;
        Ok(is_new)
    }

    /// Adds a binding, or removes it.
    pub async fn set_binding(&self, binding: &BindingDefinition, is_wanted: bool) -> Result<bool> {
        self.operate(&binding.vhost)?
            .set_binding(
                &binding.source,
                &binding.routing_key,
                binding.target()?,
                table_of(&binding.arguments).table(),
                is_wanted,
            )
            .await
    }
}
