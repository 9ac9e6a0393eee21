//! Exchanges, queues and bindings in the JSON of RabbitMQ's definitions file.

use crate::agent::AmqpAgent;
use broker::topology::{self, DEFAULT_HOST, Target};
use fields::{TableBuilder, Value};
use gateway::{Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};

use crate::session::connection::{BindingChange, NewExchange, NewQueue};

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

/// Appends a JSON value to an AMQP field table: as a field if it has a `name`, and otherwise as an
/// item of an array.
fn append_json_value(name: Option<&str>, json: &Json, out: &mut TableBuilder) {
    let mut nested = TableBuilder::default();
    let value = match json {
        Json::Null => Value::Void,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => number.as_i64().map_or_else(
            || Value::Double(number.as_f64().unwrap_or_default()),
            Value::long,
        ),
        Json::String(text) => Value::text(text),
        Json::Array(items) => {
            items
                .iter()
                .for_each(|item| append_json_value(None, item, &mut nested));
            nested.array()
        }
        Json::Object(entries) => {
            nested = json_to_table(entries);
            Value::Table(nested.table())
        }
    };
    match name {
        Some(name) => out.put(name, value),
        None => out.push(value),
    };
}

pub(crate) fn json_to_table(arguments: &Arguments) -> TableBuilder {
    let mut table = TableBuilder::default();
    arguments
        .iter()
        .for_each(|(name, json)| append_json_value(Some(name), json, &mut table));
    table
}

/// Converts a value of an AMQP field table to JSON. A type that JSON lacks becomes a string.
pub(crate) fn field_to_json(value: Value<'_>) -> Json {
    match value {
        Value::Void => Json::Null,
        Value::Bool(flag) => json!(flag),
        Value::Integer(integer, _) => json!(integer),
        Value::Float(float) => json!(float),
        Value::Double(double) => json!(double),
        Value::Array(items) => items.map(field_to_json).collect(),
        Value::Table(table) => Json::Object(table_to_json(table.encoded())),
        other => json!(String::from_utf8_lossy(
            &other.to_untyped_bytes().unwrap_or_default()
        )),
    }
}

/// Converts an encoded field table to JSON, without the fields that the broker has added for
/// itself.
pub(crate) fn table_to_json(table: &[u8]) -> Arguments {
    topology::parse_table(table)
        .filter(|(name, _)| {
            topology::INTERNAL_ARGUMENTS
                .iter()
                .all(|internal| *name != internal.as_bytes())
        })
        .map(|(name, value)| {
            (
                String::from_utf8_lossy(name).into_owned(),
                field_to_json(value),
            )
        })
        .collect()
}

impl From<&topology::Exchange> for ExchangeDefinition {
    fn from(exchange: &topology::Exchange) -> ExchangeDefinition {
        ExchangeDefinition {
            vhost: exchange.name.host.to_string(),
            name: exchange.name.local.to_string(),
            kind: exchange.kind.name().to_owned(),
            durable: exchange.is_durable,
            auto_delete: exchange.is_auto_delete,
            internal: exchange.is_internal,
            arguments: table_to_json(&exchange.arguments),
        }
    }
}

impl From<&topology::QueueDeclaration> for QueueDefinition {
    fn from(declaration: &topology::QueueDeclaration) -> QueueDefinition {
        let vhost = declaration.name.host.to_string();
        let name = declaration.name.local.to_string();
        QueueDefinition {
            vhost,
            name,
            durable: declaration.is_durable,
            auto_delete: declaration.is_auto_delete,
            arguments: table_to_json(&declaration.arguments),
        }
    }
}

impl From<&topology::Binding> for BindingDefinition {
    fn from(binding: &topology::Binding) -> BindingDefinition {
        let (destination_type, destination) = match &binding.target {
            Target::Queue(name) => ("queue", name),
            Target::Exchange(name) => ("exchange", name),
        };
        BindingDefinition {
            vhost: binding.source.host.to_string(),
            source: binding.source.local.to_string(),
            destination: destination.to_string(),
            destination_type: destination_type.to_owned(),
            routing_key: binding.key.to_string(),
            arguments: table_to_json(&binding.arguments),
        }
    }
}

impl BindingDefinition {
    pub(super) fn parse_target(&self) -> Result<Target> {
        match self.destination_type.as_str() {
            "queue" => Ok(Target::Queue(self.destination.as_str().into())),
            "exchange" => Ok(Target::Exchange(self.destination.as_str().into())),
            _ => Err(Kind::Invalid.error("destination_type is queue or exchange")),
        }
    }
}

/// Reads the field `tags` of an entry. RabbitMQ writes it as a list, and before version 3.9 as one
/// comma-separated string.
pub(crate) fn parse_tags(entry: &Json) -> Vec<&str> {
    let list_items = entry["tags"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Json::as_str);
    let tags = list_items
        .chain(entry["tags"].as_str())
        .flat_map(|tags| tags.split(','));
    tags.map(str::trim).filter(|tag| !tag.is_empty()).collect()
}

/// Deserializes a JSON object of a RabbitMQ definitions file. Null fields and an empty list of
/// arguments count as absent, because some tools write those for no arguments.
pub(crate) fn parse_definition<T: serde::de::DeserializeOwned>(mut entry: Json) -> Result<T> {
    let fields = entry
        .as_object_mut()
        .ok_or_else(|| Kind::Invalid.error("it is no JSON object"))?;
    fields.retain(|name, value| !(value.is_null() || (name == "arguments" && *value == json!([]))));
    serde_json::from_value(entry).map_err(|error| Kind::Invalid.error(error))
}

/// Each of these methods returns whether it has changed the topology.
impl AmqpAgent {
    /// Declares an exchange for an operator. Returns whether it is new.
    pub async fn declare_exchange(&self, exchange: &ExchangeDefinition) -> Result<bool> {
        let connection = self.connect_as_operator(&exchange.vhost)?;
        let arguments = json_to_table(&exchange.arguments);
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

    /// Declares a queue for an operator. Returns whether it is new.
    pub async fn declare_queue(&self, queue: &QueueDefinition) -> Result<bool> {
        Kind::Invalid.ensure(!queue.name.is_empty(), "a queue needs a name")?;
        let connection = self.connect_as_operator(&queue.vhost)?;
        let arguments = json_to_table(&queue.arguments);
        let new_queue = NewQueue {
            name: &queue.name,
            is_durable: queue.durable,
            is_exclusive: false,
            is_auto_delete: queue.auto_delete,
            arguments: arguments.table(),
        };
        let (_, is_new) = connection.declare_queue(new_queue).await?;
        Ok(is_new)
    }

    /// Adds or removes a binding for an operator. Returns whether the topology has changed.
    pub async fn set_binding(
        &self,
        binding: &BindingDefinition,
        change: BindingChange,
    ) -> Result<bool> {
        self.connect_as_operator(&binding.vhost)?
            .set_binding(
                &binding.source,
                &binding.routing_key,
                binding.parse_target()?,
                json_to_table(&binding.arguments).table(),
                change,
            )
            .await
    }
}
