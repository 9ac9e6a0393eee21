//! Reads, redrives and discards dead letters.
//!
//! The cursor reads and writes with a node's permissions, so it checks the caller's permissions
//! itself: for the dead-letter topic, and for each topic that a dead letter names.

use broker::TopicImage;
use broker::access::{Action, QuotaKind, Resource};
use broker::admin::ExecutionMode;
use broker::security::DeadLetterFilter;
use client::ConsumedRecord;
use dead_letters::{
    ConsumedDeadLetters, DeadLetter, DeadLetterReader, LEDGER_TOPIC, OriginalFinder,
    PartitionRange, SettlementCounts, SettlementRun, SourcePosition, StampPolicy,
};
use env::clock::timeout;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::agent::Agent;
use crate::error::{Error, Kind, Result};
use crate::gateway::Gateway;

/// The cluster stats omit the queues that cannot be counted in this time.
const COUNT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
const CONCURRENT_COUNTS_MAX: usize = 16;

/// One caller's cursor over the dead letters of a topic.
pub struct DeadLetterCursor<'a> {
    agent: &'a Agent,
    topic: &'a TopicImage,
    reader: DeadLetterReader,
    /// Set if the caller is denied some of the topic's sources.
    filter: Option<DeadLetterFilter>,
    originals: OriginalFinder,
    /// The redrive or discard in progress, with its action and whether it is a dry run.
    settlement: Option<(SettlementRun<'a>, dead_letters::SettleAction<'a>, bool)>,
}

impl Agent {
    /// Opens a cursor over a dead-letter topic. `select_range` gets each partition's offset range,
    /// and returns the part to read.
    pub async fn open_dead_letters<'a>(
        &'a self,
        topic: &'a TopicImage,
        select_range: impl FnMut(PartitionRange) -> Option<PartitionRange>,
    ) -> Result<DeadLetterCursor<'a>> {
        let filter = self.require_dead_letter_read(&topic.name)?;
        let cluster = self.gateway.kafka_clients.connect_to_cluster().await?;
        let mut reader = Box::pin(DeadLetterReader::open(
            &cluster,
            &topic.name,
            None,
            select_range,
        ))
        .await?;
        // A queue's consumer may have handled some of these dead letters already.
        reader.mark_consumed(self.consumed_dead_letters(&topic.name).await?);
        let originals = OriginalFinder::new(&cluster);
        Ok(DeadLetterCursor {
            agent: self,
            topic,
            reader,
            filter,
            originals,
            settlement: None,
        })
    }

    /// Fails unless the caller may read at least some dead letters of a topic. Returns the filter
    /// for them, unless it may read all.
    pub fn require_dead_letter_read(&self, topic: &str) -> Result<Option<DeadLetterFilter>> {
        let filter = self
            .gateway
            .guard()
            .dead_letter_filter(self.caller(), topic);
        // A filter exists only for a caller with partial access. Any other needs the permission to
        // read the topic.
        if filter.is_none() {
            self.require(Action::Read, Resource::topic(topic))?;
        }
        Ok(filter)
    }

    /// Whether a redrive to the source topic needs the broker's stamp on a dead letter: a header
    /// which shows that no client has forged it.
    #[must_use]
    pub fn stamp_policy(&self) -> StampPolicy {
        if self.gateway.guard().is_auth_disabled() {
            StampPolicy::Optional
        } else {
            StampPolicy::Required
        }
    }

    /// The dead letters in a topic that a queue's consumer has already settled. A protocol whose
    /// queues consume dead letters supplies the look-up. Without one, there are none.
    #[env::boxed]
    pub async fn consumed_dead_letters(&self, topic: &str) -> Result<ConsumedDeadLetters> {
        self.require_dead_letter_read(topic)?;
        let topic = self.gateway.topic(topic)?;
        match self.gateway.find_extension::<DeadLetterQueueHooks>() {
            Some(queues) => (queues.consumed)(self.clone(), topic).await,
            None => Ok(ConsumedDeadLetters::default()),
        }
    }

    /// The topics of the queues that get dead letters, as far as the caller may see them.
    #[must_use]
    pub fn dead_letter_queue_topics(&self) -> BTreeSet<String> {
        self.gateway
            .find_extension::<DeadLetterQueueHooks>()
            .map(|queues| (queues.topics)(self.clone()))
            .unwrap_or_default()
    }
}

