//! Reads and changes the settings of topics and brokers.

use std::collections::{BTreeMap, HashMap};

use wire::ErrorCode;
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse, DescribeConfigsResult,
};
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use super::{Admin, TargetNode, check_error_code, missing_in_response};
use crate::error::ClientError;

/// Keeps a request short, so that it does not hold up the broker's thread.
const RESOURCES_PER_REQUEST: usize = 200;

/// The kinds of things that have settings.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ConfigResourceKind {
    /// A topic, identified by name.
    Topic,
    /// A broker, identified by id. An empty name stands for all brokers.
    Broker,
    /// The log levels of a broker, identified by its id.
    BrokerLogger,
    /// A consumer group, identified by id.
    Group,
}

/// A topic, broker or group that has settings.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ConfigResource {
    /// Kind of the resource.
    pub kind: ConfigResourceKind,
    /// Name or id of the resource.
    pub name: String,
}

/// A setting, its value and where the value comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigEntry {
    /// Name of the setting.
    pub name: String,
    /// Current value. `None` if it is unset or secret.
    pub value: Option<String>,
    /// Whether it can only change with a restart of the broker.
    pub is_read_only: bool,
    /// Whether the broker hides the value.
    pub is_sensitive: bool,
    /// Where the value comes from: 1 topic, 2 this broker, 3 all brokers, 4 the broker's file, 5
    /// default, 8 group.
    pub source: i8,
    /// Documentation, if it was requested and the broker has it.
    pub documentation: Option<String>,
}

/// A change to one setting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConfigChange {
    /// Sets the value.
    Set(String),
    /// Restores the default.
    Delete,
    /// Appends to a list.
    Append(String),
    /// Removes from a list.
    Subtract(String),
}

impl ConfigResource {
    /// A topic by name.
    #[must_use]
    pub fn topic(name: impl Into<String>) -> Self {
        ConfigResource {
            kind: ConfigResourceKind::Topic,
            name: name.into(),
        }
    }

    /// A broker by id.
    #[must_use]
    pub fn broker(id: i32) -> Self {
        ConfigResource {
            kind: ConfigResourceKind::Broker,
            name: id.to_string(),
        }
    }

    /// Kafka's code for the type of this resource.
    const fn resource_type(&self) -> i8 {
        match self.kind {
            ConfigResourceKind::Topic => 2,
            ConfigResourceKind::Broker => 4,
            ConfigResourceKind::BrokerLogger => 8,
            ConfigResourceKind::Group => 32,
        }
    }

    /// Names this resource in an error message.
    fn error_subject(&self) -> String {
        match self.kind {
            ConfigResourceKind::Topic => format!("topic '{}'", self.name),
            ConfigResourceKind::Broker if self.name.is_empty() => "all brokers".to_owned(),
            ConfigResourceKind::Broker => format!("broker {}", self.name),
            ConfigResourceKind::BrokerLogger => format!("the loggers of broker {}", self.name),
            ConfigResourceKind::Group => format!("group '{}'", self.name),
        }
    }

    /// The node to send config requests for this resource to. Only a broker itself knows its
    /// settings. A name that is no broker id stands for all brokers, and goes to the controller.
    fn target_node(&self) -> TargetNode<'static> {
        match self.kind {
            ConfigResourceKind::Broker | ConfigResourceKind::BrokerLogger => self
                .name
                .parse()
                .map_or(TargetNode::Controller, TargetNode::Node),
            ConfigResourceKind::Topic | ConfigResourceKind::Group => TargetNode::Any,
        }
    }
}

/// Whether the broker makes the requested changes or only checks them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AlterMode {
    Apply,
    ValidateOnly,
}

fn describe_request(resources: &[ConfigResource], keys: Option<&[&str]>) -> DescribeConfigsRequest {
    let resources = resources.iter().map(|resource| DescribeConfigsResource {
        resource_type: resource.resource_type(),
        resource_name: resource.name.as_str().into(),
        configuration_keys: keys.map(|keys| keys.iter().map(|&key| key.into()).collect()),
    });
    DescribeConfigsRequest {
        resources: resources.collect(),
        include_synonyms: false,
        include_documentation: false,
    }
}

fn parse_entries(
    resource: &ConfigResource,
    result: Option<DescribeConfigsResult>,
) -> Result<Vec<ConfigEntry>, ClientError> {
    let subject = || resource.error_subject();
    let result = result.ok_or_else(|| missing_in_response::<DescribeConfigsRequest>(subject()))?;
    let message = result.error_message.as_deref();
    check_error_code::<DescribeConfigsRequest>(result.error_code, message, subject)?;
    let entries = result.configs.into_iter().map(|config| ConfigEntry {
        name: config.name.to_string(),
        value: config.value.map(String::from),
        is_read_only: config.read_only,
        is_sensitive: config.is_sensitive,
        source: config.config_source,
        documentation: config.documentation.map(String::from),
    });
    Ok(entries.collect())
}

