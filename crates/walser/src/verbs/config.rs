//! `walser config list|explain`: the registry of settings, and what a broker says they are.

pub(super) mod risks;
mod set;

use std::collections::BTreeMap;

use broker::config::{self, ConfigKey, Scope, Update};
use client::{ClientError, Cluster};
use serde_json::{Value, json};
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
};
use wire::{ErrorCode, Str};

use super::connect;
use crate::cli::{ConfigVerb, ExplainArgs, ListKeysArgs, OutputFormat, ResourceArgs};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, Rows};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// The source of a value that nothing set.
const DEFAULT: i8 = 5;

/// The topic settings that together decide what an acknowledgement guarantees.
const ACKNOWLEDGING: [&str; 3] = ["durability", "flush.messages", "flush.ms"];

#[env::boxed(?Send)]
pub(crate) async fn run(verb: ConfigVerb) -> Result<(), Failure> {
    match verb {
        ConfigVerb::List(args) => list(&args).await,
        ConfigVerb::Explain(args) => explain(&args).await,
        ConfigVerb::Set(args) => set::run(&args).await,
    }
}

/// Prints the current settings of the resource that `args` name. Without a resource, prints all known settings with their defaults.
async fn list(args: &ListKeysArgs) -> Result<(), Failure> {
    let Some((kind, name)) = resource(&args.resource) else {
        let mut rows = Rows::new(&["setting", "scope", "type", "default", "change"]);
        for key in Scope::ALL.into_iter().flat_map(Scope::keys) {
            rows.push([
                json!(key.name),
                json!(key.scope.name()),
                json!(key.value_type.name()),
                json!(default_text(key)),
                json!(update_text(key)),
            ]);
        }
        return Ok(rows.print(args.remote.output)?);
    };

    let cluster = connect(&args.remote).await?;
    let found = ask(&cluster, kind, &[&name], None).await?;
    let mut rows = Rows::new(&["setting", "value", "from"]);
    for entry in found.into_iter().flat_map(|(_, entries)| entries) {
        rows.push([
            json!(*entry.name),
            json!(entry.value.as_deref()),
            json!(source_text(entry.config_source)),
        ]);
    }
    Ok(rows.print(args.remote.output)?)
}

/// Prints the documentation of a setting, and its value on the running broker or on the given topic or broker.
async fn explain(args: &ExplainArgs) -> Result<(), Failure> {
    let rows = config::rows(&args.key).map_err(|error| Failure::not_found(error.to_string()))?;
    let mut acknowledged = None;
    let mut in_force = None;
    let live = match resource(&args.resource) {
        None => {
            in_force = Some(LiveValues::ask(args, &rows).await);
            None
        }
        Some((kind, name)) => {
            let cluster = connect(&args.remote).await?;
            if kind == TOPIC && ACKNOWLEDGING.contains(&args.key.as_str()) {
                acknowledged = acknowledged_text(&cluster, &name).await?;
            }
            let found = ask(&cluster, kind, &[&name], Some(&args.key)).await?;
            let entry = found.into_iter().flat_map(|(_, entries)| entries).next();
            let entry = entry.ok_or_else(|| {
                Failure::not_found(format!("the broker has no setting '{}' there", args.key))
            })?;
            Some(entry)
        }
    };

    match args.remote.output {
        OutputFormat::Json => {
            let mut documents: Vec<Value> = rows.iter().map(|key| key_json(key)).collect();
            // Some settings have the same name for a broker and for a topic.
            let scope = if args.resource.topic.is_some() { Scope::Topic } else { Scope::Broker };
            let asked_row = rows.iter().position(|key| key.scope == scope).unwrap_or(0);
            if let (Some(entry), Some(document)) = (&live, documents.get_mut(asked_row)) {
                document["value"] = json!(entry.value.as_deref());
                document["from"] = json!(source_text(entry.config_source));
                if let Some(acknowledged) = &acknowledged {
                    document["acknowledged"] = json!(acknowledged);
                }
            }

            if let Some(LiveValues::Known { values, .. }) = &in_force {
                for (document, found) in documents.iter_mut().zip(values) {
                    document["value"] = json!(found.value);
                    document["from"] = json!(found.from);
                }
            }
            Ok(output::print_json(&Value::Array(documents))?)
        }
        OutputFormat::Table => {
            let mut text: Vec<String> = rows.iter().map(|key| key_text(key)).collect();
            if let Some(in_force) = &in_force {
                in_force.add_to(&mut text);
            }
            text.extend(live.as_ref().map(live_text));
            text.extend(acknowledged.map(|how| format!("records are acknowledged {how}\n")));
            Ok(output::print(&text.join("\n"))?)
        }
    }
}

/// What a running broker reports for the setting that is being explained.
enum LiveValues {
    /// One value for each row that is explained.
    Known { broker: String, values: Vec<LiveValue> },
    /// No broker has answered, for this reason.
    Unknown(String),
}

