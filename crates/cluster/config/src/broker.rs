//! Typed broker settings, built from [`Settings`].
//!
//! The checks that involve several values are here. Kafka's -1 for "no limit" becomes `None`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::error::{ConfigError, ErrorLocation};
use super::group::{self, GroupSettings, MigrationPolicy};
use super::key::{Scope, UpdateMode};
use super::list;
use super::listener::Listener;
use super::listeners;
use super::security::SecurityConfig;
use super::settings::Settings;
use super::source::Source;
use super::tables;
use super::topic::TopicConfig;
use crate::listeners::Listeners;
use crate::protocols::amqp::AmqpConfig;
use crate::protocols::mqtt::MqttConfig;
use crate::protocols::nats::NatsConfig;
use crate::protocols::notify::NotifyConfig;
use crate::protocols::rocketmq::RocketMqConfig;
use crate::reader::SettingsReader;

/// The settings in force for a broker.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerConfig {
    /// `node.id`. If it is not set, the data directory or the cluster may have another one.
    pub node_id: i32,
    /// Whether an operator chose `node_id`.
    pub node_id_is_set: bool,
    /// `cluster.join`, or Kafka's name for it: members of a cluster to join, `HOST:PORT`.
    pub cluster_join: Vec<String>,
    /// Whether that list also names this broker, which may then found the cluster.
    pub is_on_join_list: bool,
    /// `inter.broker.listener.name`, or the first listener.
    pub node_listener: String,
    /// `replica.lag.time.max.ms`.
    pub replica_lag_time_max_ms: u64,
    /// When the cluster goes on without a node.
    pub slow_nodes: crate::slow_nodes::SlowNodeConfig,
    /// `replica.alter.log.dirs.io.max.bytes.per.second`.
    pub move_bytes_per_second: f64,
    /// `broker.rack`.
    pub broker_rack: Option<String>,
    /// `cluster.id`: the id of the cluster, if this start founds one.
    pub cluster_id: Option<String>,
    /// `listeners` without those of controllers; never empty. Port 0 is a free port.
    pub listeners: Vec<Listener>,
    /// For each of [`listeners`](Self::listeners), where its clients are told to connect. Port 0
    /// stands for the port the listener got.
    pub advertised_listeners: Vec<Listener>,
    /// The listeners that have no host and are therefore bound to loopback, as the settings give
    /// them.
    pub loopback_only_listeners: Vec<Listener>,
    /// TLS, logins and permissions.
    pub security: SecurityConfig,
    /// `log.dirs` or `log.dir`; never empty.
    pub log_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`, or the first log directory.
    pub metadata_log_dir: PathBuf,
    /// `log.dir.reserve.bytes`; `None` depends on the size of the disk.
    pub log_dir_reserve_bytes: Option<u64>,
    /// `num.network.threads`; `None` means one for each processor.
    pub num_network_threads: Option<usize>,
    /// `num.io.threads`; `None` adds none.
    pub num_io_threads: Option<usize>,
    /// `auto.create.topics.enable`.
    pub auto_create_topics_enable: bool,
    /// `delete.topic.enable`.
    pub delete_topic_enable: bool,
    /// `num.partitions`.
    pub num_partitions: i32,
    /// `default.replication.factor`, if it is set.
    pub default_replication_factor: Option<i16>,
    /// `socket.request.max.bytes`.
    pub socket_request_max_bytes: usize,
    /// `queued.max.request.bytes`: all requests and replies in flight together.
    pub queued_max_request_bytes: usize,
    /// `max.new.producers`.
    pub max_new_producers: usize,
    /// `fetch.max.bytes`.
    pub fetch_max_bytes: usize,
    /// `max.incremental.fetch.session.cache.slots`.
    pub max_incremental_fetch_session_cache_slots: usize,
    /// `connections.max.idle.ms`; `None` never closes idle connections.
    pub connections_max_idle_ms: Option<u64>,
    /// `max.connections`.
    pub max_connections: usize,
    /// `max.connections.per.ip`.
    pub max_connections_per_ip: usize,
    /// `log.cleaner.enable`.
    pub log_cleaner_enable: bool,
    /// `log.cleaner.threads`.
    pub log_cleaner_threads: usize,
    /// `log.cleaner.backoff.ms`.
    pub log_cleaner_backoff_ms: u64,
    /// `log.cleaner.dedupe.buffer.size`, of all threads.
    pub log_cleaner_dedupe_buffer_size: usize,
    /// `log.cleaner.io.buffer.load.factor`.
    pub log_cleaner_io_buffer_load_factor: f64,
    /// `log.cleaner.io.max.bytes.per.second`, of all threads.
    pub log_cleaner_io_max_bytes_per_second: f64,
    /// `log.background.percent.min`.
    pub log_background_percent_min: u8,
    /// `log.scrub.bytes.per.second`.
    pub log_scrub_bytes_per_second: f64,
    /// `log.scrub.interval.ms`; `None` means never.
    pub log_scrub_interval_ms: Option<u64>,
    /// `log.retention.check.interval.ms`.
    pub log_retention_check_interval_ms: u64,
    /// `log.flush.offset.checkpoint.interval.ms`.
    pub log_flush_offset_checkpoint_interval_ms: u64,
    /// `offsets.topic.num.partitions`.
    pub offsets_topic_num_partitions: i32,
    /// `offsets.topic.segment.bytes`.
    pub offsets_topic_segment_bytes: u64,
    /// `transaction.max.timeout.ms`.
    pub transaction_max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`.
    pub transactional_id_expiration_ms: i32,
    /// `transaction.state.log....`.
    pub transaction_state_topic: StateTopic,
    /// `share.coordinator.state.topic....`.
    pub share_state_topic: StateTopic,
    /// `offsets.retention.minutes`, in milliseconds.
    pub offsets_retention_ms: u64,
    /// `offsets.retention.check.interval.ms`.
    pub offsets_retention_check_interval_ms: u64,
    /// `offsets.commit.timeout.ms`.
    pub offsets_commit_timeout_ms: u64,
    /// `offset.metadata.max.bytes`.
    pub offset_metadata_max_bytes: usize,
    /// `group.min.session.timeout.ms`.
    pub group_min_session_timeout_ms: i32,
    /// `group.max.session.timeout.ms`.
    pub group_max_session_timeout_ms: i32,
    /// `group.initial.rebalance.delay.ms`.
    pub group_initial_rebalance_delay_ms: i32,
    /// `group.max.size`.
    pub group_max_size: usize,
    /// `group.consumer.assignors`: `uniform`, `range` or both. The first is the default.
    pub group_consumer_assignors: Vec<String>,
    /// `group.consumer.migration.policy`.
    pub group_consumer_migration: MigrationPolicy,
    /// `group.share.max.share.sessions`.
    pub share_sessions_max: usize,
    /// `share.coordinator.write.timeout.ms`.
    pub share_write_timeout: Duration,
    /// `errors.deadletterqueue.auto.create.topics.enable`.
    pub dead_letter_auto_create: bool,
    /// `errors.deadletterqueue.topic.name.prefix`.
    pub dead_letter_topic_prefix: String,
    /// `rocketmq....`.
    pub rocketmq: RocketMqConfig,
    /// `mqtt....`.
    pub mqtt: MqttConfig,
    /// `amqp....` and `stomp....`.
    pub amqp: AmqpConfig,
    /// `nats....` and `service....`.
    pub nats: NatsConfig,
    /// `notify....`.
    pub notify: NotifyConfig,
    /// `balance....`, throttles, and reads from followers.
    pub balance: crate::balance::BalanceConfig,
    /// The bucket, and the uploads to it.
    pub remote: crate::remote::RemoteStorageConfig,
    /// `mirror.sources.dir`.
    pub mirror_sources_dir: Option<String>,
    /// The settings of a group that sets none itself.
    pub group_defaults: Arc<GroupSettings>,
    /// The settings of a topic that sets none itself.
    pub topic_defaults: TopicConfig,
    /// The values behind these settings, with their sources.
    pub(crate) settings: Settings,
}

