//! `walser config list|explain`: the registry of settings, and what a broker says they are.

pub(super) mod risks;
mod set;

use std::collections::BTreeMap;

use broker::config::{self, ConfigKey, Scope, UpdateMode};
use client::{Admin, ClientError, Cluster};
use serde_json::{Value, json};
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
};
use wire::{ErrorCode, Str};

use super::connect;
use crate::cli::{ConfigVerb, ExplainArgs, ListKeysArgs, OutputFormat, ResourceArgs};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, Rows};

const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
/// The source of a value that nothing set.
const DEFAULT_SOURCE: i8 = 5;

/// The topic settings that together decide what an acknowledgement guarantees.
const DURABILITY_KEYS: [&str; 3] = ["durability", "flush.messages", "flush.ms"];

/// Runs a `walser config` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: ConfigVerb) -> Result<(), Failure> {
    match verb {
        ConfigVerb::List(args) => list(&args).await,
        ConfigVerb::Explain(args) => explain(&args).await,
        ConfigVerb::Set(args) => set::run(&args).await,
    }
}

/// Prints the current settings of the resource that `args` name. Without a resource, prints all
/// known settings with their defaults.
async fn list(args: &ListKeysArgs) -> Result<(), Failure> {
    let Some((resource_type, name)) = selected_resource(&args.resource) else {
        let mut rows = Rows::new(&["setting", "scope", "type", "default", "change"]);
        for key in Scope::ALL.into_iter().flat_map(Scope::keys) {
            rows.push([
                json!(key.name),
                json!(key.scope.name()),
                json!(key.value_type.name()),
                json!(describe_default(key)),
                json!(describe_update_mode(key)),
            ]);
        }
        return Ok(rows.print(args.connection.output)?);
    };

    let cluster = connect(&args.connection).await?;
    let entries = describe_configs(&cluster, resource_type, &name, None).await?;
    let mut rows = Rows::new(&["setting", "value", "from"]);
    for entry in entries {
        rows.push([
            json!(*entry.name),
            json!(entry.value.as_deref()),
            json!(describe_source(entry.config_source)),
        ]);
    }
    Ok(rows.print(args.connection.output)?)
}

/// Prints the documentation of a setting, and its current value: on the topic or broker that `args`
/// name, or else on any running broker.
async fn explain(args: &ExplainArgs) -> Result<(), Failure> {
    let definitions = config::find_in_all_scopes(&args.key)
        .map_err(|error| Failure::not_found(error.to_string()))?;
    let mut ack_description = None;
    let mut broker_values = None;
    let resource_entry = match selected_resource(&args.resource) {
        None => {
            broker_values = Some(LiveValues::fetch(args, &definitions).await);
            None
        }
        Some((resource_type, name)) => {
            let cluster = connect(&args.connection).await?;
            if resource_type == TOPIC_RESOURCE && DURABILITY_KEYS.contains(&args.key.as_str()) {
                ack_description = describe_acknowledgement(&cluster, &name).await?;
            }
            let entries = describe_configs(&cluster, resource_type, &name, Some(&args.key)).await?;
            let entry = entries.into_iter().next();
            let entry = entry.ok_or_else(|| {
                Failure::not_found(format!("the broker has no setting '{}' there", args.key))
            })?;
            Some(entry)
        }
    };

    match args.connection.output {
        OutputFormat::Json => {
            let mut documents: Vec<Value> =
                definitions.iter().map(|key| definition_json(key)).collect();
            // Some settings have the same name for a broker and for a topic.
            let scope = if args.resource.topic.is_some() {
                Scope::Topic
            } else {
                Scope::Broker
            };
            let scope_index = definitions
                .iter()
                .position(|key| key.scope == scope)
                .unwrap_or(0);
            if let (Some(entry), Some(document)) = (&resource_entry, documents.get_mut(scope_index))
            {
                document["value"] = json!(entry.value.as_deref());
                document["from"] = json!(describe_source(entry.config_source));
                if let Some(ack_description) = &ack_description {
                    document["acknowledged"] = json!(ack_description);
                }
            }

            if let Some(LiveValues::Known { values, .. }) = &broker_values {
                for (document, live_value) in documents.iter_mut().zip(values) {
                    document["value"] = json!(live_value.value);
                    document["from"] = json!(live_value.source);
                }
            }
            Ok(output::print_json(&Value::Array(documents))?)
        }
        OutputFormat::Table => {
            let mut text: Vec<String> = definitions
                .iter()
                .map(|key| format_definition(key))
                .collect();
            if let Some(broker_values) = &broker_values {
                broker_values.append_to(&mut text);
            }
            text.extend(resource_entry.as_ref().map(format_config_entry));
            text.extend(
                ack_description
                    .map(|description| format!("records are acknowledged {description}\n")),
            );
            Ok(output::print(&text.join("\n"))?)
        }
    }
}

