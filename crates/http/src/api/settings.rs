//! The settings of a topic, a group or a node, and the preview of a change.

use std::collections::BTreeMap;

use broker::NodeId;
use broker::config::{DescribedConfig, Scope, Source, is_without_effect, lookup};
use gateway::SettingsTarget;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page::List;
use crate::call::Call;
use crate::error::{Result, invalid};
use crate::exchange::Json;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Setting {
    name: String,
    value: Option<String>,
    /// The value that applies if the override is removed.
    default: Option<String>,
    source: SettingSource,
    read_only: bool,
    secret: bool,
    doc: &'static str,
}

/// `start` stands for a node's file, environment and flags.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum SettingSource {
    Topic,
    Group,
    Node,
    Cluster,
    Start,
    Default,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewSettings {
    /// Null removes a setting.
    changes: BTreeMap<String, Option<String>>,
    /// Only checks the changes and shows their effect.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct SettingChanges {
    dry_run: bool,
    changes: Vec<SettingChange>,
}

#[derive(Serialize, JsonSchema)]
struct SettingChange {
    name: String,
    before: Option<String>,
    after: Option<String>,
    warning: Option<&'static str>,
}

/// The topic, group or node in the path, whose settings the request is about.
fn settings_owner(call: &Call) -> Result<SettingsTarget<'_>> {
    Ok(
        match call
            .path_params
            .first()
            .map(|(parameter, name)| (parameter.as_str(), name.as_str()))
        {
            // The topic has to exist.
            Some(("topic", name)) => call.path_topic().map(|_| SettingsTarget::Topic(name))?,
            Some(("group", name)) => SettingsTarget::Group(name),
            _ => SettingsTarget::Node(NodeId(call.integer_path_param("node")?)),
        },
    )
}

/// Lists the settings of a topic, a group or a node, each with the value that applies if its
/// override is removed.
async fn settings_of(call: &Call, owner: SettingsTarget<'_>) -> Result<Vec<Setting>> {
    let config = call.gateway().config();
    let no_overrides = BTreeMap::new();
    let (effective, inherited) = match owner {
        SettingsTarget::Topic(name) => (
            call.agent.topic_settings(name)?,
            config.describe_topic(&no_overrides),
        ),
        SettingsTarget::Group(name) => (
            call.agent.group_settings(name)?,
            config.describe_group(&no_overrides),
        ),
        SettingsTarget::Node(node) => return node_settings(call, node).await,
    };
    let to_setting = |(effective, inherited): (DescribedConfig, DescribedConfig)| Setting {
        name: effective.name.to_owned(),
        default: match (effective.is_default, effective.name) {
            (true, _) => effective.value.clone(),
            // This default depends on the number of replicas.
            (_, "min.insync.replicas") if inherited.is_default => {
                call.path_topic().ok().map(|topic| {
                    broker::config::default_min_in_sync(topic.replication_factor(0)).to_string()
                })
            }
            _ => inherited.value,
        },
        value: effective.value,
        source: setting_source(effective.source.wire_code()),
        read_only: false,
        secret: effective.sensitive,
        doc: effective.documentation,
    };
    Ok(effective
        .into_iter()
        .zip(inherited)
        .map(to_setting)
        .collect())
}

/// Lists the settings of a node, each with the value that applies if its dynamic one is removed.
/// That is the first fitting synonym, because DescribeConfigs lists them in the order of
/// precedence.
async fn node_settings(call: &Call, node: NodeId) -> Result<Vec<Setting>> {
    let result = call.agent.node_settings(node).await?;
    let settings = result.configs.into_iter().map(|config| {
        // A read-only setting is compared with Walser's default.
        let is_fallback = |source| {
            if config.read_only {
                source == Source::Default.wire_code()
            } else {
                source != Source::DynamicBroker.wire_code()
            }
        };
        Setting {
            name: config.name.to_string(),
            value: config.value.map(String::from),
            default: config
                .synonyms
                .into_iter()
                .find(|synonym| is_fallback(synonym.source))
                .and_then(|synonym| synonym.value)
                .map(String::from),
            source: setting_source(config.config_source),
            read_only: config.read_only,
            secret: config.is_sensitive,
            doc: lookup(Scope::Broker, &config.name).map_or("", |key| key.doc),
        }
    });
    Ok(settings.collect())
}