/// A value and where it comes from.
struct LiveValue {
    value: Option<String>,
    from: String,
}

impl LiveValues {
    async fn ask(args: &ExplainArgs, rows: &[&'static ConfigKey]) -> LiveValues {
        match LiveValues::try_ask(args, rows).await {
            Ok(known) => known,
            Err(failure) if failure.meaning == ExitMeaning::Unreachable => {
                LiveValues::Unknown(format!(
                    "no broker answers at {}, which would say what is in force",
                    args.remote.bootstrap_server
                ))
            }
            Err(failure) => LiveValues::Unknown(failure.lines.join("; ")),
        }
    }

    /// Asks the cluster's first broker for its current values of the settings in `rows`.
    async fn try_ask(
        args: &ExplainArgs,
        rows: &[&'static ConfigKey],
    ) -> Result<LiveValues, Failure> {
        let cluster = connect(&args.remote).await?;
        let info = cluster.info();
        let node =
            info.brokers.first().ok_or_else(|| Failure::failed("the cluster has no broker"))?;
        let found = ask(&cluster, BROKER, &[&node.id.to_string()], None).await?;
        let entries: Vec<_> = found.into_iter().flat_map(|(_, entries)| entries).collect();
        Ok(LiveValues::Known {
            broker: format!("broker {} at {}:{}", node.id, node.host, node.port),
            values: rows.iter().map(|key| LiveValue::of(key, &entries)).collect(),
        })
    }

    /// Appends each value to the explanation of its row. Without values, adds the reason as a paragraph.
    fn add_to(&self, rows: &mut Vec<String>) {
        match self {
            LiveValues::Known { broker, values } => {
                for (row, found) in rows.iter_mut().zip(values) {
                    let value = found.value.as_deref().unwrap_or("not set");
                    row.push_str(&format!("  in force     {value} ({}; {broker})\n", found.from));
                }
            }
            LiveValues::Unknown(why) => rows.push(format!("{why}\n")),
        }
    }
}

impl LiveValue {
    /// Finds the value of `key` among a broker's `entries`. A topic or group setting has the value of the strongest broker setting that
    /// gives its default.
    fn of(key: &ConfigKey, entries: &[DescribeConfigsResourceResult]) -> LiveValue {
        let entry = |name: &str| entries.iter().find(|entry| *entry.name == *name);
        if key.scope == Scope::Broker {
            let entry = entry(key.name);
            // An unset key such as log.retention.ms takes its value from a synonym such as log.retention.hours.
            let is_first_default =
                |it: &&ConfigKey| it.synonyms.len() > 1 && it.synonyms[0].name == key.name;
            if entry.is_some_and(|it| it.value.is_none())
                && let Some(of_topics) = Scope::Topic.keys().iter().find(is_first_default)
            {
                return LiveValue::of(of_topics, entries);
            }

            let from = entry.map_or("unknown", |entry| source_text(entry.config_source));
            return LiveValue {
                value: entry.and_then(|entry| entry.value.as_deref().map(str::to_owned)),
                from: from.to_owned(),
            };
        }

        let candidates = || {
            key.synonyms.iter().filter_map(|synonym| {
                let entry = entry(synonym.name)?;
                Some((synonym, entry, entry.value.as_deref()?))
            })
        };

        let set = candidates().find(|(_, entry, _)| entry.config_source != DEFAULT);
        match set.or_else(|| candidates().next()) {
            Some((synonym, entry, value)) => LiveValue {
                value: Some(synonym.scaled(value)),
                from: format!("{}={value}, {}", synonym.name, source_text(entry.config_source)),
            },
            None => LiveValue {
                value: key.default.map(str::to_owned),
                from: source_text(DEFAULT).to_owned(),
            },
        }
    }
}

/// Describes in words when a record of `topic` is acknowledged. `None` if the broker reports no known durability.
async fn acknowledged_text(cluster: &Cluster, topic: &str) -> Result<Option<String>, Failure> {
    let mut values = Vec::new();
    for key in ACKNOWLEDGING {
        let found = topic_values(cluster, &[topic], key).await?;
        values.push(found.into_values().next().unwrap_or_default());
    }
    Ok(match values.as_slice() {
        [durability, messages, ms] => config::acknowledgement(durability, messages, ms),
        _ => None,
    })
}

/// The resource type and name that `--topic` or `--broker` selects, for `DescribeConfigs`.
fn resource(args: &ResourceArgs) -> Option<(i8, String)> {
    match (&args.topic, args.broker) {
        (Some(topic), _) => Some((TOPIC, topic.clone())),
        (None, Some(id)) => Some((BROKER, id.to_string())),
        (None, None) => None,
    }
}

/// The value of one setting of many topics in one request; topics that have none are left out.
pub(super) async fn topic_values(
    cluster: &Cluster,
    topics: &[&str],
    key: &str,
) -> Result<BTreeMap<String, String>, Failure> {
    let found = ask(cluster, TOPIC, topics, Some(key)).await?;
    let value = |entries: Vec<DescribeConfigsResourceResult>| {
        entries.into_iter().next().and_then(|entry| entry.value).map(String::from)
    };
    Ok(found.into_iter().filter_map(|(name, entries)| Some((name, value(entries)?))).collect())
}

/// Describes the resources `names` of the type `kind`: the setting `key` or all settings, with their synonyms.
/// With one name, a refusal is an error. With several, the refused ones are left out.
async fn ask(
    cluster: &Cluster,
    kind: i8,
    names: &[&str],
    key: Option<&str>,
) -> Result<Vec<(String, Vec<DescribeConfigsResourceResult>)>, Failure> {
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let resource = |name: &&str| DescribeConfigsResource {
        resource_type: kind,
        resource_name: Str::from(*name),
        configuration_keys: key.map(|key| vec![Str::from(key)]),
    };
    let request = DescribeConfigsRequest {
        resources: names.iter().map(resource).collect(),
        include_synonyms: true,
        include_documentation: false,
    };

    // Only a broker itself can describe its settings.
    let broker_id =
        if kind == BROKER { names.first().and_then(|id| id.parse().ok()) } else { None };
    let connection = match broker_id {
        Some(id) => cluster.node(id).await.map_err(|error| match error {
            ClientError::UnknownNode { .. } => Failure::not_found(format!(
                "there is no broker with the number {id}; leave out --broker for all settings"
            )),
            other => other.into(),
        })?,
        None => cluster.any().await?,
    };

    let response = connection.send(&request).await?;
    let mut found = Vec::new();
    for result in response.results {
        match ErrorCode::from_wire(result.error_code) {
            ErrorCode::None => found.push((result.resource_name.to_string(), result.configs)),
            // One of several topics may have been deleted meanwhile.
            _ if names.len() > 1 => {}
            ErrorCode::UnknownTopicOrPartition => {
                let topic = result.resource_name.to_string();
                return Err(ClientError::UnknownTopic { topic }.into());
            }
            code => {
                return Err(ClientError::Broker {
                    api: "DescribeConfigs",
                    subject: result.resource_name.to_string(),
                    code,
                    message: result.error_message.map(String::from),
                }
                .into());
            }
        }
    }
    Ok(found)
}

/// Where a value comes from, by the protocol's numbers.
fn source_text(source: i8) -> &'static str {
    match source {
        1 => "topic",
        2 => "this broker, at run time",
        3 => "all brokers, at run time",
        4 => "file, environment or flag",
        DEFAULT => "default",
        _ => "unknown",
    }
}

fn default_text(key: &ConfigKey) -> Option<String> {
    match key.scope {
        Scope::Broker => key.default.map(str::to_owned),
        _ if key.default.is_some() => key.default.map(str::to_owned),
        Scope::Topic | Scope::Group => {
            let names: Vec<&str> = key.synonyms.iter().map(|synonym| synonym.name).collect();
            Some(format!("broker's {}", names.join(" or ")))
        }
    }
}

fn update_text(key: &ConfigKey) -> &'static str {
    match key.update {
        Update::Live => "live",
        Update::Restart => "at start",
    }
}