impl Gateway {
    /// Gives the stats collector a callback that lists the topics of dead-letter queues, each with
    /// the offsets that its consumers have settled. It leaves out queues that are only a stage of a
    /// delay or a retry.
    ///
    /// The offsets are `None` if the look-up fails or times out.
    pub(crate) fn register_dead_letter_queue_lookup(self: &Arc<Gateway>) {
        let gateway = Arc::downgrade(self);
        _ = self
            .stats_collector()
            .dead_letter_queue_lookup
            .set(Box::new(move |stats| {
                let agent = gateway.upgrade().map(|gateway| {
                    Agent::new(
                        gateway.clone(),
                        gateway.guard().local_node_caller(),
                        Arc::default(),
                    )
                });
                Box::pin(async move {
                    let Some(agent) = &agent else {
                        return Vec::new();
                    };
                    let deadline = agent.gateway.router.now() + COUNT_TIMEOUT;
                    let queues = agent.gateway.find_extension::<DeadLetterQueueHooks>();
                    let topic_names = queues
                        .map(|queues| (queues.final_topics)(agent.clone()))
                        .unwrap_or_default();
                    let lookups = topic_names
                        .iter()
                        .filter_map(|name| stats.image.topic(name))
                        .map(|topic| async move {
                            let remaining = deadline.saturating_sub(agent.gateway.router.now());
                            let consumed = match stats.topic(topic.id).records {
                                0 => Some(ConsumedDeadLetters::default()),
                                _ => timeout(remaining, agent.consumed_dead_letters(&topic.name))
                                    .await
                                    .and_then(Result::ok),
                            };
                            (topic.id, consumed)
                        });

                    stream::iter(Vec::from_iter(lookups))
                        .buffer_unordered(CONCURRENT_COUNTS_MAX)
                        .collect()
                        .await
                })
            }));
    }
}

/// The callbacks that a protocol attaches if its queues consume dead letters.
pub struct DeadLetterQueueHooks {
    /// Implements [`Agent::dead_letter_queue_topics`].
    pub topics: fn(Agent) -> BTreeSet<String>,
    /// Those of `topics` that are not a stage of a delay or a retry. Only their dead letters count
    /// as open.
    pub final_topics: fn(Agent) -> BTreeSet<String>,
    /// Implements [`Agent::consumed_dead_letters`].
    pub consumed: fn(Agent, Arc<TopicImage>) -> BoxFuture<'static, Result<ConsumedDeadLetters>>,
}

impl<'a> DeadLetterCursor<'a> {
    /// Reads one record. Returns `None` at the end, and `Some(None)` for a record that is not a
    /// dead letter, or that the caller may not see.
    #[env::boxed]
    pub async fn read(&mut self) -> Result<Option<Option<DeadLetter>>> {
        let is_visible = |dead_letter: &DeadLetter| {
            let headers = dead_letter.record.headers.iter();
            let headers = headers.map(|header| (header.name.as_bytes(), header.value.as_deref()));
            self.filter
                .as_ref()
                .is_none_or(|filter| broker::sources::are_sources_allowed(filter, headers))
        };
        Ok(self
            .reader
            .read_next()
            .await?
            .map(|dead_letter| dead_letter.filter(is_visible)))
    }

    /// The offset ranges that have not been read yet, and their approximate record count.
    #[must_use]
    pub fn remaining(&self) -> (Vec<PartitionRange>, u64) {
        (self.reader.unread_ranges(), self.reader.unread_count())
    }

    /// The record that a dead letter refers to. `None` if it is deleted, or if the caller may not
    /// read it.
    #[env::boxed]
    pub async fn original_record(
        &mut self,
        dead_letter: &DeadLetter,
    ) -> Result<Option<ConsumedRecord>> {
        // A copy inside the dead letter needs no permission on the source topic.
        let may_read = dead_letter.has_copy()
            || self
                .agent
                .is_allowed(Action::Read, Resource::topic(&dead_letter.source.topic));
        if may_read {
            Ok(self.originals.find(dead_letter).await?)
        } else {
            Ok(None)
        }
    }