/// What a running broker reports for the setting that is being explained.
enum LiveValues {
    /// One value for each definition of the setting. A name can be defined for brokers and for
    /// topics.
    Known {
        broker: String,
        values: Vec<LiveValue>,
    },
    /// No broker has responded, for this reason.
    Unknown(String),
}

/// A value and where it comes from.
struct LiveValue {
    value: Option<String>,
    source: String,
}

impl LiveValues {
    /// Fetches the current values of `definitions` from a broker. A failure becomes a note, because
    /// the documentation is useful without a broker.
    async fn fetch(args: &ExplainArgs, definitions: &[&'static ConfigKey]) -> LiveValues {
        match LiveValues::try_fetch(args, definitions).await {
            Ok(values) => values,
            Err(failure) if failure.kind == FailureKind::Unreachable => {
                LiveValues::Unknown(format!(
                    "no broker answers at {}, which would say what is in force",
                    args.connection.bootstrap_server
                ))
            }
            Err(failure) => LiveValues::Unknown(failure.messages.join("; ")),
        }
    }

    /// Fetches the current values of the settings in `definitions` from the cluster's first broker.
    async fn try_fetch(
        args: &ExplainArgs,
        definitions: &[&'static ConfigKey],
    ) -> Result<LiveValues, Failure> {
        let cluster = connect(&args.connection).await?;
        let info = cluster.info();
        let node = info
            .brokers
            .first()
            .ok_or_else(|| Failure::failed("the cluster has no broker"))?;
        let entries =
            describe_configs(&cluster, BROKER_RESOURCE, &node.id.to_string(), None).await?;
        Ok(LiveValues::Known {
            broker: format!("broker {} at {}:{}", node.id, node.host, node.port),
            values: definitions
                .iter()
                .map(|key| LiveValue::resolve(key, &entries))
                .collect(),
        })
    }

    /// Appends each setting's current value to its paragraph of documentation. If no broker has
    /// responded, adds the reason as another paragraph.
    fn append_to(&self, paragraphs: &mut Vec<String>) {
        match self {
            LiveValues::Known { broker, values } => {
                for (paragraph, live_value) in paragraphs.iter_mut().zip(values) {
                    let value = live_value.value.as_deref().unwrap_or("not set");
                    paragraph.push_str(&format!(
                        "  in force     {value} ({}; {broker})\n",
                        live_value.source
                    ));
                }
            }
            LiveValues::Unknown(reason) => paragraphs.push(format!("{reason}\n")),
        }
    }
}

impl LiveValue {
    /// Finds the effective value of `key` among a broker's config `entries`. A topic or group
    /// setting takes its value from its synonyms, the broker settings that give its default: the
    /// first one that is set explicitly wins.
    fn resolve(key: &ConfigKey, entries: &[DescribeConfigsResourceResult]) -> LiveValue {
        let entry = |name: &str| entries.iter().find(|entry| *entry.name == *name);
        if key.scope == Scope::Broker {
            let entry = entry(key.name);
            // An unset key such as log.retention.ms takes its value from a synonym such as
            // log.retention.hours.
            let has_key_as_first_synonym = |topic_key: &&ConfigKey| {
                topic_key.synonyms.len() > 1 && topic_key.synonyms[0].name == key.name
            };
            if entry.is_some_and(|entry| entry.value.is_none())
                && let Some(topic_key) = Scope::Topic.keys().iter().find(has_key_as_first_synonym)
            {
                return LiveValue::resolve(topic_key, entries);
            }

            let source = entry.map_or("unknown", |entry| describe_source(entry.config_source));
            return LiveValue {
                value: entry.and_then(|entry| entry.value.as_deref().map(str::to_owned)),
                source: source.to_owned(),
            };
        }

        let candidates = || {
            key.synonyms.iter().filter_map(|synonym| {
                let entry = entry(synonym.name)?;
                Some((synonym, entry, entry.value.as_deref()?))
            })
        };

        let explicit = candidates().find(|(_, entry, _)| entry.config_source != DEFAULT_SOURCE);
        match explicit.or_else(|| candidates().next()) {
            Some((synonym, entry, value)) => LiveValue {
                value: Some(synonym.convert_unit(value)),
                source: format!(
                    "{}={value}, {}",
                    synonym.name,
                    describe_source(entry.config_source)
                ),
            },
            None => LiveValue {
                value: key.default.map(str::to_owned),
                source: describe_source(DEFAULT_SOURCE).to_owned(),
            },
        }
    }
}

/// Describes in words when the broker acknowledges a record of `topic`, from its durability and
/// flush settings. `None` if the broker reports no known durability.
async fn describe_acknowledgement(
    cluster: &Cluster,
    topic: &str,
) -> Result<Option<String>, Failure> {
    let mut values = Vec::new();
    for key in DURABILITY_KEYS {
        let values_by_topic = fetch_topic_setting(cluster, &[topic], key).await?;
        values.push(values_by_topic.into_values().next().unwrap_or_default());
    }
    Ok(match values.as_slice() {
        [durability, flush_messages, flush_ms] => {
            config::describe_acknowledgement(durability, flush_messages, flush_ms)
        }
        _ => None,
    })
}

/// The resource type and name that `--topic` or `--broker` selects, for `DescribeConfigs`.
fn selected_resource(args: &ResourceArgs) -> Option<(i8, String)> {
    match (&args.topic, args.broker) {
        (Some(topic), _) => Some((TOPIC_RESOURCE, topic.clone())),
        (None, Some(id)) => Some((BROKER_RESOURCE, id.to_string())),
        (None, None) => None,
    }
}

/// Fetches the value of the setting `key` for many topics in one request. Topics without a value
/// are left out.
pub(super) async fn fetch_topic_setting(
    cluster: &Cluster,
    topics: &[&str],
    key: &str,
) -> Result<BTreeMap<String, String>, Failure> {
    Ok(Admin::new(cluster).topic_setting(topics, key).await?)
}

/// Sends DescribeConfigs for the resource `name`. Returns the setting `key` or all settings, with
/// their synonyms.
async fn describe_configs(
    cluster: &Cluster,
    resource_type: i8,
    name: &str,
    key: Option<&str>,
) -> Result<Vec<DescribeConfigsResourceResult>, Failure> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name: Str::from(name),
            configuration_keys: key.map(|key| vec![Str::from(key)]),
        }],
        include_synonyms: true,
        include_documentation: false,
    };

    // Only a broker itself can describe its settings.
    let broker_id = name
        .parse()
        .ok()
        .filter(|_| resource_type == BROKER_RESOURCE);
    let broker = match broker_id {
        Some(id) => cluster
            .connect_to_node(id)
            .await
            .map_err(|error| match error {
                ClientError::UnknownNode { .. } => Failure::not_found(format!(
                    "there is no broker with the number {id}; leave out --broker for all settings"
                )),
                other => other.into(),
            })?,
        None => cluster.connect_to_any().await?,
    };

    let Some(result) = broker.send(&request).await?.results.into_iter().next() else {
        return Ok(Vec::new());
    };
    let subject = name.to_owned();
    let error = match ErrorCode::from_wire(result.error_code) {
        ErrorCode::None => return Ok(result.configs),
        ErrorCode::UnknownTopicOrPartition => ClientError::UnknownTopic { topic: subject },
        code => ClientError::Broker {
            api: "DescribeConfigs",
            subject,
            code,
            message: result.error_message.map(String::from),
        },
    };
    Err(error.into())
}

