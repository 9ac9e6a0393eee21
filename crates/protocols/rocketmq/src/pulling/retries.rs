//! Stores a failed message for another attempt, or as a dead letter.
//!
//! The permission to read as a group covers both topics, unless an ACL denies writing to them. The broker creates them when they are
//! first needed.

use crate::agent::RocketAgent;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use broker::groups::queue::{Cause, DeadLetterBatch, DeadRange};
use broker::{CreateTopic, TopicImage};
use bytes::Bytes;
use gateway::{Error, Kind, Result, TopicAndPartition, insist, unavailable};
use records::{Offset, Record, Timestamp};

use crate::limits::RETRY_BYTES_MAX;

pub use broker::access::RETRY_PREFIX;

/// The topic where the failed messages of a group wait.
#[must_use]
pub fn retry_topic_of(group: &str) -> String {
    [RETRY_PREFIX, group].concat()
}

/// A failed message: how often it has failed, and where it was first stored. As a text, it is the value of the header `rocketmq.retry`.
#[derive(Clone, Debug)]
pub struct Retry {
    /// The failed deliveries so far.
    pub failures: i32,
    /// Its first partition.
    pub place: TopicAndPartition,
    /// Its offset there, or -1 if that is not known.
    pub offset: i64,
    /// The name of that first topic, as the consumer spells it.
    pub asked: String,
    /// The message is in the caller's request, and was not read from a topic. This is not stored.
    pub is_from_caller: bool,
}

impl Retry {
    /// `None` if the text is malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Retry> {
        let mut words = text.split(' ');
        let failures = words.next()?.parse().ok()?;
        let topic = words.next()?;
        let partition = words.next()?.parse().ok()?;
        Some(Retry {
            failures,
            place: (topic.into(), partition),
            offset: words.next()?.parse().ok()?,
            asked: words.next()?.to_owned(),
            is_from_caller: false,
        })
    }
}

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {} {} {}",
            self.failures, self.place.0, self.place.1, self.offset, self.asked
        )
    }
}

impl RocketAgent {
    /// Appends a delayed message to the retry topic of a group. Returns its offset.
    pub async fn store_retry(
        &self,
        group: &str,
        retry: &Retry,
        batch: Bytes,
        within: Duration,
    ) -> Result<i64> {
        self.require_reading(group, &retry.place.0)?;
        let name = retry_topic_of(group);
        self.require_not_denied(Action::Write, &name)?;
        if self.gateway().topic(&name).is_err() {
            Box::pin(insist(|| self.create_retry_topic(&name))).await?;
        }

        let topic = self.await_topic(&name).await?;
        // A client of another protocol may have created it by looking at it.
        if !self.gateway().wait_for_config(topic.id).await?.delivery_delay {
            Box::pin(self.driver.remote.replicas.allow_delays(&name)).await?;
        }

        self.driver.remote.node().protect_copies(&retry.place.0, &name).await?;
        let batch = self.with_author(batch)?;
        self.store_for_group((&topic, 0), batch, true, within).await
    }