/// How a topic for the state of a coordinator is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateTopic {
    /// `....num.partitions`.
    pub num_partitions: i32,
    /// `....segment.bytes`.
    pub segment_bytes: i32,
    /// `....min.isr`, if it is set.
    pub min_isr: Option<i32>,
}

impl StateTopic {
    /// Reads the settings of a coordinator's state topic, whose names begin with `prefix`.
    /// `min.isr` counts only if it was set.
    fn read(reader: SettingsReader<'_>, prefix: &str) -> StateTopic {
        let int = |name: &str| reader.int(&format!("{prefix}.{name}"));
        let is_set = !reader
            .settings
            .explicit(&format!("{prefix}.min.isr"))
            .is_empty();
        StateTopic {
            num_partitions: int("num.partitions"),
            segment_bytes: int("segment.bytes"),
            min_isr: is_set.then(|| int("min.isr")),
        }
    }
}

impl Default for BrokerConfig {
    /// All defaults.
    fn default() -> BrokerConfig {
        match BrokerConfig::from_settings(Settings::new()) {
            Ok(config) => config,
            Err(errors) => unreachable!("the defaults of the registry conflict: {errors:?}"),
        }
    }
}

impl BrokerConfig {
    /// The usual name of a group's dead-letter topic.
    #[must_use]
    pub fn dead_letter_topic_of(&self, group: &str) -> String {
        format!("{}{group}", self.dead_letter_topic_prefix)
    }