/// Describes a `ConfigSource` code of Kafka's DescribeConfigs response.
fn describe_source(source: i8) -> &'static str {
    match source {
        1 => "topic",
        2 => "this broker, at run time",
        3 => "all brokers, at run time",
        4 => "file, environment or flag",
        DEFAULT_SOURCE => "default",
        _ => "unknown",
    }
}

/// Describes the default of a setting. A topic or group setting without its own default names the
/// broker settings that it inherits.
fn describe_default(key: &ConfigKey) -> Option<String> {
    match key.scope {
        Scope::Broker => key.default.map(str::to_owned),
        _ if key.default.is_some() => key.default.map(str::to_owned),
        Scope::Topic | Scope::Group => {
            let names: Vec<&str> = key.synonyms.iter().map(|synonym| synonym.name).collect();
            Some(format!("broker's {}", names.join(" or ")))
        }
    }
}

fn describe_update_mode(key: &ConfigKey) -> &'static str {
    match key.update {
        UpdateMode::Live => "live",
        UpdateMode::Restart => "at start",
    }
}

/// Converts the definition of a setting to JSON, for `walser config explain`.
fn definition_json(key: &ConfigKey) -> Value {
    json!({
        "setting": key.name,
        "scope": key.scope.name(),
        "type": key.value_type.name(),
        "default": key.default,
        "default_from": key.synonyms.iter().map(|synonym| synonym.name).collect::<Vec<_>>(),
        "values": key.describe_valid_values(),
        "change": describe_update_mode(key),
        "importance": key.importance.name(),
        "environment": key.environment_variable(),
        "differs_from_kafka": key.differs,
        "documentation": key.doc,
    })
}

