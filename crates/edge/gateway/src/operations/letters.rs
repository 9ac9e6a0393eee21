//! Reads, redrives and discards dead letters.
//!
//! The cursor reads and writes with a node's rights, so it checks the caller's permissions itself:
//! for the dead-letter topic, and for each topic that a dead letter names.

use broker::TopicImage;
use broker::access::{Action, QuotaKind, Resource};
use broker::admin::Mode;
use broker::security::SourceFilter;
use client::{Cluster, ConsumedRecord};
use dead_letters::{
    Consumed, Counts, DeadLetter, Extent, LEDGER, Letters, Originals, Settlement, SourceRecord,
    StampPolicy,
};
use env::clock::timeout;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::agent::Agent;
use crate::error::{Error, Kind, Result};
use crate::gateway::Gateway;

/// A survey goes on without the queues that it cannot count in this time.
const COUNT_TIME: std::time::Duration = std::time::Duration::from_secs(1);
const COUNTS_AT_ONCE: usize = 16;
/// How long a redrive waits for its records. The rest of its turn is for the ledger.
const SENDING_TIME: std::time::Duration = std::time::Duration::from_secs(9);

/// One caller's cursor over the dead letters of a topic.
pub struct DeadLetterCursor<'a> {
    agent: &'a Agent,
    topic: &'a TopicImage,
    cluster: Cluster,
    letters: Letters,
    /// Set if the caller is denied some of the topic's sources.
    filter: Option<SourceFilter>,
    originals: Originals,
    /// The redrive or discard in progress, with its action and whether it is a dry run.
    settlement: Option<(Settlement<'a>, dead_letters::Action<'a>, bool)>,
}

impl Agent {
    /// Opens a dead-letter topic. `narrow` gets what each partition holds, and returns what to read of it.
    pub async fn letters<'a>(
        &'a self,
        topic: &'a TopicImage,
        narrow: impl FnMut(Extent) -> Option<Extent>,
    ) -> Result<DeadLetterCursor<'a>> {
        let filter = self.require_reading_letters(&topic.name)?;
        let cluster = self.gateway.peers.cluster().await?;
        let mut letters = Box::pin(Letters::open(&cluster, &topic.name, None, narrow)).await?;
        letters.pass_over(self.consumed_letters(&topic.name).await?);
        let originals = Originals::new(&cluster);
        Ok(DeadLetterCursor {
            agent: self,
            topic,
            cluster,
            letters,
            filter,
            originals,
            settlement: None,
        })
    }

    /// Fails unless the caller may read at least some dead letters of a topic. Returns the filter
    /// for them, unless it may read all.
    pub fn require_reading_letters(&self, topic: &str) -> Result<Option<SourceFilter>> {
        let filter = self.gateway.guard().source_filter(self.caller(), topic);
        if filter.is_none() {
            self.require(Action::Read, Resource::topic(topic))?;
        }
        Ok(filter)
    }

    /// Whether a redrive to the source needs the broker's stamp on a dead letter.
    #[must_use]
    pub fn stamp_policy(&self) -> StampPolicy {
        if self.gateway.guard().is_open() { StampPolicy::Optional } else { StampPolicy::Required }
    }

    /// The dead letters in a topic that a queue's consumer has already settled.
    #[env::boxed]
    pub async fn consumed_letters(&self, topic: &str) -> Result<Consumed> {
        self.require_reading_letters(topic)?;
        let topic = self.gateway.topic(topic)?;
        match self.gateway.find_part::<LetterQueues>() {
            Some(queues) => (queues.consumed)(self.clone(), topic).await,
            None => Ok(Consumed::default()),
        }
    }

    /// The topics of the queues that get dead letters, as far as the caller may see them.
    #[must_use]
    pub fn letter_queues(&self) -> BTreeSet<String> {
        self.gateway
            .find_part::<LetterQueues>()
            .map(|it| (it.topics)(self.clone()))
            .unwrap_or_default()
    }
}

impl Gateway {
    /// Makes each survey count the dead letters in the queues of [`LetterQueues`].
    pub(crate) fn count_letters_of_queues(self: &Arc<Gateway>) {
        let gateway = Arc::downgrade(self);
        _ = self.surveyor().letter_queues.set(Box::new(move |survey| {
            let agent = gateway
                .upgrade()
                .map(|it| Agent::new(it.clone(), it.guard().own_node(), Arc::default()));
            Box::pin(async move {
                let Some(agent) = &agent else { return Vec::new() };
                let until = agent.gateway.router.now() + COUNT_TIME;
                let queues = agent.gateway.find_part::<LetterQueues>();
                let names = queues.map(|it| (it.final_topics)(agent.clone())).unwrap_or_default();
                let topics =
                    names.iter().filter_map(|it| survey.image.topic(it)).map(|topic| async move {
                        let left = until.saturating_sub(agent.gateway.router.now());
                        let consumed = match survey.topic(topic.id).records {
                            0 => Some(Consumed::default()),
                            _ => timeout(left, agent.consumed_letters(&topic.name))
                                .await
                                .and_then(Result::ok),
                        };
                        (topic.id, consumed)
                    });

                stream::iter(Vec::from_iter(topics))
                    .buffer_unordered(COUNTS_AT_ONCE)
                    .collect()
                    .await
            })
        }));
    }
}

