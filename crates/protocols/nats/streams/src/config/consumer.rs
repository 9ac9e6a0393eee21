//! The configuration of a consumer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::stream::{Retention, StreamConfig};
use super::{SHORTEST_PERIOD, normalize_limit};
use crate::errors::{self, ApiError, CONSUMER_CONFIG};
use crate::filters::Filters;
use crate::json::{self, is_default};
use crate::limits::{FILTERS_MAX, NAME_BYTES_MAX};
use crate::time::{NANOS_PER_MS, NANOS_PER_SECOND, parse_time, to_ms};

const ACK_WAIT_DEFAULT: i64 = 30 * NANOS_PER_SECOND;
const ACK_PENDING_DEFAULT: i64 = 1_000;
const WAITING_DEFAULT: i64 = 512;
/// How long a consumer without a durable name outlasts its readers.
const INACTIVE_THRESHOLD_DEFAULT: i64 = 5 * NANOS_PER_SECOND;

/// A consumer's configuration, with its defaults filled in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerConfig {
    /// Its name if it is durable, or else empty.
    #[serde(skip_serializing_if = "is_default")]
    pub durable_name: String,
    pub(crate) name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) description: String,
    pub(crate) deliver_policy: DeliverPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) opt_start_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) opt_start_time: Option<String>,
    pub(crate) ack_policy: AckPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ack_wait: i64,
    pub(crate) max_deliver: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) backoff: Vec<i64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) filter_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) filter_subjects: Vec<String>,
    pub(crate) replay_policy: ReplayPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) rate_limit_bps: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_waiting: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_ack_pending: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) flow_control: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) headers_only: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_batch: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_expires: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_bytes: i64,
    /// Where a push consumer sends. Empty for a pull consumer.
    #[serde(skip_serializing_if = "is_default")]
    pub deliver_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) deliver_group: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) idle_heartbeat: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) inactive_threshold: i64,
    pub(crate) num_replicas: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) mem_storage: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) pause_until: Option<String>,
    #[serde(flatten)]
    unsupported: Map<String, Value>,
}

/// Where a consumer begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeliverPolicy {
    #[default]
    All,
    Last,
    New,
    ByStartSequence,
    ByStartTime,
    LastPerSubject,
}

/// What an acknowledgement settles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AckPolicy {
    /// A message is settled once it is sent.
    #[default]
    None,
    /// Its message, and all earlier ones.
    All,
    Explicit,
}

/// How fast a consumer gets old messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReplayPolicy {
    #[default]
    Instant,
    /// With the pauses that lay between them.
    Original,
}

impl ConsumerConfig {
    /// Reads and checks the `fields` of a request. `default_name` is used if they have no name.
    pub(crate) fn parse(
        fields: Map<String, Value>,
        default_name: &str,
        stream: &StreamConfig,
    ) -> Result<ConsumerConfig, ApiError> {
        let mut config: ConsumerConfig = json::from_fields(fields)?;
        super::refuse_unsupported(&mut config.unsupported, CONSUMER_CONFIG)?;
        for time in [&mut config.opt_start_time, &mut config.pause_until]
            .into_iter()
            .flatten()
        {
            *time = parse_time(time)?.to_string();
        }

        config.fill_defaults(default_name, stream);
        config.check_name()?;
        config.check_limits(stream)?;
        if config.is_push() {
            config.check_push(stream)?;
        } else {
            config.check_pull(stream)?;
        }
        config.check_filters()?;
        config.check_start()?;
        super::check_size(&config, CONSUMER_CONFIG)?;
        Ok(config)
    }

    pub(crate) fn to_json(&self) -> String {
        super::to_json(self)
    }

    pub(crate) fn is_push(&self) -> bool {
        !self.deliver_subject.is_empty()
    }

    /// Its filters, or `>` if it has none.
    pub fn filter_texts(&self) -> impl Iterator<Item = &str> {
        let single = match self.filter_subject.as_str() {
            "" => self.filter_subjects.is_empty().then_some(">"),
            filter => Some(filter),
        };
        self.filter_subjects
            .iter()
            .map(String::as_str)
            .chain(single)
    }

    pub(crate) fn filters(&self) -> Filters {
        Filters::new(self.filter_texts())
    }

