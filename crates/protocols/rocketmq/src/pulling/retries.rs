//! Stores a failed message for another attempt, or as a dead letter.
//!
//! The permission to read as a group covers both topics, unless an ACL denies writing to them. The
//! broker creates them when they are first needed.

use crate::agent::RocketAgent;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use broker::groups::queue::{DeadLetterBatch, DeadLetterCause, DeadRange};
use broker::{CreateTopic, DeadLetterTopicCreation, TopicImage};
use bytes::Bytes;
use gateway::{
    Deferral, Error, Kind, Result, TopicAndPartition, retry_while_unavailable, unavailable,
};
use records::{Offset, Record, Timestamp};

use crate::limits::RETRY_BYTES_MAX;

pub use broker::access::RETRY_PREFIX;

/// The topic where the failed messages of a group wait.
#[must_use]
pub fn retry_topic_of(group: &str) -> String {
    [RETRY_PREFIX, group].concat()
}

/// A failed message: how often it has failed, and where it was first stored. As a text, it is the
/// value of the header `rocketmq.retry`.
#[derive(Clone, Debug)]
pub struct RetryInfo {
    /// The failed deliveries so far.
    pub failures: i32,
    /// The partition where it was first stored.
    pub origin: TopicAndPartition,
    /// Its offset there, or -1 if that is not known.
    pub offset: i64,
    /// The name of that first topic, as the consumer spells it.
    pub client_topic: String,
    /// The message is in the caller's request, and was not read from a topic. This is not stored.
    pub is_from_caller: bool,
}

impl RetryInfo {
    /// Parses the value of the header `rocketmq.retry`: the failure count, the original topic,
    /// partition and offset, and the client's name of that topic. `None` if it is malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<RetryInfo> {
        let mut words = text.split(' ');
        let failures = words.next()?.parse().ok()?;
        let topic = words.next()?;
        let partition = words.next()?.parse().ok()?;
        Some(RetryInfo {
            failures,
            origin: (topic.into(), partition),
            offset: words.next()?.parse().ok()?,
            client_topic: words.next()?.to_owned(),
            is_from_caller: false,
        })
    }
}

impl fmt::Display for RetryInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {} {} {}",
            self.failures, self.origin.0, self.origin.1, self.offset, self.client_topic
        )
    }
}

impl RocketAgent {
    /// Appends a failed message to the retry topic of a group, and returns its offset. `batch`
    /// holds the message, with a delay before its next delivery. `retry` says where it came from.
    /// Creates the topic if necessary.
    pub async fn store_retry(
        &self,
        group: &str,
        retry: &RetryInfo,
        batch: Bytes,
        timeout: Duration,
    ) -> Result<i64> {
        self.require_group_read(group, &retry.origin.0)?;
        let retry_topic_name = retry_topic_of(group);
        self.require_not_denied(Action::Write, &retry_topic_name)?;
        if self.gateway().topic(&retry_topic_name).is_err() {
            Box::pin(retry_while_unavailable(|| {
                self.create_retry_topic(&retry_topic_name)
            }))
            .await?;
        }

        let topic = self.await_topic(&retry_topic_name).await?;
        // A client of another protocol may have auto-created the topic, without delayed delivery.
        if !self
            .gateway()
            .wait_for_config(topic.id)
            .await?
            .delivery_delay
        {
            Box::pin(
                self.driver
                    .internal_client
                    .replicas
                    .enable_delivery_delay(&retry_topic_name),
            )
            .await?;
        }

        // ACLs that deny reading the original topic must also apply to the copy.
        self.driver
            .internal_client
            .node()
            .protect_copies(&retry.origin.0, &retry_topic_name)
            .await?;
        let batch = self.with_author_headers(batch)?;
        // A retry topic has only one partition.
        self.append_with_quota((&topic, 0), batch, Deferral::Delayed, timeout)
            .await
    }