    /// Writes a message to the dead-letter topic of a group. Returns its offset.
    pub async fn store_dead_letter(
        &self,
        group: &str,
        retry: &Retry,
        record: &Record<'_>,
        within: Duration,
    ) -> Result<i64> {
        self.require_reading(group, &retry.place.0)?;
        let gateway = self.gateway();
        let Retry { place: (source, partition), offset, failures, .. } = retry;
        let deliveries = (*failures).try_into().unwrap_or(i16::MAX);
        let configured = gateway.group_settings(group).leases.dead_letter_topic.clone();
        let configured = configured.filter(|it| {
            !broker::security::Decision::reveals_letters(
                &gateway.config().security,
                gateway.guard().policy().acls(),
                group,
                source,
                it,
            )
        });

        let name =
            configured.unwrap_or_else(|| gateway.config().dead_letter_topic_of(group).into());
        self.require_not_denied(Action::Write, &name)?;
        let replicas = &self.driver.remote.replicas;
        let is_required = true;
        let topic = insist(|| async {
            replicas.dead_letter_topic(&name, is_required).await.map_err(unavailable)
        });
        let config = Box::pin(topic).await?.config();
        let bytes_max = config
            .log
            .max_message_bytes
            .min(config.log.segment_bytes)
            .try_into()
            .unwrap_or(usize::MAX);

        let dead = DeadRange {
            offsets: Offset(*offset)..Offset(offset.saturating_add(1)),
            cause: Cause::Exhausted,
            deliveries,
        };
        let now = Timestamp(gateway.env().clock.latest_ms());
        let mut letters = DeadLetterBatch::new(
            (group.into(), source.clone(), *partition),
            vec![dead],
            now,
            bytes_max,
        );
        // Without an offset, a consumer has supplied the message. A redrive must not take it to a
        // topic that this consumer could not write to.
        let is_from_source = *offset >= 0;
        let is_from_writer =
            retry.is_from_caller && self.may(Action::Write, Resource::topic(source));
        if !is_from_source && !is_from_writer {
            letters = letters.without_stamp();
        }
        letters.add(Some(record));

        let batch = letters.finish().0.build().map_err(|it| Kind::Invalid.because(it))?;
        let topic = self.await_topic(&name).await?;
        let partition = partition.rem_euclid(topic.partitions.len().try_into().unwrap_or(1).max(1));
        self.driver.remote.node().protect_copies(source, &name).await?;
        let is_delayed = false;
        self.store_for_group((&topic, partition), batch, is_delayed, within).await
    }

    /// Deletes the retry topic of a group, if it has one.
    pub async fn delete_retries(&self, group: &str) -> Result<()> {
        self.require(Action::Delete, Resource::group(group))?;
        let Ok(topic) = self.gateway().topic(&retry_topic_of(group)) else { return Ok(()) };
        let outcome = self
            .driver
            .remote
            .replicas
            .delete_topics(vec![topic.id], &broker::Intent::Apply)
            .await
            .pop()
            .transpose();
        self.audit("DeleteTopics", &topic.name, outcome.map(drop).map_err(Into::into))
    }

    /// Creates a group's retry topic, with one partition and delayed delivery. It succeeds if the topic exists already.
    async fn create_retry_topic(&self, name: &str) -> Result<()> {
        let bytes_max = RETRY_BYTES_MAX.to_string();
        let configs = [
            ("cleanup.policy", "delete"),
            ("delivery.delay", "true"),
            ("max.message.bytes", &bytes_max),
        ];
        let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let topic = CreateTopic {
            name: name.to_owned(),
            partitions: Some(1),
            configs,
            ..CreateTopic::default()
        };

        let mut outcomes =
            self.driver.remote.replicas.create_topics(vec![topic], &broker::Intent::Apply).await;
        match outcomes.pop().transpose().map_err(Error::from) {
            // Another call was faster.
            Err(error) if error.is(Kind::Conflict) => Ok(()),
            outcome => self.audit("CreateTopics", name, outcome.map(drop)),
        }
    }

    /// Looks up a topic that was just created, and retries while this node does not know it yet.
    async fn await_topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        insist(|| {
            std::future::ready(self.gateway().topic(name).map_err(|it| unavailable(it.message)))
        })
        .await
    }

    /// Appends a batch to a partition of a group's retry or dead-letter topic, within the caller's produce quota. Returns its offset.
    async fn store_for_group(
        &self,
        to: (&TopicImage, i32),
        batch: Bytes,
        is_delayed: bool,
        within: Duration,
    ) -> Result<i64> {
        let within = self.throttle(QuotaKind::Produce, within).await?;
        self.charge(QuotaKind::Produce, batch.len());
        Ok(self
            .driver
            .remote
            .producer
            .append(to, batch, is_delayed, self.driver.remote.router.within(within))
            .await?
            .offset)
    }
}
