//! Writes the records that a group no longer tries to deliver to its dead-letter topic (KIP-1191).
//!
//! A record is stored as dead, then its dead letter is acknowledged by all in-sync replicas, and only then is it
//! done. After a failure at any step, this leader or the next one tries again. The dead-letter topic's leader leaves out the letters that it has.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use coordinators::queue::{DeadLetterBatch, DeadRange};
use log::Wait;
use records::Timestamp;
use replication::Partition;

use super::group::{Group, Retries};
use super::led::LedQueue;
use super::table::Queues;
use super::terms::ConsumerStyle;
use replicas::EarlierLetters;
use replicas::error::ReadRefusal;
use replicas::read::{BUCKET_WAIT, Cache, Isolation, downloaded, read};

/// Ranges of one queue that are looked at for one batch of dead letters.
const RANGES_MAX: usize = 1_024;

type Failure = Box<dyn std::error::Error + Send + Sync>;

impl Queues {
    /// The groups whose dead letters this node keeps failing to write, each with the cause.
    #[must_use]
    pub fn dead_letter_failures(&self) -> BTreeMap<String, String> {
        let failure_of = |group: &Arc<Group>| {
            let name = coordinators::queue::keyed::group_of(&group.id);
            Some((name.to_owned(), group.letter_failure.lock().clone()?))
        };
        self.open.lock().values().filter_map(failure_of).collect()
    }
}

impl Group {
    /// Writes dead letters whenever a queue of the group has dead records, as long as the group's task runs.
    pub(super) async fn write_dead_letters(&self, driver: &Queues) {
        let mut retries = Retries::default();
        loop {
            let mut failure = None;
            let mut has_written = false;
            for queue in self.queues() {
                let dead =
                    queue.look(|machine| machine.dead().take(RANGES_MAX).collect::<Vec<_>>());
                let Some(dead) = dead.filter(|dead| !dead.is_empty()) else { continue };
                match self.write_letters(driver, &queue, dead).await {
                    Ok(()) => has_written = true,
                    Err(error) => failure = Some(error.to_string()),
                }
            }

            *self.letter_failure.lock() = failure.clone().filter(|_| retries.is_lasting());
            if !has_written && failure.is_none() {
                // Let the store loop close queues that stayed open for their dead records, because they may be led elsewhere by now.
                self.signals.store.notify_one();
                self.signals.dead_letters.notified().await;
            }

            // There is no pause after a failure while another queue makes progress.
            let failure = if has_written { None } else { failure };
            retries.after(&self.id, "write dead letters", failure).await;
        }
    }

    /// Writes one batch of dead letters for as many of the `dead` records as fit, and marks those records as done.
    async fn write_letters(
        &self,
        driver: &Queues,
        queue: &LedQueue,
        mut dead: Vec<DeadRange>,
    ) -> Result<(), Failure> {
        let group = coordinators::queue::keyed::group_of(&self.id);
        let settings = driver.node.group_settings(group);
        let settings = self.style().settings(&settings);
        let has_leases = self.style() == ConsumerStyle::Leases;

        // Whether the configured topic would show records to users who may not read them.
        let is_revealing = settings.dead_letter_topic.as_ref().is_some_and(|configured| {
            let config = driver.node.config();
            let image = driver.node.image();
            security::Decision::reveals_letters(
                &config.security,
                image.policy().acls(),
                group,
                &queue.partition.id().topic,
                configured,
            )
        });

        let destination = match &settings.dead_letter_topic {
            Some(configured) if !(is_revealing && has_leases) => Some(configured.clone()),
            _ if has_leases => Some(driver.node.config().dead_letter_topic_of(group).into()),
            // A group that has no dead-letter topic any more discards the records.
            _ => None,
        };

        let mut target = None;
        if let Some(name) = destination {
            let topic = driver.replicas.dead_letter_topic(&name, has_leases).await?;
            let partition = queue.id.partition % i32::try_from(topic.partition_count())?.max(1);
            let end = driver.replicas.letters_end(&topic, partition).await?;
            target = Some((topic, partition, EarlierLetters::Since(end)));
        }
        // This comes after the end was found, so the letters of a later leader of the queue follow that end.
        if !queue.stored(queue.verify()).await {
            return Ok(());
        }

        if let Some((topic, partition, since_now)) = target {
            let name = &topic.name;
            let source = queue.partition.clone();
            let config = topic.config();
            let bytes_max = config.log.max_message_bytes.min(config.log.segment_bytes);
            let origin = (group.into(), source.id().topic.clone(), queue.id.partition);
            let now = Timestamp(driver.node.env.clock.latest_ms());
            let bytes_max = usize::try_from(bytes_max)?;

            let copies = settings.dead_letter_copies_record && (has_leases || !is_revealing);
            if copies {
                driver.node.protect_copies(&source.id().topic, name).await?;
            }

            let downloads = driver.replicas.downloads.clone();
            let wanted = dead;
            let composing = downloaded(&driver.replicas.cold_reads, BUCKET_WAIT, move || {
                let letters = DeadLetterBatch::new(origin.clone(), wanted.clone(), now, bytes_max)
                    .with_topic_id(source.id().topic_id.0.to_string());
                compose(letters, &downloads, copies.then_some(&source))
            });
            let batch;
            (batch, dead) = composing.await?;

            let earlier = *queue.earlier_letters.lock().get_or_insert(since_now);
            driver.replicas.write_letters(&topic, partition, batch, earlier).await?;
        }

        queue.change(&driver.queue_rules(&self.id, self.style()), |machine| {
            for range in &dead {
                machine.dead_lettered(&range.offsets);
            }
            // An earlier leader may have written any of the letters that this one has found waiting.
            let is_drained = machine.dead().next().is_none();
            queue
                .earlier_letters
                .lock()
                .take_if(|it| is_drained || matches!(it, EarlierLetters::Since(_)));
        });
        Ok(())
    }
}

/// Fills a batch of dead letters, with copies of the records from `source` if there is one.
/// Returns the batch, and the records that it covers.
fn compose(
    mut letters: DeadLetterBatch,
    downloads: &Cache,
    source: Option<&Arc<Partition>>,
) -> Result<(Bytes, Vec<DeadRange>), ReadRefusal> {
    let failed = |error: &dyn std::error::Error| ReadRefusal::Storage(error.to_string());
    let first = letters.wanted();
    while let Some(offset) = letters.wanted() {
        let Some(source) = source else {
            letters.add_reference();
            continue;
        };

        // Reads exactly one batch.
        let bytes_max = 0;
        let at_least_one = true;
        match read(
            downloads,
            source,
            offset,
            bytes_max,
            at_least_one,
            Wait::ForDisk,
            Isolation::Uncommitted,
        ) {
            Err(ReadRefusal::OutOfRange { start, .. }) if offset < start => letters.add_reference(),
            // The next batch of dead letters has the rest.
            Err(ReadRefusal::Downloading(_)) if Some(offset) != first => break,
            // A new leader may not serve the offset yet. Then there is no batch, which is a failure.
            fetched => {
                let records = fetched?.slice.load().map_err(|error| failed(&error))?;
                letters.add_copies(&records).map_err(|error| failed(&error))?;
            }
        }
    }

    let (batch, written) = letters.finish();
    Ok((batch.build().map_err(|it| failed(&it))?, written))
}
