//! Shows and changes the settings of topics, groups and nodes.

use std::collections::BTreeMap;

use broker::access::{Action, Resource};
use broker::admin::ExecutionMode;
use broker::config::{DescribedConfig, Scope};
use broker::{AlterConfigRequest, ConfigResource, NodeId, RequestedChange, RequestedEdit};
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult,
};

use crate::agent::Agent;
use crate::error::{Result, check_error_code, incomplete_response};

/// Kafka's number for a node as a resource.
const BROKER_RESOURCE_TYPE: i8 = 4;

/// The resource whose settings are described or changed.
#[derive(Clone, Copy, Debug)]
pub enum SettingsTarget<'a> {
    /// A topic's.
    Topic(&'a str),
    /// A group's.
    Group(&'a str),
    /// A node's.
    Node(NodeId),
}

impl<'a> SettingsTarget<'a> {
    /// The table that has these settings.
    #[must_use]
    pub fn scope(self) -> Scope {
        match self {
            SettingsTarget::Topic(_) => Scope::Topic,
            SettingsTarget::Group(_) => Scope::Group,
            SettingsTarget::Node(_) => Scope::Broker,
        }
    }

    fn resource(self) -> Resource<'a> {
        match self {
            SettingsTarget::Topic(name) => Resource::topic(name),
            SettingsTarget::Group(name) => Resource::group(name),
            SettingsTarget::Node(_) => Resource::CLUSTER,
        }
    }
}

impl Agent {
    fn require_describe_configs(&self, target: SettingsTarget<'_>) -> Result<()> {
        if self.is_allowed(Action::AlterConfigs, target.resource()) {
            return Ok(());
        }
        self.require(Action::DescribeConfigs, target.resource())
    }

    /// The settings of a topic.
    pub fn topic_settings(&self, name: &str) -> Result<Vec<DescribedConfig>> {
        self.require_describe_configs(SettingsTarget::Topic(name))?;
        Ok(self.gateway.broker.settings().describe_topic_config(name))
    }

    /// The settings of a group.
    pub fn group_settings(&self, name: &str) -> Result<Vec<DescribedConfig>> {
        self.require_describe_configs(SettingsTarget::Group(name))?;
        Ok(self.gateway.broker.settings().describe_group_config(name))
    }

    /// Asks a node for its settings. Each comes with the values that it overrides (Kafka's
    /// synonyms).
    #[env::boxed]
    pub async fn node_settings(&self, node: NodeId) -> Result<DescribeConfigsResult> {
        self.require_describe_configs(SettingsTarget::Node(node))?;
        let resource_name = node.to_string().into();
        let resources = vec![DescribeConfigsResource {
            resource_type: BROKER_RESOURCE_TYPE,
            resource_name,
            configuration_keys: None,
        }];
        let request = DescribeConfigsRequest {
            resources,
            include_synonyms: true,
            include_documentation: false,
        };
        let result = self
            .gateway
            .kafka_clients
            .send_request(node, &request)
            .await?
            .results
            .pop()
            .ok_or_else(incomplete_response)?;
        check_error_code(result.error_code, result.error_message.as_deref()).map(|()| result)
    }

    /// Sets the given settings atomically, and resets those whose value is `None`.
    pub async fn change_settings(
        &self,
        target: SettingsTarget<'_>,
        changes: &BTreeMap<String, Option<String>>,
        dry_run: bool,
    ) -> Result<()> {
        let resource = match target {
            SettingsTarget::Topic(name) => ConfigResource::Topic(name.to_owned()),
            SettingsTarget::Group(name) => ConfigResource::Group(name.to_owned()),
            SettingsTarget::Node(node) => ConfigResource::Broker(node),
        };
        let edits = changes.iter().map(|(name, value)| {
            (
                name.clone(),
                value
                    .clone()
                    .map_or(RequestedEdit::Delete, RequestedEdit::Set),
            )
        });
        let change = RequestedChange::Incremental(edits.collect());
        self.execute(
            AlterConfigRequest { resource, change },
            ExecutionMode::from_dry_run_flag(dry_run),
        )
        .await?;

        // The caller reads a node's settings from that node next.
        if matches!(target, SettingsTarget::Node(_)) && !dry_run {
            self.gateway
                .internal_client()
                .wait_for_metadata_propagation()
                .await;
        }
        Ok(())
    }
}

/// Asks which value would stay in force instead of one that is set for a single node.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct PreviewNodeSetting {
    /// The node.
    pub node: NodeId,
    /// The setting.
    pub key: String,
    /// Its new value.
    pub value: String,
}

impl Agent {
    /// If a cluster-wide value of a setting would override the proposed value for one node, returns
    /// the cluster-wide value.
    pub async fn overriding_cluster_value(
        &self,
        preview: PreviewNodeSetting,
    ) -> Result<Option<String>> {
        let PreviewNodeSetting { node, key, value } = preview;
        self.require(Action::DescribeConfigs, Resource::CLUSTER)?;
        // The change itself reports a wrong value.
        let Ok(value) = broker::config::validate_broker_override(&key, &value) else {
            return Ok(None);
        };
        self.gateway
            .internal_client()
            .node()
            .wait_until_applied()
            .await;
        let image = self.gateway.image();
        let cluster_value = image.shared_setting_with_override(node, &key, &value);
        Ok(cluster_value
            .filter(|cluster_value| *cluster_value != value)
            .map(str::to_owned))
    }
}