    /// Whether `logging.format` is `json`.
    #[must_use]
    pub fn logs_json(&self) -> bool {
        SettingsReader {
            settings: self.settings(),
        }
        .text("logging.format")
        .as_deref()
            == Some("json")
    }

    /// Builds the typed broker config from `settings`, or returns everything that is wrong with
    /// their combination.
    pub fn from_settings(settings: Settings) -> Result<BrokerConfig, Vec<ConfigError>> {
        let reader = SettingsReader {
            settings: &settings,
        };
        let (
            Listeners {
                listeners,
                advertised,
                loopback_only,
                security,
            },
            mut errors,
        ) = listeners::resolve(&settings);

        // `broker.id`, Kafka's older name, applies if `node.id` is not set.
        let broker_id = reader
            .text("broker.id")
            .and_then(|id| id.parse().ok())
            .filter(|id| *id >= 0);
        let node_id_is_set = !settings.explicit("node.id").is_empty() || broker_id.is_some();
        let node_id = match settings.explicit("node.id") {
            [] => broker_id.unwrap_or_else(|| reader.int("node.id")),
            _ => reader.int("node.id"),
        };
        let node_listener =
            listeners::inter_broker_listener_name(&settings, &listeners, &mut errors);
        let (cluster_join, is_on_join_list) = listeners::members_to_join(&settings, &mut errors);
        let directories = reader
            .text("log.dirs")
            .or_else(|| reader.text("log.dir"))
            .unwrap_or_default();
        let log_dirs: Vec<PathBuf> = list::items(&directories).map(PathBuf::from).collect();
        let security = SecurityConfig::read(&settings, security, &listeners, &mut errors);
        let config = BrokerConfig {
            node_id,
            node_id_is_set,
            cluster_join,
            is_on_join_list,
            rocketmq: RocketMqConfig::read(reader),
            mqtt: MqttConfig::read(reader, &mut errors),
            amqp: AmqpConfig::read(reader),
            nats: NatsConfig::read(reader),
            notify: NotifyConfig::read(reader),
            balance: crate::balance::BalanceConfig::read(reader),
            remote: crate::remote::RemoteStorageConfig::read(reader),
            mirror_sources_dir: reader
                .text("mirror.sources.dir")
                .filter(|directory| !directory.is_empty()),
            node_listener,
            replica_lag_time_max_ms: reader.ms("replica.lag.time.max.ms"),
            slow_nodes: crate::slow_nodes::SlowNodeConfig::read(reader),
            move_bytes_per_second: reader
                .parsed::<f64>("replica.alter.log.dirs.io.max.bytes.per.second")
                .max(65_536.0),
            cluster_id: reader.text("cluster.id"),
            broker_rack: reader.text("broker.rack").filter(|rack| !rack.is_empty()),
            advertised_listeners: advertised,
            listeners,
            loopback_only_listeners: loopback_only,
            security,
            metadata_log_dir: reader
                .text("metadata.log.dir")
                .map(PathBuf::from)
                .or_else(|| log_dirs.first().cloned())
                .unwrap_or_default(),
            log_dirs,
            log_dir_reserve_bytes: u64::try_from(reader.long("log.dir.reserve.bytes")).ok(),
            num_network_threads: reader
                .text("num.network.threads")
                .and_then(|n| n.parse().ok()),
            num_io_threads: reader.text("num.io.threads").and_then(|n| n.parse().ok()),
            auto_create_topics_enable: reader.boolean("auto.create.topics.enable"),
            delete_topic_enable: reader.boolean("delete.topic.enable"),
            num_partitions: reader.int("num.partitions"),
            default_replication_factor: settings
                .explicit("default.replication.factor")
                .first()
                .map(|setting| setting.value.parse().unwrap_or(i16::MAX)),
            socket_request_max_bytes: reader.size("socket.request.max.bytes"),
            queued_max_request_bytes: reader.size("queued.max.request.bytes"),
            max_new_producers: reader.size("max.new.producers"),
            fetch_max_bytes: reader.size("fetch.max.bytes"),
            max_incremental_fetch_session_cache_slots: reader
                .size("max.incremental.fetch.session.cache.slots"),
            connections_max_idle_ms: u64::try_from(reader.long("connections.max.idle.ms")).ok(),
            max_connections: reader.size("max.connections"),
            max_connections_per_ip: reader.size("max.connections.per.ip"),
            log_cleaner_enable: reader.boolean("log.cleaner.enable"),
            log_cleaner_threads: reader.size("log.cleaner.threads"),
            log_cleaner_backoff_ms: reader.ms("log.cleaner.backoff.ms"),
            log_cleaner_dedupe_buffer_size: reader.size("log.cleaner.dedupe.buffer.size"),
            log_cleaner_io_buffer_load_factor: reader.parsed("log.cleaner.io.buffer.load.factor"),
            log_cleaner_io_max_bytes_per_second: reader
                .parsed("log.cleaner.io.max.bytes.per.second"),
            log_background_percent_min: reader.parsed("log.background.percent.min"),
            log_scrub_bytes_per_second: reader.parsed("log.scrub.bytes.per.second"),
            log_scrub_interval_ms: u64::try_from(reader.long("log.scrub.interval.ms")).ok(),
            log_retention_check_interval_ms: reader.ms("log.retention.check.interval.ms"),
            log_flush_offset_checkpoint_interval_ms: reader
                .ms("log.flush.offset.checkpoint.interval.ms"),
            offsets_topic_num_partitions: reader.int("offsets.topic.num.partitions"),
            offsets_topic_segment_bytes: reader.ms("offsets.topic.segment.bytes"),
            transaction_max_timeout_ms: reader.int("transaction.max.timeout.ms"),
            transactional_id_expiration_ms: reader.int("transactional.id.expiration.ms"),
            transaction_state_topic: StateTopic::read(reader, "transaction.state.log"),
            share_state_topic: StateTopic::read(reader, "share.coordinator.state.topic"),
            offsets_retention_ms: reader
                .ms("offsets.retention.minutes")
                .saturating_mul(60_000),
            offsets_retention_check_interval_ms: reader.ms("offsets.retention.check.interval.ms"),
            offsets_commit_timeout_ms: reader.ms("offsets.commit.timeout.ms"),
            offset_metadata_max_bytes: reader.size("offset.metadata.max.bytes"),
            group_min_session_timeout_ms: reader.int("group.min.session.timeout.ms"),
            group_max_session_timeout_ms: reader.int("group.max.session.timeout.ms"),
            group_initial_rebalance_delay_ms: reader.int("group.initial.rebalance.delay.ms"),
            group_max_size: reader.size("group.max.size"),
            group_consumer_assignors: group::read_assignors(reader, &mut errors),
            group_consumer_migration: MigrationPolicy::read(reader),
            share_sessions_max: reader.size("group.share.max.share.sessions"),
            share_write_timeout: Duration::from_millis(
                reader.ms("share.coordinator.write.timeout.ms"),
            ),
            dead_letter_auto_create: reader
                .boolean("errors.deadletterqueue.auto.create.topics.enable"),
            dead_letter_topic_prefix: reader.parsed("errors.deadletterqueue.topic.name.prefix"),
            group_defaults: Arc::new(GroupSettings::resolve(&settings, &BTreeMap::new())),
            topic_defaults: TopicConfig::from_defaults(&settings),
            // A placeholder, because `settings` is still borrowed. It is moved in below.
            settings: Settings::new(),
        };
        errors.extend(config.find_conflicts(&settings));
        errors.extend(config.group_defaults.check_heartbeats("group.").err());
        if errors.is_empty() {
            Ok(BrokerConfig { settings, ..config })
        } else {
            Err(errors)
        }
    }