/// Describes a setting for a person: its documentation, type, default, and how it can be changed.
fn format_definition(key: &ConfigKey) -> String {
    let mut lines = vec![
        format!("{} ({} setting)", key.name, key.scope.name()),
        format!("  {}", key.doc),
        format!(
            "  type         {}: {}",
            key.value_type.name(),
            key.describe_valid_values()
        ),
        format!(
            "  default      {}",
            describe_default(key).as_deref().unwrap_or("none")
        ),
        format!("  change       {}", describe_update_mode(key)),
        format!("  importance   {}", key.importance.name()),
    ];

    lines.extend(
        key.environment_variable()
            .map(|variable| format!("  environment  {variable}")),
    );
    lines.extend(
        key.differs
            .map(|difference| format!("  differs      {difference}")),
    );
    lines.push(String::new());
    lines.join("\n")
}

/// Formats the current value of a setting and its source, followed by a line for each synonym.
fn format_config_entry(entry: &DescribeConfigsResourceResult) -> String {
    let mut text = format!(
        "is {} ({})\n",
        entry.value.as_deref().unwrap_or("not shown"),
        describe_source(entry.config_source)
    );
    for synonym in &entry.synonyms {
        text.push_str(&format!(
            "  {}={} ({})\n",
            synonym.name,
            synonym.value.as_deref().unwrap_or("not shown"),
            describe_source(synonym.source)
        ));
    }
    text
}
