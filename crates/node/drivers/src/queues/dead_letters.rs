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

use super::group::{Group, Retries};
use super::led::LedQueue;
use super::table::Queues;
use super::terms::Style;
use replicas::error::ReadRefusal;
use replicas::read::{BUCKET_WAIT, Cache, Isolation, downloaded, read};

/// Ranges of one queue that are looked at for one batch of letters.
const RANGES_MAX: usize = 1_024;

type Failure = Box<dyn std::error::Error + Send + Sync>;

impl Group {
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
        driver: &Queues,
        queue: &LedQueue,
        mut dead: Vec<DeadRange>,
    ) -> Result<(), Failure> {
        if !queue.stored(queue.verify()).await {
            return Ok(());
        }

        let group = coordinators::queue::keyed::group_of(&self.id);
        let settings = driver.node.group_settings(group);
        let settings = self.style().settings(&settings);
        let has_leases = self.style() == Style::Leases;
        let usual = || has_leases.then(|| driver.node.config().dead_letter_topic_of(group).into());
        let is_revealing = settings.dead_letter_topic.as_ref().is_some_and(|it| {
            let config = driver.node.config();
            let image = driver.node.image();
            security::Decision::reveals_letters(
                &config.security,
                image.policy().acls(),
                group,
                &queue.partition.id().topic,
                it,
            )
        });

        let own = settings.dead_letter_topic.clone().filter(|_| !(is_revealing && has_leases));
        // A group that has no dead-letter topic any more discards the records.
        if let Some(name) = own.or_else(usual) {
            let topic = driver.replicas.dead_letter_topic(&name, has_leases).await?;
            let source = queue.partition.clone();
            let config = topic.config();
            let bytes_max = config.log.max_message_bytes.min(config.log.segment_bytes);
            let origin = (group.into(), source.id().topic.clone(), queue.id.partition);
            let now = Timestamp(driver.node.env.clock.latest_ms());
            let bytes_max = usize::try_from(bytes_max)?;
            let copies = settings.dead_letter_copies_record && (has_leases || !is_revealing);
            if copies {
                driver.node.protect_copies(&source.id().topic, &name).await?;
            }

            let downloads = driver.replicas.downloads.clone();
            let wanted = dead;
            let composing = downloaded(&driver.replicas.cold_reads, BUCKET_WAIT, move || {
                let letters = Letters::new(origin.clone(), wanted.clone(), now, bytes_max)
                    .with_topic_id(source.id().topic_id.0.to_string());
                compose(letters, &downloads, copies.then_some(&source))
            });
            let batch;
            (batch, dead) = composing.await?;
            let count = i32::try_from(topic.partition_count())?.max(1);
            driver.replicas.append_anywhere(&topic, queue.id.partition % count, batch).await?;
        }

        queue.change(&driver.queue_rules(&self.id, self.style()), |machine| {
            dead.iter().for_each(|range| machine.dead_lettered(&range.offsets));
        });
        Ok(())
    }
}

/// Fills a batch, with copies from `source` if there is one. Returns it with the records that it has.
fn compose(
    mut letters: Letters,
    downloads: &Cache,
    source: Option<&Arc<Partition>>,
) -> Result<(Bytes, Vec<DeadRange>), ReadRefusal> {
    let failed = |error: &dyn std::error::Error| ReadRefusal::Storage(error.to_string());
    let first = letters.wanted();
    while let Some(offset) = letters.wanted() {
        match source
            .map(|it| read(downloads, it, offset, 0, true, Wait::ForDisk, Isolation::Uncommitted))
        {
            None => letters.add_reference(),
            Some(Err(ReadRefusal::OutOfRange { start, .. })) if offset < start => {
                letters.add_reference();
            }
            // The next batch of letters has the rest.
            Some(Err(ReadRefusal::Downloading(_))) if Some(offset) != first => break,
            // A new leader may not serve the offset yet. Then there is no batch, which is a failure.
            Some(fetched) => letters
                .add_copies(&fetched?.slice.load().map_err(|it| failed(&it))?)
                .map_err(|it| failed(&it))?,
        }
    }

    let (batch, written) = letters.finish();
    Ok((batch.build().map_err(|it| failed(&it))?, written))
}