    /// How long the delivery with this number, from 1, waits for its acknowledgement.
    pub(crate) fn ack_wait_ms(&self, delivery: u64) -> i64 {
        let index = usize::try_from(delivery.saturating_sub(1)).unwrap_or(usize::MAX);
        let backoff = self.backoff.get(index).or(self.backoff.last());
        to_ms(backoff.copied().unwrap_or(self.ack_wait))
    }

    /// The time of day until which it delivers nothing.
    pub(crate) fn pause_end_ms(&self) -> Option<i64> {
        Some(
            parse_time(self.pause_until.as_ref()?)
                .ok()?
                .as_millisecond(),
        )
    }

    pub(crate) fn start_time_ms(&self) -> Option<i64> {
        Some(
            parse_time(self.opt_start_time.as_ref()?)
                .ok()?
                .as_millisecond(),
        )
    }

    /// Rejects an update from `old` that changes a fixed setting.
    pub(crate) fn check_update(&self, old: &ConsumerConfig) -> Result<(), ApiError> {
        let changes = [
            (self.deliver_policy != old.deliver_policy, "deliver policy"),
            (self.mem_storage != old.mem_storage, "storage type"),
            (self.opt_start_seq != old.opt_start_seq, "start sequence"),
            (self.opt_start_time != old.opt_start_time, "start time"),
            (self.ack_policy != old.ack_policy, "ack policy"),
            (self.replay_policy != old.replay_policy, "replay policy"),
            (self.idle_heartbeat != old.idle_heartbeat, "heart beats"),
            (self.flow_control != old.flow_control, "flow control"),
            (self.is_push() != old.is_push(), "push or pull mode"),
            (self.max_waiting != old.max_waiting, "max waiting"),
            (
                self.durable_name.is_empty() && !old.durable_name.is_empty(),
                "durable name",
            ),
        ];
        changes.iter().try_for_each(|(is_changed, setting)| {
            CONSUMER_CONFIG
                .ensure_because(!is_changed, format_args!("{setting} can not be updated"))
        })
    }

    fn fill_defaults(&mut self, default_name: &str, stream: &StreamConfig) {
        let fill = |value: &mut i64, default: i64| {
            if *value == 0 {
                *value = default;
            }
        };

        super::drop_server_metadata(&mut self.metadata);
        if self.name.is_empty() {
            self.name = match self.durable_name.as_str() {
                "" => default_name.to_owned(),
                name => name.to_owned(),
            };
        }
        normalize_limit(&mut self.max_deliver);
        self.max_ack_pending = self.max_ack_pending.max(-1);
        for value in [
            &mut self.max_waiting,
            &mut self.max_batch,
            &mut self.max_expires,
            &mut self.max_bytes,
            &mut self.idle_heartbeat,
            &mut self.inactive_threshold,
        ] {
            *value = (*value).max(0);
        }

        if !self.is_push() {
            fill(&mut self.max_waiting, WAITING_DEFAULT);
        }
        if self.ack_policy != AckPolicy::None {
            fill(&mut self.ack_wait, ACK_WAIT_DEFAULT);
            fill(
                &mut self.max_ack_pending,
                stream.consumer_limits.max_ack_pending,
            );
            fill(&mut self.max_ack_pending, ACK_PENDING_DEFAULT);
        }
        self.ack_wait = self.backoff.first().copied().unwrap_or(self.ack_wait);
        fill(
            &mut self.inactive_threshold,
            stream.consumer_limits.inactive_threshold.max(0),
        );
        if self.durable_name.is_empty() {
            fill(&mut self.inactive_threshold, INACTIVE_THRESHOLD_DEFAULT);
        }
    }

    fn check_name(&self) -> Result<(), ApiError> {
        errors::NAMES_DIFFER
            .ensure(self.durable_name.is_empty() || self.durable_name == self.name)?;
        errors::CONSUMER_NAME_TOO_LONG.ensure(self.name.len() <= NAME_BYTES_MAX)?;
        errors::BAD_CONSUMER_NAME.ensure(super::is_valid_name(&self.name))
    }