fn key_json(key: &ConfigKey) -> Value {
    json!({
        "setting": key.name,
        "scope": key.scope.name(),
        "type": key.value_type.name(),
        "default": key.default,
        "default_from": key.synonyms.iter().map(|synonym| synonym.name).collect::<Vec<_>>(),
        "values": key.valid_words(),
        "change": update_text(key),
        "importance": key.importance.name(),
        "environment": key.variable(),
        "differs_from_kafka": key.differs,
        "documentation": key.doc,
    })
}

/// Describes a setting for a person: its documentation, type, default, and how it can be changed.
fn key_text(key: &ConfigKey) -> String {
    let mut lines = vec![
        format!("{} ({} setting)", key.name, key.scope.name()),
        format!("  {}", key.doc),
        format!("  type         {}: {}", key.value_type.name(), key.valid_words()),
        format!("  default      {}", default_text(key).as_deref().unwrap_or("none")),
        format!("  change       {}", update_text(key)),
        format!("  importance   {}", key.importance.name()),
    ];

    lines.extend(key.variable().map(|variable| format!("  environment  {variable}")));
    lines.extend(key.differs.map(|how| format!("  differs      {how}")));
    lines.push(String::new());
    lines.join("\n")
}

/// Formats the current value of a setting and its source, followed by a line for each synonym.
fn live_text(entry: &DescribeConfigsResourceResult) -> String {
    let mut text = format!(
        "is {} ({})\n",
        entry.value.as_deref().unwrap_or("not shown"),
        source_text(entry.config_source)
    );
    for synonym in &entry.synonyms {
        text.push_str(&format!(
            "  {}={} ({})\n",
            synonym.name,
            synonym.value.as_deref().unwrap_or("not shown"),
            source_text(synonym.source)
        ));
    }
    text
}
