//! The settings of a topic, a group or a node, and the preview of a change.

use std::collections::BTreeMap;

use broker::NodeId;
use broker::config::{DescribedConfig, Scope, Source, is_without_effect, lookup};
use gateway::SettingsOf;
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
fn owner(call: &Call) -> Result<SettingsOf<'_>> {
    Ok(match call.names.first().map(|(part, name)| (part.as_str(), name.as_str())) {
        Some(("topic", name)) => call.topic().map(|_| SettingsOf::Topic(name))?,
        Some(("group", name)) => SettingsOf::Group(name),
        _ => SettingsOf::Node(NodeId(call.number("node")?)),
    })
}

/// Lists the settings of a topic, a group or a node, each with the value that applies if its own is removed.
async fn settings(call: &Call, owner: SettingsOf<'_>) -> Result<Vec<Setting>> {
    let config = call.gateway().config();
    let none = BTreeMap::new();
    let (own, inherited) = match owner {
        SettingsOf::Topic(name) => (call.agent.topic_settings(name)?, config.describe_topic(&none)),
        SettingsOf::Group(name) => (call.agent.group_settings(name)?, config.describe_group(&none)),
        SettingsOf::Node(node) => return node_settings(call, node).await,
    };
    let setting = |(own, inherited): (DescribedConfig, DescribedConfig)| Setting {
        name: own.name.to_owned(),
        default: match (own.is_default, own.name) {
            (true, _) => own.value.clone(),
            // This default depends on the number of replicas.
            (_, "min.insync.replicas") if inherited.is_default => call
                .topic()
                .ok()
                .map(|it| broker::config::default_min_in_sync(it.factor(0)).to_string()),
            _ => inherited.value,
        },
        value: own.value,
        source: source(own.source.kafka_number()),
        read_only: false,
        secret: own.sensitive,
        doc: own.documentation,
    };
    Ok(own.into_iter().zip(inherited).map(setting).collect())
}

/// Lists the settings of a node, each with the value that applies if its dynamic one is removed.
async fn node_settings(call: &Call, node: NodeId) -> Result<Vec<Setting>> {
    let result = call.agent.node_settings(node).await?;
    let settings = result.configs.into_iter().map(|it| {
        // What cannot be changed here is compared with Walser's default.
        let applies = |source| {
            if it.read_only {
                source == Source::Default.kafka_number()
            } else {
                source != Source::DynamicBroker.kafka_number()
            }
        };
        Setting {
            name: it.name.to_string(),
            value: it.value.map(String::from),
            default: it
                .synonyms
                .into_iter()
                .find(|it| applies(it.source))
                .and_then(|it| it.value)
                .map(String::from),
            source: source(it.config_source),
            read_only: it.read_only,
            secret: it.is_sensitive,
            doc: lookup(Scope::Broker, &it.name).map_or("", |key| key.doc),
        }
    });
    Ok(settings.collect())
}

/// Maps Kafka's `ConfigSource` number to the API's name.
fn source(kafka_number: i8) -> SettingSource {
    match kafka_number {
        1 => SettingSource::Topic,
        2 => SettingSource::Node,
        3 => SettingSource::Cluster,
        4 => SettingSource::Start,
        8 => SettingSource::Group,
        _ => SettingSource::Default,
    }
}

pub(crate) async fn show(call: Call, (): ()) -> Result<Json<List<Setting>>> {
    Ok(Json(List { items: settings(&call, owner(&call)?).await? }))
}

/// Changes settings, or only validates the changes in a dry run. Returns each value before and after, with any warning.
pub(crate) async fn change(
    call: Call,
    Json(new): Json<NewSettings>,
) -> Result<Json<SettingChanges>> {
    let owner = owner(&call)?;
    let settings = settings(&call, owner).await?;
    let mut changes = Vec::new();
    for (name, value) in &new.changes {
        let Some(old) = settings.iter().find(|it| it.name == *name) else {
            let hint = broker::config::nearest(owner.scope(), &format!("{name:.100}"))
                .map(|it| format!(" Did you mean {it}?"));
            return Err(invalid(format!(
                "There is no {} setting '{name}'.{}",
                owner.scope().name(),
                hint.unwrap_or_default()
            )));
        };

        let after = if old.secret {
            None
        } else {
            value.as_deref().or(old.default.as_deref()).map(str::trim)
        };
        let warning =
            after.and_then(|after| warning(name, old.value.as_deref().unwrap_or_default(), after));
        changes.push(SettingChange {
            name: name.clone(),
            before: old.value.clone(),
            after: after.map(str::to_owned),
            warning,
        });
    }

    call.agent.change_settings(owner, &new.changes, new.dry_run).await?;
    if let SettingsOf::Node(node) = owner
        && !new.dry_run
        // The change is stored, so a failed read must not fail the request.
        && let Ok(in_force) = node_settings(&call, node).await
    {
        for (change, value) in changes.iter_mut().zip(new.changes.values()) {
            // The cluster's value of a shared setting replaces the node's own.
            let is_overruled =
                |it: &&Setting| it.name == change.name && !matches!(it.source, SettingSource::Node);
            if value.is_some()
                && let Some(kept) = in_force.iter().find(is_overruled)
            {
                change.after.clone_from(&kept.value);
                change.warning =
                    Some("The change is stored, but the node uses the cluster's value.");
            }
        }
    }
    Ok(Json(SettingChanges { dry_run: new.dry_run, changes }))
}

/// Points out changes that can lose records.
fn warning(name: &str, before: &str, after: &str) -> Option<&'static str> {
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