    /// Applies the settings that were changed at run time, for every broker and for this one. Both
    /// maps hold all such settings, not only new ones. Keys that need a restart are ignored.
    pub fn with_dynamic(
        &self,
        every_broker: &BTreeMap<String, String>,
        this_broker: &BTreeMap<String, String>,
    ) -> Result<BrokerConfig, Vec<ConfigError>> {
        BrokerConfig::from_settings(self.dynamic_settings(every_broker, this_broker)?)
    }

    /// Returns this broker's settings with Kafka's dynamic configs applied: the cluster-wide
    /// defaults `every_broker`, then `this_broker`. Skips keys that need a restart. Does not check
    /// the values against each other.
    pub(crate) fn dynamic_settings(
        &self,
        every_broker: &BTreeMap<String, String>,
        this_broker: &BTreeMap<String, String>,
    ) -> Result<Settings, Vec<ConfigError>> {
        let mut settings = self.settings.clone();
        settings.clear_dynamic();
        let mut errors = Vec::new();
        for (overrides, source) in [
            (every_broker, Source::DynamicDefaultBroker),
            (this_broker, Source::DynamicBroker),
        ] {
            for (name, value) in overrides {
                // An unknown key goes on to `set`, which judges it.
                let is_dynamic = tables::lookup(Scope::Broker, name)
                    .is_none_or(|key| key.update == UpdateMode::Live);
                if is_dynamic {
                    errors.extend(settings.set(name, value, source.clone()).err());
                }
            }
        }
        if errors.is_empty() {
            Ok(settings)
        } else {
            Err(errors)
        }
    }