    /// Writes a message whose retries are used up to the dead-letter topic of a group. Creates that
    /// topic if necessary. Returns the offset.
    pub async fn store_dead_letter(
        &self,
        group: &str,
        retry: &RetryInfo,
        record: &Record<'_>,
        timeout: Duration,
    ) -> Result<i64> {
        self.require_group_read(group, &retry.origin.0)?;
        let gateway = self.gateway();
        let RetryInfo {
            origin: (source_topic, partition),
            offset,
            failures,
            ..
        } = retry;
        let deliveries = (*failures).try_into().unwrap_or(i16::MAX);
        let configured_topic = gateway
            .group_settings(group)
            .leases
            .dead_letter_topic
            .clone();
        // Ignore the group's own choice of topic if it would leak records to a user who may not
        // read the source.
        let configured_topic = configured_topic.filter(|target| {
            !broker::security::AccessDecision::dead_letters_leak_source(
                &gateway.config().security,
                gateway.guard().policy().acls(),
                group,
                source_topic,
                target,
            )
        });

        let topic_name =
            configured_topic.unwrap_or_else(|| gateway.config().dead_letter_topic_of(group).into());
        self.require_not_denied(Action::Write, &topic_name)?;
        let replicas = &self.driver.internal_client.replicas;
        let topic = retry_while_unavailable(|| async {
            replicas
                .dead_letter_topic(&topic_name, DeadLetterTopicCreation::Always)
                .await
                .map_err(unavailable)
        });
        let bytes_max = Box::pin(topic).await?.config().log.batch_bytes_max();

        let dead_range = DeadRange {
            offsets: Offset(*offset)..Offset(offset.saturating_add(1)),
            cause: DeadLetterCause::Exhausted,
            deliveries,
        };
        let now = Timestamp(gateway.env().clock.latest_ms());
        let mut dead_letters = DeadLetterBatch::new(
            (group.into(), source_topic.clone(), *partition),
            vec![dead_range],
            now,
            bytes_max,
        );
        // The broker's stamp is a header that vouches for the record's origin, and lets a redrive
        // copy it back there. Without an offset, a consumer has supplied the message. A redrive
        // must not take it to a topic that this consumer could not write to.
        let is_from_source = *offset >= 0;
        let is_from_writer =
            retry.is_from_caller && self.is_allowed(Action::Write, Resource::topic(source_topic));
        if !is_from_source && !is_from_writer {
            dead_letters = dead_letters.without_stamp();
        }
        dead_letters.add(Some(record));

        let batch = dead_letters
            .finish()
            .0
            .build()
            .map_err(|error| Kind::Invalid.error(error))?;
        let topic = self.await_topic(&topic_name).await?;
        let partition = partition.rem_euclid(topic.partitions.len().try_into().unwrap_or(1).max(1));
        // ACLs that deny reading the source topic must also apply to the copy.
        self.driver
            .internal_client
            .node()
            .protect_copies(source_topic, &topic_name)
            .await?;
        self.append_with_quota((&topic, partition), batch, Deferral::None, timeout)
            .await
    }

    /// Deletes the retry topic of a group, if it has one.
    pub async fn delete_retry_topic(&self, group: &str) -> Result<()> {
        self.require(Action::Delete, Resource::group(group))?;
        let Ok(topic) = self.gateway().topic(&retry_topic_of(group)) else {
            return Ok(());
        };
        let outcome = self
            .driver
            .internal_client
            .replicas
            .delete_topics(vec![topic.id], &self.submit_mode())
            .await
            .pop()
            .transpose();
        self.audit(
            "DeleteTopics",
            &topic.name,
            outcome.map(drop).map_err(Into::into),
        )
    }

    /// Creates a group's retry topic, with one partition and delayed delivery. It succeeds if the
    /// topic exists already.
    async fn create_retry_topic(&self, name: &str) -> Result<()> {
        let bytes_max = RETRY_BYTES_MAX.to_string();
        let configs = [
            ("cleanup.policy", "delete"),
            ("delivery.delay", "true"),
            ("max.message.bytes", &bytes_max),
        ];
        let configs = configs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let topic = CreateTopic {
            name: name.to_owned(),
            partitions: Some(1),
            configs,
            ..CreateTopic::default()
        };

        let mut outcomes = self
            .driver
            .internal_client
            .replicas
            .create_topics(vec![topic], &broker::SubmitMode::Apply)
            .await;
        match outcomes.pop().transpose().map_err(Error::from) {
            // Another call was faster.
            Err(error) if error.is(Kind::Conflict) => Ok(()),
            outcome => self.audit("CreateTopics", name, outcome.map(drop)),
        }
    }

    /// Looks up a topic that was just created, and retries while this node does not know it yet.
    async fn await_topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        retry_while_unavailable(|| {
            std::future::ready(
                self.gateway()
                    .topic(name)
                    .map_err(|error| unavailable(error.message)),
            )
        })
        .await
    }

    /// Appends a batch to a partition of a group's retry or dead-letter topic, within the caller's
    /// produce quota. Returns its offset.
    async fn append_with_quota(
        &self,
        topic_partition: (&TopicImage, i32),
        batch: Bytes,
        deferral: Deferral,
        timeout: Duration,
    ) -> Result<i64> {
        let timeout = self.wait_for_quota(QuotaKind::Produce, timeout).await?;
        self.charge_quota(QuotaKind::Produce, batch.len());
        let is_delayed = deferral == Deferral::Delayed;
        Ok(self
            .driver
            .internal_client
            .producer
            .append(
                topic_partition,
                batch,
                gateway::Delivery::from_delayed(is_delayed),
                self.driver.internal_client.router.deadlines_after(timeout),
            )
            .await?
            .offset)
    }
}
