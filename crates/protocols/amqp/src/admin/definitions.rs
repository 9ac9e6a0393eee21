//! Exchanges, queues and bindings in the JSON of RabbitMQ's definitions file, and the import of such a file.

use crate::agent::AmqpAgent;
use broker::topology::{self, DEFAULT_HOST, Target};
use fields::{TableBuilder, Value};
use futures_util::{StreamExt, stream};
use gateway::{Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};

use crate::session::connection::{NewExchange, NewQueue};

/// Declarations that are under way at a time. The quorum commits them together.
const PARALLEL_MAX: usize = 64;
/// What a file can have, and the import leaves out.
const LEFT_OUT: [&str; 6] =
    ["users", "permissions", "topic_permissions", "policies", "parameters", "global_parameters"];

/// The arguments of a declaration.
pub type Arguments = Map<String, Json>;

fn default_host() -> String {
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
    /// `direct`, `fanout`, `topic` or `headers`.
    #[serde(rename = "type")]
    pub kind: String,
    /// As its clients declare it.
    #[serde(default = "yes")]
    pub durable: bool,
    /// It goes with its last binding.
    #[serde(default)]
    pub auto_delete: bool,
    /// Only other exchanges send to it.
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
    /// As its clients declare it.
    #[serde(default = "yes")]
    pub durable: bool,
    /// It goes with its last consumer.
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
    /// Its exchange.
    pub source: String,
    /// Where it leads.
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

/// What an import has done.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Imported {
    /// How many virtual hosts, exchanges, queues and bindings are new.
    pub added: usize,
    /// How many existed already.
    pub unchanged: usize,
    /// Why the others were refused.
    pub refused: Vec<String>,
    /// The other sections of the file, with the numbers of their entries.
    pub left_out: Vec<(String, usize)>,
}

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

fn table_of(arguments: &Arguments) -> TableBuilder {
    let mut table = TableBuilder::default();
    arguments.iter().for_each(|(name, json)| put_json(Some(name), json, &mut table));
    table
}

pub(super) fn json_of(value: Value<'_>) -> Json {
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

fn arguments_of(table: &[u8]) -> Arguments {
    topology::table(table)
        .filter(|it| it.0 != topology::PRIORITY_CLASSES.as_bytes())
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
        let (vhost, name) = (it.name.host.to_string(), it.name.local.to_string());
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

/// Each returns whether anything has changed.
impl AmqpAgent {
    /// Declares an exchange.
    pub async fn declare_exchange(&self, it: &ExchangeDefinition) -> Result<bool> {
        let (connection, arguments) = (self.operate(&it.vhost)?, table_of(&it.arguments));
        let (is_durable, is_auto_delete, is_internal) = (it.durable, it.auto_delete, it.internal);
        connection
            .declare_exchange(NewExchange {
                name: &it.name,
                kind: &it.kind,
                is_durable,
                is_auto_delete,
                is_internal,
                arguments: arguments.table(),
            })
            .await
    }

    /// Declares a queue.
    pub async fn declare_queue(&self, it: &QueueDefinition) -> Result<bool> {
        Kind::Invalid.unless(!it.name.is_empty(), "a queue needs a name")?;
        let (connection, arguments) = (self.operate(&it.vhost)?, table_of(&it.arguments));
        let new = NewQueue {
            name: &it.name,
            is_durable: it.durable,
            is_exclusive: false,
            is_auto_delete: it.auto_delete,
            arguments: arguments.table(),
        };
        Ok(connection.declare_queue(new).await?.1)
    }

    /// Adds a binding, or removes it.
    pub async fn set_binding(&self, it: &BindingDefinition, is_wanted: bool) -> Result<bool> {
        let target = match it.destination_type.as_str() {
            "queue" => Target::Queue(it.destination.as_str().into()),
            "exchange" => Target::Exchange(it.destination.as_str().into()),
            _ => return Err(Kind::Invalid.because("destination_type is queue or exchange")),
        };
        self.operate(&it.vhost)?
            .set_binding(
                (&it.source, &it.routing_key, target),
                table_of(&it.arguments).table(),
                is_wanted,
            )
            .await
    }

    /// Declares all that a definitions file has. Entries without a virtual host go into `host`.
    pub async fn import_definitions(&self, mut file: Json, host: &str) -> Result<Imported> {
        const SECTIONS: [&str; 4] = ["vhosts", "exchanges", "queues", "bindings"];
        let is_known = file.is_object() && SECTIONS.iter().any(|it| file[it].is_array());
        Kind::Invalid.unless(is_known, "a definitions file is a JSON object with lists of vhosts, exchanges, queues or bindings")?;
        self.require_service()?;
        let count = |name: &str| {
            Some((name.to_owned(), file[name].as_array()?.len())).filter(|it| it.1 > 0)
        };
        let mut imported = Imported {
            left_out: LEFT_OUT.into_iter().filter_map(count).collect(),
            ..Imported::default()
        };
        for section in SECTIONS {
            let Json::Array(entries) = file[section].take() else { continue };
            let names = Vec::from_iter(entries.iter().map(|it| {
                it["name"].as_str().or(it["source"].as_str()).unwrap_or_default().to_owned()
            }));
            let declaring: Vec<_> =
                entries.into_iter().map(|it| self.import_one(section, it, host)).collect();
            for ((number, name), outcome) in (1..)
                .zip(names)
                .zip(stream::iter(declaring).buffered(PARALLEL_MAX).collect::<Vec<_>>().await)
            {
                match outcome {
                    Ok(true) => imported.added += 1,
                    Ok(false) => imported.unchanged += 1,
                    Err(error) => imported.refused.push(format!(
                        "entry {number} of {section} ({name:.100}): {}",
                        error.message
                    )),
                }
            }
        }
        Ok(imported)
    }

    async fn import_one(&self, section: &str, mut entry: Json, host: &str) -> Result<bool> {
        fn read<T: serde::de::DeserializeOwned>(entry: Json) -> Result<T> {
            serde_json::from_value(entry).map_err(|it| Kind::Invalid.because(it))
        }
        let fields =
            entry.as_object_mut().ok_or_else(|| Kind::Invalid.because("it is no JSON object"))?;
        fields.entry("vhost").or_insert_with(|| json!(host));
        // Some tools write an empty list for no arguments.
        fields.retain(|name, it| name != "arguments" || !(it.is_null() || *it == json!([])));
        if section == "queues" && entry["type"].as_str().is_some_and(|it| it != "classic") {
            let kind = entry["type"].take();
            if let Some(arguments) = entry
                .as_object_mut()
                .and_then(|it| it.entry("arguments").or_insert_with(|| json!({})).as_object_mut())
            {
                arguments.entry("x-queue-type").or_insert(kind);
            }
        }
        match section {
            "vhosts" => self.add_host(&read::<String>(entry["name"].take())?).await,
            // RabbitMQ's own exchanges for logs and traces are in its files.
            "exchanges"
                if entry["name"]
                    .as_str()
                    .is_some_and(|it| it.is_empty() || it.starts_with("amq.")) =>
            {
                Ok(false)
            }
            "exchanges" => self.declare_exchange(&read(entry)?).await,
            "queues" => self.declare_queue(&read(entry)?).await,
            _ => self.set_binding(&read(entry)?, true).await,
        }
    }
}