/// Maps Kafka's `ConfigSource` number to the API's name.
fn setting_source(kafka_number: i8) -> SettingSource {
    match kafka_number {
        1 => SettingSource::Topic,
        2 => SettingSource::Node,
        3 => SettingSource::Cluster,
        4 => SettingSource::Start,
        8 => SettingSource::Group,
        _ => SettingSource::Default,
    }
}

pub(crate) async fn list_settings(call: Call, (): ()) -> Result<Json<List<Setting>>> {
    Ok(Json(List {
        items: settings_of(&call, settings_owner(&call)?).await?,
    }))
}

/// Changes the settings of the topic, group or node in the path, or only validates the changes in a
/// dry run. Returns each value before and after, with any warning.
pub(crate) async fn change_settings(
    call: Call,
    Json(request): Json<NewSettings>,
) -> Result<Json<SettingChanges>> {
    let owner = settings_owner(&call)?;
    let settings = settings_of(&call, owner).await?;
    let mut changes = Vec::new();
    for (name, value) in &request.changes {
        let Some(current) = settings.iter().find(|setting| setting.name == *name) else {
            let hint = broker::config::nearest_name(owner.scope(), &format!("{name:.100}"))
                .map(|nearest| format!(" Did you mean {nearest}?"));
            return Err(invalid(format!(
                "There is no {} setting '{name}'.{}",
                owner.scope().name(),
                hint.unwrap_or_default()
            )));
        };

        let after = if current.secret {
            None
        } else {
            value
                .as_deref()
                .or(current.default.as_deref())
                .map(str::trim)
        };
        let warning = after.and_then(|after| {
            change_warning(name, current.value.as_deref().unwrap_or_default(), after)
        });
        changes.push(SettingChange {
            name: name.clone(),
            before: current.value.clone(),
            after: after.map(str::to_owned),
            warning,
        });
    }

    call.agent
        .change_settings(owner, &request.changes, request.dry_run)
        .await?;
    if let SettingsTarget::Node(node) = owner
        && !request.dry_run
        // The change is stored, so a failed read must not fail the request.
        && let Ok(effective_settings) = node_settings(&call, node).await
    {
        for (change, value) in changes.iter_mut().zip(request.changes.values()) {
            // For a setting that all nodes share, the cluster's value overrides the node's own.
            let is_overridden = |setting: &&Setting| {
                setting.name == change.name && !matches!(setting.source, SettingSource::Node)
            };
            if value.is_some()
                && let Some(effective) = effective_settings.iter().find(is_overridden)
            {
                change.after.clone_from(&effective.value);
                change.warning =
                    Some("The change is stored, but the node uses the cluster's value.");
            }
        }
    }
    Ok(Json(SettingChanges {
        dry_run: request.dry_run,
        changes,
    }))
}

/// A warning for a change of the setting `name` that can lose records, or has no effect. `None` for
/// a harmless one.
fn change_warning(name: &str, before: &str, after: &str) -> Option<&'static str> {
    // A negative limit means none.
    let limit = |text: &str| text.parse::<u64>().unwrap_or(u64::MAX);
    let gains = |word| after.contains(word) && !before.contains(word);
    Some(match name.trim_start_matches("log.") {
        "retention.ms" | "retention.bytes" if limit(after) < limit(before) => {
            "Records beyond the new limit will be deleted."
        }
        "cleanup.policy" if gains("delete") => "Retention will delete old records.",
        "cleanup.policy" if gains("compact") => "Only the newest record of each key will be kept.",
        "durability" if gains("relaxed") => "A loss of power can take acknowledged records.",
        "unclean.leader.election.enable" if gains("true") => {
            "An election can lose acknowledged records."
        }
        "min.insync.replicas" if limit(after) < limit(before) => {
            "Records can be acknowledged with fewer copies."
        }
        _ if !broker::config::unmapped_topics(name, before, after).is_empty() => {
            "Waiting MQTT messages of a topic that loses its prefix will be dropped."
        }
        _ if is_without_effect(name, after) => "This setting has no effect in Walser.",
        _ => return None,
    })
}
