//! Changes settings at run time. The registry checks them, and the metadata stores them.
//!
//! All changes of a resource are applied, or none. Additions to a list are checked against its current
//! value here; the controller applies them to the newest one.

use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::{
    ConfigAlteration, ConfigChange, ConfigEdit, ConfigResource, Operation, Outcome, Refusal,
};

use config::{
    BrokerConfig, ConfigError, DescribedConfig, GroupSettings, Scope, Source, TopicConfig,
    ValueType, default_min_in_sync, is_of_other_release, is_without_effect, keys_not_written_back,
    lookup, validate_broker_override, validate_group_override, validate_topic_override,
};
use replicas::error::QuorumUnavailable;
use replicas::topics::note_without_effect;
use replicas::{Intent, Node};
use security::Guard;
use serde::{Deserialize, Serialize};

/// Asks a node to check a change of its own settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CheckSettings(AlterRequest);

link::request!(CheckSettings, "node.check_settings", Read, Background => Result<ConfigChange, String>);

/// How long another node may take to check a change of its settings.
const CHECKED_WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

/// A change of one resource's settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterRequest {
    /// The resource.
    pub resource: ConfigResource,
    /// The change.
    pub change: RequestedChange,
}

/// How settings change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestedChange {
    /// Change these keys and keep the others.
    Incremental(Vec<(String, RequestedEdit)>),
    /// Replace the overrides. One that clients cannot write back stays, unless it is named.
    Replace(BTreeMap<String, String>),
}

/// How one key changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestedEdit {
    /// Override it.
    Set(String),
    /// Stop overriding it.
    Delete,
    /// Add items to a list.
    Append(String),
    /// Remove items from a list.
    Subtract(String),
}

