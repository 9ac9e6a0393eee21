//! Writes the records that a group has given up to its dead-letter topic (KIP-1191).
//!
//! A record is stored as dead, then its letter is acknowledged by all in-sync replicas, and only then is it
//! done. After a failure at any step, this leader or the next one writes the letter again.

use std::sync::Arc;

use bytes::Bytes;
use coordinators::queue::{DeadRange, Letters};
use log::Wait;
use records::Timestamp;
use replication::Partition;

use super::Style;
use super::group::{Group, Retries};
use super::led::LedQueue;
use crate::append::{Acks, acknowledged, append};
use crate::broker::Broker;
use crate::error::ReadRefusal;
use crate::read::{Isolation, read};
use crate::topic_table::{Topic, TopicRef};
use crate::topics::CreateTopic;

/// Ranges of one queue that are looked at for one batch of letters.
const RANGES_MAX: usize = 1_024;

/// The setting with which a topic accepts dead letters.
const ENABLE: &str = "errors.deadletterqueue.group.enable";

/// For a required topic: twice the largest message that a front end with leases accepts.
const LETTER_BYTES_MAX: usize = 8 << 20;

type Failure = Box<dyn std::error::Error + Send + Sync>;

impl Group {
    pub(super) async fn write_dead_letters(&self, broker: &Broker) {
        let mut retries = Retries::default();
        loop {
            let (mut failure, mut has_written) = (None, false);
            for queue in self.queues() {
                let dead =
                    queue.look(|machine| machine.dead().take(RANGES_MAX).collect::<Vec<_>>());
                let Some(dead) = dead.filter(|dead| !dead.is_empty()) else { continue };
                match self.write_letters(broker, &queue, dead).await {
                    Ok(()) => has_written = true,
                    Err(error) => failure = Some(error.to_string()),
                }
            }
            if !has_written && failure.is_none() {
                // A queue that was kept for its dead records may be led elsewhere by now.
                self.signals.store.notify_one();
                self.signals.dead_letters.notified().await;
            }
            retries.after(&self.id, "write dead letters", failure.filter(|_| !has_written)).await;
        }
    }

    /// Writes one batch, for the first of the records.
    async fn write_letters(
        &self,
        broker: &Broker,
        queue: &LedQueue,
        mut dead: Vec<DeadRange>,
    ) -> Result<(), Failure> {
        if !queue.stored(queue.verify()).await {
            return Ok(());
        }
        let group = super::keyed::group_of(&self.id);
        let settings = broker.group_settings(group);
        let (settings, has_leases) =
            (self.style().settings(&settings), self.style() == Style::Leases);
        let usual = || has_leases.then(|| broker.dead_letter_topic_of(group).into());
        // A group that has no dead-letter topic any more discards the records.
        if let Some(name) = settings.dead_letter_topic.clone().or_else(usual) {
            let topic = broker.dead_letter_topic(&name, has_leases).await?;
            let (source, config) = (queue.partition.clone(), topic.config());
            let bytes_max = config.log.max_message_bytes.min(config.log.segment_bytes);
            let origin = (group.into(), source.id().topic.clone(), queue.id.partition);
            let now = Timestamp(broker.env.clock.wall_ms());
            let letters = Letters::new(origin, dead, now, usize::try_from(bytes_max)?);
            let copies = settings.dead_letter_copies_record;
            let composing =
                broker.cold_reads().run(move || compose(letters, copies.then_some(&source)));
            let batch;
            (batch, dead) = composing.await??;
            let count = i32::try_from(topic.partition_count())?.max(1);
            broker.append_anywhere(&topic, queue.id.partition % count, batch).await?;
        }
        queue.change(&broker.queue_rules(&self.id, self.style()), |machine| {
            dead.iter().for_each(|range| machine.dead_lettered(&range.offsets));
        });
        Ok(())
    }
}

/// Fills a batch, with copies from `source` if there is one. Returns it with the records that it has.
fn compose(
    mut letters: Letters,
    source: Option<&Arc<Partition>>,
) -> Result<(Bytes, Vec<DeadRange>), Failure> {
    while let Some(offset) = letters.wanted() {
        match source.map(|it| read(it, offset, 0, true, Wait::ForDisk, Isolation::Uncommitted)) {
            None => letters.add_reference(),
            Some(Err(ReadRefusal::OutOfRange { start, .. })) if offset < start => {
                letters.add_reference();
            }
            // A new leader may not serve the offset yet. Then there is no batch, which is a failure.
            Some(fetched) => letters.add_copies(&fetched?.slice.load()?)?,
        }
    }
    let (batch, written) = letters.finish();
    Ok((batch.build()?, written))
}

impl Broker {
    /// The dead-letter topic of a group that leases records and has not named one.
    #[must_use]
    pub fn dead_letter_topic_of(&self, group: &str) -> String {
        format!("{}{group}", self.config().dead_letter_topic_prefix)
    }

    /// The topic, if it may take dead letters. Creates it if it `is_required`, or if the settings allow that.
    pub async fn dead_letter_topic(
        &self,
        name: &str,
        is_required: bool,
    ) -> Result<Arc<Topic>, Failure> {
        let config = self.config();
        let prefix = &config.dead_letter_topic_prefix;
        if !name.starts_with(prefix.as_str()) {
            return Err(format!(
                "the name of the dead-letter topic {name} has to begin with {prefix}"
            )
            .into());
        }
        if (is_required || config.dead_letter_auto_create) && self.image().topic(name).is_none() {
            let size =
                is_required.then(|| ("max.message.bytes".to_owned(), LETTER_BYTES_MAX.to_string()));
            let configs =
                size.into_iter().chain([(ENABLE.to_owned(), "true".to_owned())]).collect();
            let topic = CreateTopic { name: name.to_owned(), configs, ..CreateTopic::default() };
            Box::pin(self.create_topics(vec![topic], false)).await.pop().transpose()?;
        }
        match self.topic(TopicRef::Name(name)) {
            Ok(topic) if topic.config().dead_letter_enabled && !topic.internal => Ok(topic),
            Ok(_) => Err(format!("set {ENABLE}=true on the topic {name}").into()),
            Err(_) => Err(format!("create the topic {name} with {ENABLE}=true").into()),
        }
    }

    /// Appends a batch on whichever broker leads the partition, and waits for all in-sync replicas.
    pub(crate) async fn append_anywhere(
        &self,
        topic: &Topic,
        number: i32,
        batch: Bytes,
    ) -> Result<(), Failure> {
        let leader = self.image().topic_by_id(topic.id).and_then(|it| it.partition(number)?.leader);
        let leader = leader.ok_or("the partition of the dead-letter topic has no leader")?;
        if leader != self.node() {
            return Ok(self
                .peers
                .append(leader, (&topic.name, topic.id.0), number, batch)
                .await??);
        }
        let partition = topic.partition(number)?;
        let appended = append(&partition, &batch, Acks::All, None)?;
        let stored = acknowledged(&partition, appended.acknowledged_at, appended.epoch);
        let stored = env::clock::timeout(self.config().share_write_timeout, stored).await;
        Ok(stored.ok_or("the replicas of the dead-letter topic do not answer")??)
    }
}