    /// Starts a redrive or discard, which [`DeadLetterCursor::settle`] then applies to each dead
    /// letter. A dry run only counts.
    ///
    /// The caller must be allowed to write to the ledger, the topic that records which dead letters
    /// are settled.
    #[env::boxed]
    pub async fn begin_settlement(
        &mut self,
        action: dead_letters::SettleAction<'a>,
        mode: ExecutionMode,
    ) -> Result<()> {
        let dry_run = mode == ExecutionMode::DryRun;
        self.agent
            .require(Action::Write, Resource::topic(LEDGER_TOPIC))?;
        let stamp_policy = self.agent.stamp_policy();
        let writer = self.agent.kafka_writer(Some(self.topic.id)).await?;
        let settlement = SettlementRun::begin(&writer, action, stamp_policy, dry_run).await?;
        self.settlement = Some((settlement, action, dry_run));
        Ok(())
    }

    /// Checks the caller's permissions, and redrives or discards one dead letter. That takes effect
    /// with [`DeadLetterCursor::save_settlement`] at the latest.
    ///
    /// A dead letter holds a copy of its original record, or else only refers to it. In that case,
    /// a redrive reads the source topic.
    #[env::boxed]
    pub async fn settle(&mut self, dead_letter: DeadLetter) -> Result<()> {
        let (settlement, action, _) = self.settlement.as_mut().ok_or_else(no_settlement_error)?;
        if let dead_letters::SettleAction::Redrive { target_topic } = *action {
            if !dead_letter.has_copy() {
                self.agent
                    .require(Action::Read, Resource::topic(&dead_letter.source.topic))?;
            }
            self.agent.require_topic_change(
                Action::Write,
                target_topic.unwrap_or(&dead_letter.source.topic),
            )?;
        }
        let (agent, is_stamped) = (self.agent, dead_letter.is_stamped());
        let prepare = |record: &mut client::NewRecord| {
            // The broker stamps its own dead letters with a header. Any other may be forged and
            // name any record, so treat that record's headers as the caller's own.
            if !is_stamped {
                agent.remove_forged_headers(&mut record.headers);
            }
            agent.add_author_header(record);
            let bytes = [&record.key, &record.value]
                .into_iter()
                .flatten()
                .map(bytes::Bytes::len);
            agent.charge_quota(QuotaKind::Produce, bytes.sum());
        };
        settlement.settle(dead_letter, &prepare).await?;

        if settlement.is_full() {
            agent.commit_redrive(settlement, &mut self.reader).await?;
        }
        Ok(())
    }

    /// Marks these records as already redriven, so that they are not sent again.
    pub(super) fn mark_sent(&mut self, records: Vec<SourcePosition>) {
        if let Some((settlement, ..)) = &mut self.settlement {
            settlement.sent_records.extend(records);
        }
    }

    pub(super) fn sent_records(&self) -> Vec<SourcePosition> {
        self.settlement
            .iter()
            .flat_map(|(settlement, ..)| &settlement.sent_records)
            .cloned()
            .collect()
    }

    /// Ends a redrive or discard: records in the ledger topic which dead letters it has settled,
    /// and writes the audit log.
    ///
    /// `failure` is the error that has interrupted it, if any. The dead letters before that are
    /// still recorded. Returns their counts, and the first error.
    #[env::boxed]
    pub async fn save_settlement(
        &mut self,
        failure: Option<Error>,
    ) -> (SettlementCounts, Option<Error>) {
        let Some((mut settlement, action, dry_run)) = self.settlement.take() else {
            return (SettlementCounts::default(), Some(no_settlement_error()));
        };
        let saved = match action {
            dead_letters::SettleAction::Redrive { .. } if !dry_run => {
                self.agent
                    .commit_redrive(&mut settlement, &mut self.reader)
                    .await
            }
            // These write at most to the ledger, so they need no transaction.
            _ => settlement
                .commit(&mut self.reader)
                .await
                .map_err(Into::into),
        };
        let (counts, outcome) = (settlement.counts, failure.map_or(saved, Err));
        if dry_run {
            return (counts, outcome.err());
        }

        self.agent.gateway.stats_collector().invalidate();
        let subject = format!(
            "{}: {} {}",
            self.topic.name,
            counts.settled,
            action.outcome()
        );
        (
            counts,
            self.agent.audit("SettleLetters", &subject, outcome).err(),
        )
    }
}

fn no_settlement_error() -> Error {
    Kind::Failed.error("no action was chosen for the dead letters")
}