/// Why settings were not changed.
#[derive(Debug, thiserror::Error)]
pub enum AlterRefusal {
    /// A setting is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Only lists can be appended to or subtracted from.
    #[error(
        "{key} is not a list: it can be set or deleted, but not appended to or subtracted from"
    )]
    NotAList {
        /// The key.
        key: String,
    },
    /// A group could not write to the dead-letter topic that it names.
    #[error("the group could not write its dead letters: {0}")]
    DeadLetterTopic(String),
    /// This kind of resource has no settings here.
    #[error("settings of this kind of resource cannot be changed")]
    UnknownResource,
    /// The node that the settings belong to has refused them.
    #[error("{0}")]
    AtOtherNode(String),
    /// The controller refused the change.
    #[error(transparent)]
    Declined(#[from] Refusal),
    /// The quorum does not answer.
    #[error(transparent)]
    Unavailable(#[from] QuorumUnavailable),
}

/// Shows and changes the settings of nodes, topics and groups.
#[derive(Debug)]
pub struct Settings {
    pub(crate) node: Arc<Node>,
    /// It knows when the certificates end.
    pub(crate) guard: Arc<Guard>,
}

impl Settings {
    /// Begins to check changes of this node's settings for the other nodes.
    pub(crate) fn serve(self: &Arc<Settings>) {
        self.node.link().serve(self, async |settings: Arc<Settings>, CheckSettings(request), _| {
            settings.checked(&request).map_err(|refusal| refusal.to_string())
        });
    }
    /// Changes the settings of several resources independently. The answers are in order.
    ///
    /// They are one operation, so that none takes effect after the request's time is over.
    #[env::boxed]
    pub async fn alter(
        &self,
        requests: Vec<AlterRequest>,
        intent: &Intent,
    ) -> Vec<Result<(), AlterRefusal>> {
        let mut alterations = Vec::new();
        let mut answers = Vec::new();
        for request in requests {
            let checked = self.check_at_owner(&request).await;
            let resource = request.resource;
            answers.push(
                checked.map(|change| alterations.push(ConfigAlteration { resource, change })),
            );
        }
        if alterations.is_empty() {
            return answers;
        }

        let operation = Operation::AlterConfigs { alterations };
        let (decided, failure) = match self.node.submit(intent.wrap(operation)).await {
            Ok(Outcome::ConfigsAltered(decided)) => {
                (decided, QuorumUnavailable("no answer".into()))
            }
            Ok(other) => (Vec::new(), QuorumUnavailable(format!("answered {other:?}"))),
            Err(error) => (Vec::new(), error),
        };
        let mut decided = decided.into_iter();
        for answer in answers.iter_mut().filter(|answer| answer.is_ok()) {
            *answer = match decided.next() {
                Some(outcome) => outcome.map(drop).map_err(Into::into),
                None => Err(failure.clone().into()),
            };
        }
        answers
    }

    async fn check_at_owner(&self, request: &AlterRequest) -> Result<ConfigChange, AlterRefusal> {
        match request.resource {
            // Only that node knows the settings that it was started with.
            ConfigResource::Broker(node) if node != self.node.id => {
                let checking = CheckSettings(request.clone());
                let checked = self.node.link().call(node, &checking, CHECKED_WITHIN).await;
                let checked = checked.map_err(|error| QuorumUnavailable(error.to_string()))?;
                checked.map_err(AlterRefusal::AtOtherNode)
            }
            _ => self.checked(request),
        }
    }

    /// Checks a change and returns it with every value in its normal form.
    fn checked(&self, request: &AlterRequest) -> Result<ConfigChange, AlterRefusal> {
        let validate = match &request.resource {
            ConfigResource::Topic(_) => validate_topic_override,
            ConfigResource::ClusterDefault | ConfigResource::Broker(_) => validate_broker_override,
            ConfigResource::Group(_) => validate_group_override,
            ConfigResource::ClientMetrics(_) => {
                return Err(AlterRefusal::UnknownResource);
            }
        };

        let image = self.node.image();
        let mut after: BTreeMap<String, String> =
            image.config(&request.resource).map(|all| (**all).clone()).unwrap_or_default();
        let change = match &request.change {
            RequestedChange::Replace(all) => {
                let kept = keys_not_written_back(scope_of(&request.resource));
                let mut named = BTreeMap::new();
                for (key, value) in
                    all.iter().filter(|(key, value)| is_stored(&request.resource, key, Some(value)))
                {
                    named.insert(key.clone(), validate(key, value)?);
                }
                after.retain(|key, _| kept.contains(key));
                after.extend(named.clone());
                ConfigChange::ReplaceExcept { named, kept }
            }
            RequestedChange::Incremental(edits) => {
                let mut checked = Vec::with_capacity(edits.len());
                for (key, edit) in edits {
                    let value =
                        if let RequestedEdit::Set(value) = edit { Some(&**value) } else { None };
                    if !is_stored(&request.resource, key, value) {
                        continue;
                    }

                    let edit = match edit {
                        RequestedEdit::Set(value) => ConfigEdit::Set(validate(key, value)?),
                        RequestedEdit::Delete => ConfigEdit::Delete,
                        RequestedEdit::Append(items) => {
                            let default = self.current_list(&request.resource, key, &after)?;
                            ConfigEdit::Append { items: items.clone(), default }
                        }
                        RequestedEdit::Subtract(items) => {
                            let default = self.current_list(&request.resource, key, &after)?;
                            ConfigEdit::Subtract { items: items.clone(), default }
                        }
                    };
                    apply_edit(&mut after, key, &edit, validate)?;
                    checked.push((key.clone(), edit));
                }
                ConfigChange::Incremental(checked)
            }
        };

        self.check_together(&request.resource, &after)?;
        if let ConfigResource::Topic(topic) = &request.resource {
            let before = image.config(&request.resource);
            let is_new = |key: &str, value: &String| {
                before.is_none_or(|before| before.get(key) != Some(value))
            };
            for (key, value) in &after {
                if is_without_effect(key, value) && is_new(key, value) {
                    note_without_effect(topic, key, value);
                }
            }
        }
        Ok(change)
    }

    /// Checks the combination of all settings after the change.
    fn check_together(
        &self,
        resource: &ConfigResource,
        after: &BTreeMap<String, String>,
    ) -> Result<(), AlterRefusal> {
        let checked = match resource {
            ConfigResource::Topic(_) => TopicConfig::resolve(&self.node.config(), after)
                .map(|_| ())
                .map_err(|error| vec![error]),
            ConfigResource::Group(_) => {
                let before = self.node.image().config(resource).cloned().unwrap_or_default();
                GroupSettings::check(self.node.config().settings(), &before, after)?;

                // A name that is stored already must not block changes of other settings.
                let key = "errors.deadletterqueue.topic.name";
                return match after.get(key) {
                    Some(topic) if !topic.is_empty() && before.get(key) != Some(topic) => {
                        replicas::check_dead_letter_topic(&self.node, topic)
                            .map_err(AlterRefusal::DeadLetterTopic)
                    }
                    _ => Ok(()),
                };
            }
            ConfigResource::Broker(_) => {
                let for_all = self.node.image().config(&ConfigResource::ClusterDefault).cloned();
                self.node
                    .config_at_start
                    .with_dynamic(&for_all.unwrap_or_default(), after)
                    .map(|_| ())
            }
            _ => self.node.config_at_start.with_dynamic(after, &BTreeMap::new()).map(|_| ()),
        };
        match checked.map_err(|errors| errors.into_iter().next()) {
            Err(Some(error)) => Err(error.into()),
            Ok(()) | Err(None) => Ok(()),
        }
    }

    /// The current value of a list setting.
    pub(crate) fn current_list(
        &self,
        resource: &ConfigResource,
        key: &str,
        overrides: &BTreeMap<String, String>,
    ) -> Result<String, AlterRefusal> {
        let (scope, described) = match resource {
            ConfigResource::Topic(_) => {
                (Scope::Topic, self.node.config().describe_topic(&BTreeMap::new()))
            }
            ConfigResource::Group(_) => {
                (Scope::Group, self.node.config().describe_group(&BTreeMap::new()))
            }
            _ => (Scope::Broker, self.node.config().describe_broker()),
        };

        match lookup(scope, key) {
            Some(known) if known.value_type == ValueType::List => {}
            _ => return Err(AlterRefusal::NotAList { key: key.to_owned() }),
        }

        if let Some(value) = overrides.get(key) {
            return Ok(value.clone());
        }

        let found = described.into_iter().find(|config| config.name == key);
        Ok(found.and_then(|config| config.value).unwrap_or_default())
    }

    /// Describes every setting of a topic.
    #[must_use]
    pub fn describe_topic_config(&self, topic: &str) -> Vec<DescribedConfig> {
        let image = self.node.image();
        let overrides = image.config(&ConfigResource::Topic(topic.to_owned())).cloned();
        let mut described = self.node.config().describe_topic(&overrides.unwrap_or_default());
        let replicas = image.topic(topic).map_or(0, |topic| topic.factor(0));
        let min_in_sync = described.iter_mut().find(|config| config.name == "min.insync.replicas");
        if let Some(config) = min_in_sync.filter(|config| config.source == Source::Default) {
            config.value = Some(default_min_in_sync(replicas).to_string());
        }
        described
    }

    /// Describes every setting of a group.
    #[must_use]
    pub fn describe_group_config(&self, group: &str) -> Vec<DescribedConfig> {
        let overrides = self.node.image().config(&ConfigResource::Group(group.to_owned())).cloned();
        self.node.config().describe_group(&overrides.unwrap_or_default())
    }

    /// Describes every setting of this broker, and its release.
    #[must_use]
    pub fn describe_broker_config(&self) -> Vec<DescribedConfig> {
        let mut described = self.node.config().describe_broker();
        let factor =
            described.iter_mut().find(|config| config.name == "default.replication.factor");
        if let Some(config) = factor.filter(|config| config.source == Source::Default) {
            config.value = Some(self.node.usual_factor().to_string());
            config.synonyms.iter_mut().for_each(|synonym| synonym.value.clone_from(&config.value));
        }
        described.push(DescribedConfig::release());
        let first = self.guard.certificates().first().map(|it| it.expires_ms);
        described.extend(first.map(DescribedConfig::certificate_expiry));
        described
    }

    /// Describes the settings that were changed at run time for all brokers.
    #[must_use]
    pub fn describe_every_broker_config(&self) -> Vec<DescribedConfig> {
        let overrides = self.node.image().config(&ConfigResource::ClusterDefault).cloned();
        BrokerConfig::describe_every_broker(&overrides.unwrap_or_default())
    }
}

/// The table that has the settings of a resource.
pub(crate) fn scope_of(resource: &ConfigResource) -> Scope {
    match resource {
        ConfigResource::Topic(_) => Scope::Topic,
        ConfigResource::Group(_) => Scope::Group,
        _ => Scope::Broker,
    }
}

/// Whether a setting is stored rather than ignored. Topics that are mirrored from another release of Kafka bring settings along that
/// the release Walser follows does not have.
fn is_stored(resource: &ConfigResource, key: &str, value: Option<&str>) -> bool {
    !matches!(resource, ConfigResource::Topic(_)) || !is_of_other_release(key, value)
}

/// Applies an edit to `after`, to check the result.
fn apply_edit(
    after: &mut BTreeMap<String, String>,
    key: &str,
    edit: &ConfigEdit,
    validate: fn(&str, &str) -> Result<String, ConfigError>,
) -> Result<(), AlterRefusal> {
    let value = match edit {
        ConfigEdit::Set(value) => value.clone(),
        ConfigEdit::Delete => {
            after.remove(key);
            return Ok(());
        }
        ConfigEdit::Append { items, default } => config::list_append(default, items),
        ConfigEdit::Subtract { items, default } => config::list_subtract(default, items),
    };
    after.insert(key.to_owned(), validate(key, &value)?);
    Ok(())
}
