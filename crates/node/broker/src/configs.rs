//! Changes settings at run time. The registry checks them, and the metadata stores them.
//!
//! All changes of a resource are applied, or none. Additions to a list are checked against its
//! current value here; the controller applies them to the newest one.

use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::{
    ConfigAlteration, ConfigChange, ConfigEdit, ConfigResource, ControllerError, Operation, Outcome,
};

use config::{
    BrokerConfig, ConfigError, DescribedConfig, GroupSettings, Scope, Source, TopicConfig,
    ValueType, default_min_in_sync, is_from_other_kafka_release, is_without_effect,
    keys_not_written_back, lookup, validate_broker_override, validate_group_override,
    validate_topic_override,
};
use replicas::error::QuorumUnavailable;
use replicas::topics::warn_setting_without_effect;
use replicas::{Node, SubmitMode};
use security::SecurityGuard;
use serde::{Deserialize, Serialize};

/// Requests that a node checks a change of its own settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CheckSettings(AlterConfigRequest);

link::request!(CheckSettings, "node.check_settings", Read, Background => Result<ConfigChange, String>);

/// How long another node may take to check a change of its settings.
const SETTINGS_CHECK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// A change of one resource's settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterConfigRequest {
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
pub enum AlterConfigError {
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
    /// The node that the settings belong to has rejected them.
    #[error("{0}")]
    RejectedByNode(String),
    /// The controller has rejected the change.
    #[error(transparent)]
    Rejected(#[from] ControllerError),
    /// The quorum does not respond.
    #[error(transparent)]
    Unavailable(#[from] QuorumUnavailable),
}

/// Shows and changes the settings of nodes, topics and groups.
#[derive(Debug)]
pub struct Settings {
    pub(crate) node: Arc<Node>,
    /// It knows when the certificates end.
    pub(crate) guard: Arc<SecurityGuard>,
}

impl Settings {
    /// Registers the handler that checks a change of this node's settings for another node.
    pub(crate) fn register_handlers(self: &Arc<Settings>) {
        self.node.link().serve(
            self,
            async |settings: Arc<Settings>, CheckSettings(request), _| {
                settings
                    .validate_change(&request)
                    .map_err(|error| error.to_string())
            },
        );
    }
    /// Changes the settings of several resources independently: validates each request, and submits
    /// the valid ones to the controller. Returns a result for each request, in order.
    ///
    /// They are submitted as one operation, so that none takes effect after the request's time is
    /// over.
    #[env::boxed]
    pub async fn alter(
        &self,
        requests: Vec<AlterConfigRequest>,
        mode: &SubmitMode,
    ) -> Vec<Result<(), AlterConfigError>> {
        let mut alterations = Vec::new();
        let mut results = Vec::new();
        for request in requests {
            let validation = self.validate_on_owning_node(&request).await;
            let resource = request.resource;
            results.push(
                validation.map(|change| alterations.push(ConfigAlteration { resource, change })),
            );
        }
        if alterations.is_empty() {
            return results;
        }

        let operation = Operation::AlterConfigs { alterations };
        // `submit_error` is given to each request for which the controller has returned no result.
        let (controller_results, submit_error) = match self.node.submit(mode.wrap(operation)).await
        {
            Ok(Outcome::ConfigsAltered(controller_results)) => {
                (controller_results, QuorumUnavailable("no answer".into()))
            }
            Ok(other) => (Vec::new(), QuorumUnavailable(format!("answered {other:?}"))),
            Err(error) => (Vec::new(), error),
        };
        // The controller's results belong to the valid requests, in order.
        let mut controller_results = controller_results.into_iter();
        for result in results.iter_mut().filter(|result| result.is_ok()) {
            *result = match controller_results.next() {
                Some(controller_result) => controller_result.map(drop).map_err(Into::into),
                None => Err(submit_error.clone().into()),
            };
        }
        results
    }

    /// Validates a change of settings, and returns it in its normal form. The settings of another
    /// broker are validated by that broker.
    async fn validate_on_owning_node(
        &self,
        request: &AlterConfigRequest,
    ) -> Result<ConfigChange, AlterConfigError> {
        match request.resource {
            // Only that node knows the settings that it was started with.
            ConfigResource::Broker(node) if node != self.node.id => {
                let check_request = CheckSettings(request.clone());
                let response = self
                    .node
                    .link()
                    .call(node, &check_request, SETTINGS_CHECK_TIMEOUT)
                    .await;
                let response = response.map_err(|error| QuorumUnavailable(error.to_string()))?;
                response.map_err(AlterConfigError::RejectedByNode)
            }
            _ => self.validate_change(request),
        }
    }

    /// Validates a change of a topic's, group's or broker's settings: each value, and then all
    /// overrides together as they would be afterwards. Returns the change with every value in its
    /// normal form. Logs new topic settings that have no effect here.
    fn validate_change(
        &self,
        request: &AlterConfigRequest,
    ) -> Result<ConfigChange, AlterConfigError> {
        let validate = match &request.resource {
            ConfigResource::Topic(_) => validate_topic_override,
            ConfigResource::ClusterDefault | ConfigResource::Broker(_) => validate_broker_override,
            ConfigResource::Group(_) => validate_group_override,
            ConfigResource::ClientMetrics(_) => {
                return Err(AlterConfigError::UnknownResource);
            }
        };

        let image = self.node.image();
        let mut new_overrides: BTreeMap<String, String> = image
            .config(&request.resource)
            .map(|overrides| (**overrides).clone())
            .unwrap_or_default();
        let change = match &request.change {
            RequestedChange::Replace(overrides) => {
                // A client cannot read some settings and so cannot write them back. Leaving one of
                // those out does not reset it.
                let preserved_keys = keys_not_written_back(scope_of(&request.resource));
                let mut validated_values = BTreeMap::new();
                for (key, value) in overrides
                    .iter()
                    .filter(|(key, value)| should_store(&request.resource, key, Some(value)))
                {
                    validated_values.insert(key.clone(), validate(key, value)?);
                }
                new_overrides.retain(|key, _| preserved_keys.contains(key));
                new_overrides.extend(validated_values.clone());
                ConfigChange::ReplaceExcept {
                    overrides: validated_values,
                    retained_keys: preserved_keys,
                }
            }
            RequestedChange::Incremental(edits) => {
                let mut validated_edits = Vec::with_capacity(edits.len());
                for (key, edit) in edits {
                    let value = if let RequestedEdit::Set(value) = edit {
                        Some(&**value)
                    } else {
                        None
                    };
                    if !should_store(&request.resource, key, value) {
                        continue;
                    }

                    let edit = match edit {
                        RequestedEdit::Set(value) => ConfigEdit::Set(validate(key, value)?),
                        RequestedEdit::Delete => ConfigEdit::Delete,
                        RequestedEdit::Append(items) => {
                            let current_value =
                                self.current_list(&request.resource, key, &new_overrides)?;
                            ConfigEdit::Append {
                                items: items.clone(),
                                default: current_value,
                            }
                        }
                        RequestedEdit::Subtract(items) => {
                            let current_value =
                                self.current_list(&request.resource, key, &new_overrides)?;
                            ConfigEdit::Subtract {
                                items: items.clone(),
                                default: current_value,
                            }
                        }
                    };
                    apply_edit(&mut new_overrides, key, &edit, validate)?;
                    validated_edits.push((key.clone(), edit));
                }
                ConfigChange::Incremental(validated_edits)
            }
        };

        self.validate_combination(&request.resource, &new_overrides)?;
        if let ConfigResource::Topic(topic) = &request.resource {
            let old_overrides = image.config(&request.resource);
            let is_new = |key: &str, value: &String| {
                old_overrides.is_none_or(|old_overrides| old_overrides.get(key) != Some(value))
            };
            for (key, value) in &new_overrides {
                if is_without_effect(key, value) && is_new(key, value) {
                    warn_setting_without_effect(topic, key, value);
                }
            }
        }
        Ok(change)
    }

    /// Validates the combination of a resource's overrides as they would be after a change,
    /// together with the defaults that they build on. Returns the first error.
    fn validate_combination(
        &self,
        resource: &ConfigResource,
        new_overrides: &BTreeMap<String, String>,
    ) -> Result<(), AlterConfigError> {
        let result = match resource {
            ConfigResource::Topic(_) => TopicConfig::resolve(&self.node.config(), new_overrides)
                .map(|_| ())
                .map_err(|error| vec![error]),
            ConfigResource::Group(_) => {
                let old_overrides = self
                    .node
                    .image()
                    .config(resource)
                    .cloned()
                    .unwrap_or_default();
                GroupSettings::validate_change(
                    self.node.config().settings(),
                    &old_overrides,
                    new_overrides,
                )?;

                // A dead-letter topic that is stored already must not block changes of other
                // settings.
                let key = "errors.deadletterqueue.topic.name";
                return match new_overrides.get(key) {
                    Some(topic) if !topic.is_empty() && old_overrides.get(key) != Some(topic) => {
                        replicas::check_dead_letter_topic(&self.node, topic)
                            .map_err(AlterConfigError::DeadLetterTopic)
                    }
                    _ => Ok(()),
                };
            }
            ConfigResource::Broker(_) => {
                let cluster_defaults = self
                    .node
                    .image()
                    .config(&ConfigResource::ClusterDefault)
                    .cloned();
                self.node
                    .config_at_start
                    .with_dynamic(&cluster_defaults.unwrap_or_default(), new_overrides)
                    .map(|_| ())
            }
            _ => self
                .node
                .config_at_start
                .with_dynamic(new_overrides, &BTreeMap::new())
                .map(|_| ()),
        };
        match result.map_err(|errors| errors.into_iter().next()) {
            Err(Some(error)) => Err(error.into()),
            Ok(()) | Err(None) => Ok(()),
        }
    }

    /// The current value of the list setting `key`: its value in `overrides`, or else the
    /// resource's default. Fails if the setting is no list.
    pub(crate) fn current_list(
        &self,
        resource: &ConfigResource,
        key: &str,
        overrides: &BTreeMap<String, String>,
    ) -> Result<String, AlterConfigError> {
        let (scope, defaults) = match resource {
            ConfigResource::Topic(_) => (
                Scope::Topic,
                self.node.config().describe_topic(&BTreeMap::new()),
            ),
            ConfigResource::Group(_) => (
                Scope::Group,
                self.node.config().describe_group(&BTreeMap::new()),
            ),
            _ => (Scope::Broker, self.node.config().describe_broker()),
        };

        match lookup(scope, key) {
            Some(definition) if definition.value_type == ValueType::List => {}
            _ => {
                return Err(AlterConfigError::NotAList {
                    key: key.to_owned(),
                });
            }
        }

        if let Some(value) = overrides.get(key) {
            return Ok(value.clone());
        }

        let default = defaults.into_iter().find(|config| config.name == key);
        Ok(default.and_then(|config| config.value).unwrap_or_default())
    }

    /// Describes every setting of a topic, as for `DescribeConfigs`. The default of
    /// `min.insync.replicas` follows from the topic's replication factor.
    #[must_use]
    pub fn describe_topic_config(&self, topic: &str) -> Vec<DescribedConfig> {
        let image = self.node.image();
        let overrides = image
            .config(&ConfigResource::Topic(topic.to_owned()))
            .cloned();
        let mut configs = self
            .node
            .config()
            .describe_topic(&overrides.unwrap_or_default());
        // Partition 0 stands for the whole topic.
        let replication_factor = image
            .topic(topic)
            .map_or(0, |topic| topic.replication_factor(0));
        let min_in_sync = configs
            .iter_mut()
            .find(|config| config.name == "min.insync.replicas");
        if let Some(config) = min_in_sync.filter(|config| config.source == Source::Default) {
            config.value = Some(default_min_in_sync(replication_factor).to_string());
        }
        configs
    }

    /// Describes every setting of a group.
    #[must_use]
    pub fn describe_group_config(&self, group: &str) -> Vec<DescribedConfig> {
        let overrides = self
            .node
            .image()
            .config(&ConfigResource::Group(group.to_owned()))
            .cloned();
        self.node
            .config()
            .describe_group(&overrides.unwrap_or_default())
    }

    /// Describes every setting of this broker, as for `DescribeConfigs`. The default replication
    /// factor follows from the number of live brokers. Adds the release and the expiry of the first
    /// certificate as further entries.
    #[must_use]
    pub fn describe_broker_config(&self) -> Vec<DescribedConfig> {
        let mut configs = self.node.config().describe_broker();
        let factor = configs
            .iter_mut()
            .find(|config| config.name == "default.replication.factor");
        if let Some(config) = factor.filter(|config| config.source == Source::Default) {
            config.value = Some(self.node.default_replication_factor().to_string());
            config
                .synonyms
                .iter_mut()
                .for_each(|synonym| synonym.value.clone_from(&config.value));
        }
        configs.push(DescribedConfig::walser_version());
        let expires_ms = self
            .guard
            .certificates()
            .first()
            .map(|certificate| certificate.expires_ms);
        configs.extend(expires_ms.map(DescribedConfig::certificate_expiry));
        configs
    }

    /// Describes the settings that were changed at run time for all brokers.
    #[must_use]
    pub fn describe_cluster_default_config(&self) -> Vec<DescribedConfig> {
        let overrides = self
            .node
            .image()
            .config(&ConfigResource::ClusterDefault)
            .cloned();
        BrokerConfig::describe_cluster_defaults(&overrides.unwrap_or_default())
    }
}

/// Which table of setting definitions applies to a resource.
pub(crate) fn scope_of(resource: &ConfigResource) -> Scope {
    match resource {
        ConfigResource::Topic(_) => Scope::Topic,
        ConfigResource::Group(_) => Scope::Group,
        _ => Scope::Broker,
    }
}

/// Whether a setting is stored rather than ignored. Topics that are mirrored from another release
/// of Kafka bring settings along that the release Walser follows does not have.
fn should_store(resource: &ConfigResource, key: &str, value: Option<&str>) -> bool {
    !matches!(resource, ConfigResource::Topic(_)) || !is_from_other_kafka_release(key, value)
}

/// Applies one incremental edit to `overrides`, the settings that differ from the defaults.
/// `validate` checks the new value, and returns its normal form.
///
/// For an edit of a list, the caller has put the list's current value into the edit's `default`.
fn apply_edit(
    overrides: &mut BTreeMap<String, String>,
    key: &str,
    edit: &ConfigEdit,
    validate: fn(&str, &str) -> Result<String, ConfigError>,
) -> Result<(), AlterConfigError> {
    let value = match edit {
        ConfigEdit::Set(value) => value.clone(),
        ConfigEdit::Delete => {
            overrides.remove(key);
            return Ok(());
        }
        ConfigEdit::Append {
            items,
            default: current_value,
        } => config::list_append(current_value, items),
        ConfigEdit::Subtract {
            items,
            default: current_value,
        } => config::list_subtract(current_value, items),
    };
    overrides.insert(key.to_owned(), validate(key, &value)?);
    Ok(())
}