impl Admin {
    /// Reads the configs of a resource with DescribeConfigs: those in `keys`, or all if it is
    /// `None`.
    pub async fn describe_configs(
        &self,
        resource: &ConfigResource,
        keys: Option<&[&str]>,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        let build_request = |_| describe_request(std::slice::from_ref(resource), keys);
        self.send_with_retries(resource.target_node(), build_request, |response| {
            parse_entries(resource, response.results.into_iter().next())
        })
        .await
    }

    /// Like [`Admin::describe_configs`] for many topics or groups, with few requests. The results
    /// are in order.
    pub async fn describe_many_configs(
        &self,
        resources: &[ConfigResource],
        keys: Option<&[&str]>,
    ) -> Result<Vec<Result<Vec<ConfigEntry>, ClientError>>, ClientError> {
        let mut results = Vec::new();
        for chunk in resources.chunks(RESOURCES_PER_REQUEST) {
            let parse_response = |response: DescribeConfigsResponse| {
                let described = response.results.into_iter();
                let mut by_name = HashMap::<_, _>::from_iter(
                    described.map(|it| (it.resource_name.to_string(), it)),
                );
                Ok(Vec::from_iter(chunk.iter().map(|resource| {
                    parse_entries(resource, by_name.remove(&resource.name))
                })))
            };
            let build_request = |_| describe_request(chunk, keys);
            let sending = self.send_with_retries(TargetNode::Any, build_request, parse_response);
            results.extend(sending.await?);
        }
        Ok(results)
    }

    /// Reads the setting `key` of many topics. Topics without a value are left out. So is one of
    /// several topics that has an error, because it may have been deleted meanwhile.
    pub async fn topic_setting(
        &self,
        topics: &[&str],
        key: &str,
    ) -> Result<BTreeMap<String, String>, ClientError> {
        let resources = Vec::from_iter(topics.iter().map(|&topic| ConfigResource::topic(topic)));
        let results = self.describe_many_configs(&resources, Some(&[key])).await?;

        let mut values = BTreeMap::new();
        for (ConfigResource { name: topic, .. }, result) in resources.into_iter().zip(results) {
            match result {
                Ok(entries) => {
                    let value = entries.into_iter().next().and_then(|entry| entry.value);
                    values.extend(value.map(|value| (topic, value)));
                }
                Err(_) if topics.len() > 1 => {}
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                    return Err(ClientError::UnknownTopic { topic });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(values)
    }

    /// Changes configs of a resource with IncrementalAlterConfigs.
    pub async fn alter_configs(
        &self,
        resource: &ConfigResource,
        changes: &[(&str, ConfigChange)],
    ) -> Result<(), ClientError> {
        self.send_config_changes(resource, changes, AlterMode::Apply)
            .await
    }

    /// Checks that [`Admin::alter_configs`] would accept the changes, without making them.
    pub async fn validate_configs(
        &self,
        resource: &ConfigResource,
        changes: &[(&str, ConfigChange)],
    ) -> Result<(), ClientError> {
        self.send_config_changes(resource, changes, AlterMode::ValidateOnly)
            .await
    }

    async fn send_config_changes(
        &self,
        resource: &ConfigResource,
        changes: &[(&str, ConfigChange)],
        mode: AlterMode,
    ) -> Result<(), ClientError> {
        let build_request = |_| IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type: resource.resource_type(),
                resource_name: resource.name.as_str().into(),
                configs: changes
                    .iter()
                    .map(|(name, change)| AlterableConfig {
                        name: (*name).into(),
                        config_operation: change.operation_code(),
                        value: change.value().map(Into::into),
                    })
                    .collect(),
            }],
            validate_only: mode == AlterMode::ValidateOnly,
        };
        self.send_with_retries(resource.target_node(), build_request, |response| {
            let Some(result) = response.responses.into_iter().next() else {
                return Err(missing_in_response::<IncrementalAlterConfigsRequest>(
                    resource.error_subject(),
                ));
            };
            let message = result.error_message.as_deref();
            check_error_code::<IncrementalAlterConfigsRequest>(result.error_code, message, || {
                resource.error_subject()
            })
        })
        .await
    }
}

impl ConfigChange {
    /// Kafka's code for this operation in IncrementalAlterConfigs.
    const fn operation_code(&self) -> i8 {
        match self {
            ConfigChange::Set(_) => 0,
            ConfigChange::Delete => 1,
            ConfigChange::Append(_) => 2,
            ConfigChange::Subtract(_) => 3,
        }
    }

    fn value(&self) -> Option<&str> {
        match self {
            ConfigChange::Set(value)
            | ConfigChange::Append(value)
            | ConfigChange::Subtract(value) => Some(value),
            ConfigChange::Delete => None,
        }
    }
}