    fn check_limits(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let is_within = |value: i64, bound: i64| bound <= 0 || value <= bound;
        let bounds = stream.consumer_limits;

        errors::NEGATIVE_REPLICAS.ensure(self.num_replicas >= 0)?;
        errors::REPLICAS_EXCEED_STREAM.ensure(self.num_replicas <= stream.num_replicas)?;
        errors::NEGATIVE_BACKOFF.ensure(self.backoff.iter().all(|wait| *wait >= 0))?;
        errors::NEGATIVE_ACK_WAIT.ensure(self.ack_wait >= 0)?;
        let backoff_count = self.backoff.len().try_into().unwrap_or(i64::MAX);
        errors::BACKOFF_TOO_LONG.ensure(is_within(backoff_count, self.max_deliver))?;
        errors::ACK_PENDING_EXCESS
            .ensure(is_within(self.max_ack_pending, bounds.max_ack_pending))?;
        errors::THRESHOLD_EXCESS.ensure(is_within(
            self.inactive_threshold,
            bounds.inactive_threshold,
        ))
    }

    fn check_push(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        let target = &self.deliver_subject;
        errors::INVALID_DELIVER_SUBJECT.ensure(subjects::is_valid_filter(target))?;
        errors::DELIVER_TO_WILDCARDS.ensure(subjects::is_valid_subject(target))?;
        let is_stored = stream
            .subjects
            .iter()
            .any(|filter| subjects::matches(filter, target));
        errors::DELIVER_CYCLE.ensure(!is_stored)?;

        errors::PUSH_WITH_MAX_WAITING.ensure(self.max_waiting == 0)?;
        errors::ACK_PENDING_WITHOUT_ACKS
            .ensure(self.max_ack_pending <= 0 || self.ack_policy != AckPolicy::None)?;
        errors::SMALL_HEARTBEAT.ensure(!(1..SHORTEST_PERIOD).contains(&self.idle_heartbeat))?;
        errors::FLOW_CONTROL_WITHOUT_HEARTBEAT.ensure(!self.flow_control || self.idle_heartbeat > 0)
    }

    fn check_pull(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        errors::PULL_WITHOUT_ACKS.ensure(
            self.ack_policy != AckPolicy::None || stream.retention != Retention::WorkQueue,
        )?;
        errors::PULL_WITH_RATE_LIMIT.ensure(self.rate_limit_bps == 0)?;
        errors::PULL_WITH_HEARTBEAT.ensure(self.idle_heartbeat == 0)?;
        errors::PULL_WITH_FLOW_CONTROL.ensure(!self.flow_control)?;
        errors::SMALL_MAX_EXPIRES.ensure(!(1..NANOS_PER_MS).contains(&self.max_expires))
    }

    fn check_filters(&self) -> Result<(), ApiError> {
        errors::BOTH_FILTER_FIELDS
            .ensure(self.filter_subject.is_empty() || self.filter_subjects.is_empty())?;
        CONSUMER_CONFIG.ensure_because(
            self.filter_subjects.len() <= FILTERS_MAX,
            format_args!("a consumer has at most {FILTERS_MAX} filters"),
        )?;
        errors::EMPTY_FILTER.ensure(!self.filter_subjects.iter().any(String::is_empty))?;

        for (index, filter) in self.filter_texts().enumerate() {
            errors::STREAM_CONFIG
                .ensure_because(subjects::is_valid_filter(filter), "invalid subject")?;
            let is_nested =
                |other| subjects::covers(filter, other) || subjects::covers(other, filter);
            errors::FILTERS_OVERLAP.ensure(!self.filter_texts().take(index).any(is_nested))?;
        }
        Ok(())
    }

    fn check_start(&self) -> Result<(), ApiError> {
        let policy = self.deliver_policy;
        errors::INVALID_START.ensure_because(
            (policy == DeliverPolicy::ByStartSequence) == (self.opt_start_seq > 0),
            "the deliver policy by_start_sequence and opt_start_seq need each other",
        )?;
        errors::INVALID_START.ensure_because(
            (policy == DeliverPolicy::ByStartTime) == self.opt_start_time.is_some(),
            "the deliver policy by_start_time and opt_start_time need each other",
        )?;
        let has_filter = !self.filter_subject.is_empty() || !self.filter_subjects.is_empty();
        errors::INVALID_START.ensure_because(
            policy != DeliverPolicy::LastPerSubject || has_filter,
            "the deliver policy last_per_subject needs a filter subject",
        )
    }
}