/// A protocol whose queues consume dead letters attaches this.
pub struct LetterQueues {
    /// Answers [`Agent::letter_queues`].
    pub topics: fn(Agent) -> BTreeSet<String>,
    /// Those of `topics` that are not a stage of a delay or a retry. Only their dead letters count as open.
    pub final_topics: fn(Agent) -> BTreeSet<String>,
    /// Answers [`Agent::consumed_letters`].
    pub consumed: fn(Agent, Arc<TopicImage>) -> BoxFuture<'static, Result<Consumed>>,
}

impl<'a> DeadLetterCursor<'a> {
    /// Reads one record. Returns `None` at the end, and `Some(None)` for a record that is not a
    /// dead letter, or that the caller may not see.
    #[env::boxed]
    pub async fn read(&mut self) -> Result<Option<Option<DeadLetter>>> {
        let is_visible = |letter: &DeadLetter| {
            let headers = letter.record.headers.iter();
            let headers = headers.map(|header| (header.name.as_bytes(), header.value.as_deref()));
            self.filter.as_ref().is_none_or(|filter| broker::sources::is_visible(filter, headers))
        };
        Ok(self.letters.read().await?.map(|letter| letter.filter(is_visible)))
    }

    /// What has not been read yet, and about how many records that is.
    #[must_use]
    pub fn rest(&self) -> (Vec<Extent>, u64) {
        (self.letters.rest(), self.letters.left())
    }

    /// The record that a dead letter refers to. `None` if it is deleted, or if the caller may not read it.
    #[env::boxed]
    pub async fn original(&mut self, letter: &DeadLetter) -> Result<Option<ConsumedRecord>> {
        match letter.has_copy()
            || self.agent.may(Action::Read, Resource::topic(&letter.source.topic))
        {
            true => Ok(self.originals.of(letter).await?),
            false => Ok(None),
        }
    }

    /// Chooses the action of [`DeadLetterCursor::take`]. A dry run only counts.
    #[env::boxed]
    pub async fn begin(&mut self, action: dead_letters::Action<'a>, mode: Mode) -> Result<()> {
        let dry_run = mode == Mode::DryRun;
        self.agent.require(Action::Write, Resource::topic(LEDGER))?;
        let stamps = self.agent.stamp_policy();
        let patience = Some(env::clock::Deadline::after(SENDING_TIME));
        let mut settlement = Settlement::begin(&self.cluster, action, stamps, dry_run).await?;
        settlement.patience = patience;
        self.settlement = Some((settlement, action, dry_run));
        Ok(())
    }

    /// Redrives or discards a dead letter. [`DeadLetterCursor::save`] then records it as settled.
    #[env::boxed]
    pub async fn take(&mut self, letter: DeadLetter) -> Result<()> {
        let (settlement, action, _) = self.settlement.as_mut().ok_or_else(not_begun)?;
        if let dead_letters::Action::Redrive { to } = *action {
            if !letter.has_copy() {
                self.agent.require(Action::Read, Resource::topic(&letter.source.topic))?;
            }
            self.agent.require_change(Action::Write, to.unwrap_or(&letter.source.topic))?;
        }
        let (agent, is_stamped) = (self.agent, letter.is_stamped());
        let prepare = |record: &mut client::NewRecord| {
            // A client can write a letter that names any record, so its stamps are the caller's claims.
            if !is_stamped {
                agent.remove_false_headers(&mut record.headers);
            }
            agent.stamp_author(record);
            let bytes = [&record.key, &record.value].into_iter().flatten().map(bytes::Bytes::len);
            agent.charge(QuotaKind::Produce, bytes.sum());
        };
        Ok(settlement.take(letter, &prepare).await?)
    }

    /// Keeps these records from being sent again.
    pub(super) fn assume_sent(&mut self, records: Vec<SourceRecord>) {
        if let Some((settlement, ..)) = &mut self.settlement {
            settlement.sent.extend(records);
        }
    }

    pub(super) fn sent(&self) -> Vec<SourceRecord> {
        self.settlement.iter().flat_map(|(settlement, ..)| &settlement.sent).cloned().collect()
    }

    /// Records the dead letters passed to [`DeadLetterCursor::take`] as settled, also after a `failure`.
    /// Returns their counts, and the first failure.
    #[env::boxed]
    pub async fn save(&mut self, failure: Option<Error>) -> (Counts, Option<Error>) {
        let Some((mut settlement, action, dry_run)) = self.settlement.take() else {
            return (Counts::default(), Some(not_begun()));
        };
        let saved = settlement.save(&mut self.letters).await.map_err(Into::into);
        let (counts, outcome) = (settlement.counts, failure.map_or(saved, Err));
        if dry_run {
            return (counts, outcome.err());
        }

        self.agent.gateway.surveyor().note_change(true);
        let subject = format!("{}: {} {}", self.topic.name, counts.settled, action.outcome());
        (counts, self.agent.audit("SettleLetters", &subject, outcome).err())
    }
}

fn not_begun() -> Error {
    Kind::Failed.because("no action was chosen for the dead letters")
}
