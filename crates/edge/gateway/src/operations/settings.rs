//! Shows and changes the settings of topics, groups and nodes.

use std::collections::BTreeMap;

use broker::NodeId;
use broker::access::{Action, Resource};
use broker::config::{DescribedConfig, Scope};
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult,
};
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use crate::agent::Agent;
use crate::error::{Result, check, incomplete};

/// Kafka's numbers for the kinds of resources.
const TOPIC: i8 = 2;
const NODE: i8 = 4;
const GROUP: i8 = 32;

/// Whose settings are meant.
#[derive(Clone, Copy, Debug)]
pub enum SettingsOf<'a> {
    /// A topic's.
    Topic(&'a str),
    /// A group's.
    Group(&'a str),
    /// A node's.
    Node(NodeId),
}

impl<'a> SettingsOf<'a> {
    /// The table that has these settings.
    #[must_use]
    pub fn scope(self) -> Scope {
        match self {
            SettingsOf::Topic(_) => Scope::Topic,
            SettingsOf::Group(_) => Scope::Group,
            SettingsOf::Node(_) => Scope::Broker,
        }
    }

    fn resource(self) -> Resource<'a> {
        match self {
            SettingsOf::Topic(name) => Resource::topic(name),
            SettingsOf::Group(name) => Resource::group(name),
            SettingsOf::Node(_) => Resource::CLUSTER,
        }
    }
}

impl Agent {
    fn require_settings(&self, of: SettingsOf<'_>) -> Result<()> {
        if self.may(Action::AlterConfigs, of.resource()) {
            return Ok(());
        }
        self.require(Action::DescribeConfigs, of.resource())
    }

    /// The settings of a topic.
    pub fn topic_settings(&self, name: &str) -> Result<Vec<DescribedConfig>> {
        self.require_settings(SettingsOf::Topic(name))?;
        Ok(self.gateway.broker.settings().describe_topic_config(name))
    }

    /// The settings of a group.
    pub fn group_settings(&self, name: &str) -> Result<Vec<DescribedConfig>> {
        self.require_settings(SettingsOf::Group(name))?;
        Ok(self.gateway.broker.settings().describe_group_config(name))
    }

    /// The settings of a node, each with the values that it overrides.
    #[env::boxed]
    pub async fn node_settings(&self, node: NodeId) -> Result<DescribeConfigsResult> {
        self.require_settings(SettingsOf::Node(node))?;
        let resource_name = node.to_string().into();
        let resources = vec![DescribeConfigsResource {
            resource_type: NODE,
            resource_name,
            configuration_keys: None,
        }];
        let request = DescribeConfigsRequest {
            resources,
            include_synonyms: true,
            include_documentation: false,
        };
        let result =
            self.gateway.peers.ask(node, &request).await?.results.pop().ok_or_else(incomplete)?;
        check(result.error_code, result.error_message.as_deref()).map(|()| result)
    }

    /// Sets settings, and resets those without a value. All change, or none.
    pub async fn change_settings(
        &self,
        of: SettingsOf<'_>,
        changes: &BTreeMap<String, Option<String>>,
        dry_run: bool,
    ) -> Result<()> {
        self.require(Action::AlterConfigs, of.resource())?;
        // The broker would write there on behalf of the group.
        let letters = changes.get("errors.deadletterqueue.topic.name").and_then(Option::as_deref);
        if let Some(topic) = letters.map(str::trim).filter(|it| !it.is_empty()) {
            self.require(Action::Write, Resource::topic(topic))?;
        }

        let (resource_type, name, node) = match of {
            SettingsOf::Topic(name) => (TOPIC, name.to_owned(), self.gateway.node()),
            SettingsOf::Group(name) => (GROUP, name.to_owned(), self.gateway.node()),
            SettingsOf::Node(node) => (NODE, node.to_string(), node),
        };
        let configs = changes.iter().map(|(name, value)| AlterableConfig {
            name: name.into(),
            // 0 sets, and 1 deletes.
            config_operation: value.is_none().into(),
            value: value.as_ref().map(Into::into),
        });

        let resource = AlterConfigsResource {
            resource_type,
            resource_name: name.as_str().into(),
            configs: configs.collect(),
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: dry_run };
        let outcome = self.gateway.peers.ask(node, &request).await.and_then(|mut response| {
            let result = response.responses.pop().ok_or_else(incomplete)?;
            check(result.error_code, result.error_message.as_deref())
        });
        if dry_run {
            return outcome;
        }

        self.audit(
            "IncrementalAlterConfigs",
            &format!("{} {name} {:?}", of.scope().name(), changes.keys()),
            outcome,
        )
    }
}
