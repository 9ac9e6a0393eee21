//! Admin requests: adding partitions, changing a setting, and reading the size of a topic or of the
//! cluster.

use anyhow::{Context, Result};
use wire::Str;
use wire::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use wire::messages::describe_log_dirs::DescribeLogDirsRequest;
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use wire::messages::metadata::MetadataRequest;

use super::{Client, check_error_code};

/// The last versions that are not flexible.
const CREATE_PARTITIONS_VERSION: i16 = 1;
const INCREMENTAL_ALTER_CONFIGS_VERSION: i16 = 0;
const DESCRIBE_LOG_DIRS_VERSION: i16 = 1;
const METADATA_VERSION: i16 = 8;

/// The protocol's codes for topics and groups as resources, and for setting a value.
const TOPIC: i8 = 2;
const GROUP: i8 = 32;
const SET: i8 = 0;

impl Client {
    /// The number of brokers that serve clients.
    pub(crate) fn broker_count(&mut self) -> Result<usize> {
        let request = MetadataRequest {
            topics: Some(Vec::new()),
            ..MetadataRequest::default()
        };
        Ok(self.call(METADATA_VERSION, &request)?.brokers.len())
    }

    /// Increases the number of a topic's partitions.
    pub(crate) fn grow_topic(&mut self, name: &str, partitions: i32) -> Result<()> {
        let topic = CreatePartitionsTopic {
            name: Str::from(name),
            count: partitions,
            ..CreatePartitionsTopic::default()
        };
        let request = CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: 60_000,
            ..CreatePartitionsRequest::default()
        };
        for response in self.call(CREATE_PARTITIONS_VERSION, &request)?.results {
            let message = response
                .error_message
                .as_ref()
                .map_or("", |text| text.as_str());
            check_error_code(response.error_code, "create partitions")
                .context(message.to_owned())?;
        }
        Ok(())
    }

    /// Changes one setting of a topic.
    pub(crate) fn set_topic_config(&mut self, name: &str, key: &str, value: &str) -> Result<()> {
        self.set_config(TOPIC, name, key, value)
    }

    /// Changes one setting of a group.
    pub(crate) fn set_group_config(&mut self, name: &str, key: &str, value: &str) -> Result<()> {
        self.set_config(GROUP, name, key, value)
    }

    fn set_config(&mut self, resource_type: i8, name: &str, key: &str, value: &str) -> Result<()> {
        let setting = AlterableConfig {
            name: Str::from(key),
            config_operation: SET,
            value: Some(Str::from(value)),
        };
        let resource = AlterConfigsResource {
            resource_type,
            resource_name: Str::from(name),
            configs: vec![setting],
        };
        let request = IncrementalAlterConfigsRequest {
            resources: vec![resource],
            validate_only: false,
        };
        for response in self
            .call(INCREMENTAL_ALTER_CONFIGS_VERSION, &request)?
            .responses
        {
            let message = response
                .error_message
                .as_ref()
                .map_or("", |text| text.as_str());
            check_error_code(response.error_code, "alter configs").context(message.to_owned())?;
        }
        Ok(())
    }

    /// The size of a topic's logs in bytes, as reported by the broker.
    pub(crate) fn topic_bytes(&mut self, name: &str) -> Result<u64> {
        let request = DescribeLogDirsRequest { topics: None };
        let mut bytes = 0;
        for dir in self.call(DESCRIBE_LOG_DIRS_VERSION, &request)?.results {
            check_error_code(dir.error_code, "describe log dirs")?;
            for topic in dir
                .topics
                .iter()
                .filter(|topic| topic.name.as_str() == name)
            {
                for partition in &topic.partitions {
                    bytes += u64::try_from(partition.partition_size)?;
                }
            }
        }
        Ok(bytes)
    }
}