    /// Sets the node id that the data directory or the cluster has for this broker. `source_name`
    /// says which of them, for messages.
    #[must_use]
    pub fn with_node_id(self, node_id: i32, source_name: &str) -> BrokerConfig {
        let mut settings = self.settings.clone();
        let source = Source::Flag(source_name.into());
        let result = settings.set("node.id", &node_id.to_string(), source);
        match result
            .map_err(|error| vec![error])
            .and_then(|()| BrokerConfig::from_settings(settings))
        {
            Ok(config) => config,
            // An id that is out of range is rejected later, where it is compared with that of the
            // data directory.
            Err(_) => BrokerConfig { node_id, ..self },
        }
    }

    /// The values behind these settings.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns an error for each pair of settings that contradict each other, and for log
    /// directories that overlap.
    fn find_conflicts(&self, settings: &Settings) -> Vec<ConfigError> {
        let mut errors = Vec::new();
        let mut add_conflict = |key: &str, problem: String, fix: String| {
            let source = settings
                .explicit(key)
                .first()
                .map(|setting| setting.source.clone());
            let location = ErrorLocation::from_source(source.unwrap_or(Source::Default));
            errors.push(ConfigError::Conflict {
                problem,
                fix,
                at: location,
            });
        };

        // A memory limit must not make valid settings invalid. A request above its lowered budget
        // is read while no other is.
        let is_lowered = settings
            .lowered_defaults()
            .any(|(key, _)| key == "queued.max.request.bytes");
        if self.queued_max_request_bytes < self.socket_request_max_bytes && !is_lowered {
            add_conflict(
                "queued.max.request.bytes",
                format!(
                    "queued.max.request.bytes={} has no room for one request of socket.request.max.bytes={}",
                    self.queued_max_request_bytes, self.socket_request_max_bytes
                ),
                "raise the first or lower the second".to_owned(),
            );
        }

        if self.group_min_session_timeout_ms > self.group_max_session_timeout_ms {
            add_conflict(
                "group.min.session.timeout.ms",
                format!(
                    "group.min.session.timeout.ms={} is above group.max.session.timeout.ms={}",
                    self.group_min_session_timeout_ms, self.group_max_session_timeout_ms
                ),
                "lower the first or raise the second".to_owned(),
            );
        }

        let node_id = self.node_id.to_string();
        if let Some(setting) = settings.explicit("broker.id").first()
            && setting.value != node_id
            && setting.value != "-1"
        {
            add_conflict(
                "broker.id",
                format!("broker.id={} is not node.id={node_id}", setting.value),
                "leave out broker.id, the older name of the same setting".to_owned(),
            );
        }

        let mut directories: Vec<&PathBuf> = self.log_dirs.iter().collect();
        if !self.log_dirs.contains(&self.metadata_log_dir) {
            directories.push(&self.metadata_log_dir);
        }

        for (index, directory) in directories.iter().enumerate() {
            for other in directories.iter().skip(index + 1) {
                let (directory, other) = if other.starts_with(directory) {
                    (directory, other)
                } else if directory.starts_with(other) {
                    (other, directory)
                } else {
                    continue;
                };

                let problem = if directory == other {
                    format!("log.dirs names {} twice", directory.display())
                } else {
                    format!(
                        "{} of log.dirs lies in {}",
                        other.display(),
                        directory.display()
                    )
                };
                let fix = "give each disk one directory of its own".to_owned();
                add_conflict("log.dirs", problem, fix);
            }
        }
        errors
    }
}
