//! Writes the records that a group no longer tries to deliver to its dead-letter topic (KIP-1191).
//!
//! A record is stored as dead, then its dead letter is acknowledged by all in-sync replicas, and
//! only then is it done. After a failure at any step, this leader or the next one tries again. The
//! queue's stored state says where the first attempt began, and the dead-letter topic's leader
//! leaves out the dead letters that it has from there on.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use coordinators::queue::{DeadLetterBatch, DeadRange};
use log::{DiskWait, FirstBatch};
use records::delivery::DeadLetterAttempt;
use records::{Offset, Timestamp};
use replication::Partition;

use super::common::ConsumerStyle;
use super::group::{Backoff, QueueGroup};
use super::leader_queue::{LeaderQueue, PossibleDeadLetters};
use super::table::Queues;
use replicas::error::PartitionReadError;
use replicas::read::{
    DOWNLOAD_TIMEOUT, Isolation, RemoteLogCache, read_for_consumer, read_with_download,
};
use replicas::{DeadLetterTopicCreation, DuplicateSearch};

/// Ranges of one queue that are looked at for one batch of dead letters.
const DEAD_RANGES_PER_BATCH_MAX: usize = 1_024;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

impl Queues {
    /// The groups whose dead letters this node keeps failing to write, each with the cause.
    #[must_use]
    pub fn dead_letter_failures(&self) -> BTreeMap<String, String> {
        let failure_of = |group: &Arc<QueueGroup>| {
            let name = coordinators::queue::keyed::group_of(&group.id);
            Some((name.to_owned(), group.dead_letter_error.lock().clone()?))
        };
        self.open_groups
            .lock()
            .values()
            .filter_map(failure_of)
            .collect()
    }
}

impl QueueGroup {
    /// Writes dead letters whenever a queue (share partition) of the group has records that it has
    /// given up on, as long as the group's task runs.
    pub(super) async fn run_dead_letter_loop(&self, driver: &Queues) {
        let mut backoff = Backoff::default();
        loop {
            let mut failure = None;
            let mut has_written = false;
            for queue in self.current_queues() {
                let dead_ranges = queue.with_machine(|machine| {
                    machine
                        .dead_ranges()
                        .take(DEAD_RANGES_PER_BATCH_MAX)
                        .collect::<Vec<_>>()
                });
                let Some(dead_ranges) = dead_ranges.filter(|dead_ranges| !dead_ranges.is_empty())
                else {
                    continue;
                };
                match self
                    .write_dead_letter_batch(driver, &queue, dead_ranges)
                    .await
                {
                    Ok(()) => has_written = true,
                    Err(error) => failure = Some(error.to_string()),
                }
            }

            // Operators see only a failure that lasts longer than a change of leader.
            *self.dead_letter_error.lock() = failure.clone().filter(|_| backoff.is_persistent());
            if !has_written && failure.is_none() {
                // Let the store loop close queues that stayed open for their dead records, because
                // they may be led elsewhere by now.
                self.signals.store.notify_one();
                self.signals.dead_letters.notified().await;
            }

            // There is no pause after a failure while another queue makes progress.
            let failure = if has_written { None } else { failure };
            backoff
                .after_attempt(&self.id, "write dead letters", failure)
                .await;
        }
    }

    /// Writes one batch to the group's dead-letter topic, for as many records of `dead_ranges` as
    /// fit, and marks those records as done in their queue (share partition).
    ///
    /// A share group without a dead-letter topic discards them instead. A group whose consumers
    /// take leases, as in RocketMQ, falls back to a default topic.
    async fn write_dead_letter_batch(
        &self,
        driver: &Queues,
        queue: &LeaderQueue,
        mut dead_ranges: Vec<DeadRange>,
    ) -> Result<(), BoxError> {
        let group = coordinators::queue::keyed::group_of(&self.id);
        let settings = driver.node.group_settings(group);
        let settings = self.consumer_style().settings(&settings);
        let uses_leases = self.consumer_style() == ConsumerStyle::Leases;

        // Whether the configured topic would show records to users who may not read them.
        let would_leak_records = settings
            .dead_letter_topic
            .as_ref()
            .is_some_and(|configured| {
                let config = driver.node.config();
                let image = driver.node.image();
                security::AccessDecision::dead_letters_leak_source(
                    &config.security,
                    image.policy().acls(),
                    group,
                    &queue.partition.id().topic,
                    configured,
                )
            });

        let destination = match &settings.dead_letter_topic {
            Some(configured) if !(would_leak_records && uses_leases) => Some(configured.clone()),
            _ if uses_leases => Some(driver.node.config().dead_letter_topic_of(group).into()),
            // A group that has no dead-letter topic any more discards the records.
            _ => None,
        };

        let mut target = None;
        if let Some(name) = destination {
            let creation = if uses_leases {
                DeadLetterTopicCreation::Always
            } else {
                DeadLetterTopicCreation::IfConfigured
            };
            let topic = driver.replicas.dead_letter_topic(&name, creation).await?;
            // Each source partition has a fixed partition in the dead-letter topic.
            let partition = queue.id.partition % i32::try_from(topic.partition_count())?.max(1);
            let end = driver
                .replicas
                .dead_letter_end_offset(&topic, partition)
                .await?;
            let attempt = queue.begin_dead_letter_attempt(DeadLetterAttempt {
                topic: topic.id.0.into_bytes(),
                partition,
                from: Offset(end),
            });
            target = Some((topic, attempt));
        }
        // Forces a write of the queue's state, which stores the attempt, and proves that this
        // broker is still its leader. That comes after the end offset was found, so the dead
        // letters of a later leader follow that offset.
        if !queue.await_stored(queue.force_write()).await {
            return Ok(());
        }

        if let Some((topic, attempt)) = target {
            let name = &topic.name;
            let source = queue.partition.clone();
            let bytes_max = topic.config().log.batch_bytes_max();
            let origin = (group.into(), source.id().topic.clone(), queue.id.partition);
            let now = Timestamp(driver.node.env.clock.latest_ms());

            // Without a copy, a dead letter only refers to its record.
            let includes_copies =
                settings.dead_letter_copies_record && (uses_leases || !would_leak_records);
            if includes_copies {
                // The ACLs that deny reading the source have to cover the copies before they exist.
                driver.node.protect_copies(&source.id().topic, name).await?;
            }

            let downloads = driver.replicas.downloads.clone();
            let requested_ranges = dead_ranges;
            let building =
                read_with_download(&driver.replicas.cold_reads, DOWNLOAD_TIMEOUT, move || {
                    let builder = DeadLetterBatch::new(
                        origin.clone(),
                        requested_ranges.clone(),
                        now,
                        bytes_max,
                    )
                    .with_topic_id(source.id().topic_id.0.to_string());
                    build_dead_letter_batch(builder, &downloads, includes_copies.then_some(&source))
                });
            let (batch, covered_ranges) = building.await?;
            dead_ranges = covered_ranges;

            let duplicates = DuplicateSearch::Since(attempt.from.0);
            let written = driver
                .replicas
                .write_dead_letters(&topic, attempt.partition, batch, duplicates)
                .await;
            // Only an unknown outcome prolongs the search, or a busy queue would never end it.
            if written.is_err()
                && let Some(possible) = &mut *queue.possible_dead_letters.lock()
            {
                let ends = dead_ranges.iter().map(|range| range.offsets.end);
                possible.source_end = ends.fold(possible.source_end, Offset::max);
            }
            written?;
        }

        queue.update_machine(
            &driver.queue_config(&self.id, self.consumer_style()),
            |machine| {
                for range in &dead_ranges {
                    machine.mark_dead_lettered(&range.offsets);
                }
                // The search for duplicates goes on until all records that may have one are done.
                let first_dead = machine
                    .dead_ranges()
                    .next()
                    .map(|range| range.offsets.start);
                queue.possible_dead_letters.lock().take_if(|possible| {
                    first_dead.is_none_or(|offset| offset >= possible.source_end)
                });
            },
        );
        Ok(())
    }
}

impl LeaderQueue {
    /// Returns where to write dead letters and to look for duplicates. That is `new`, unless an
    /// earlier attempt on the same topic has an unknown outcome.
    fn begin_dead_letter_attempt(&self, new: DeadLetterAttempt) -> DeadLetterAttempt {
        let mut possible = self.possible_dead_letters.lock();
        possible.take_if(|earlier| earlier.attempt.topic != new.topic);
        let first = PossibleDeadLetters {
            attempt: new,
            source_end: Offset::ZERO,
        };
        possible.get_or_insert(first).attempt
    }
}

/// Fills a batch with the dead letters that `builder` asks for. Each has a copy of its record if
/// there is a `source` partition that still has it, and otherwise only a reference. `downloads`
/// caches reads from tiered storage.
///
/// Returns the batch, and the ranges of records that it covers.
fn build_dead_letter_batch(
    mut builder: DeadLetterBatch,
    downloads: &RemoteLogCache,
    source: Option<&Arc<Partition>>,
) -> Result<(Bytes, Vec<DeadRange>), PartitionReadError> {
    let storage_error =
        |error: &dyn std::error::Error| PartitionReadError::Storage(error.to_string());
    let first_offset = builder.next_offset();
    while let Some(offset) = builder.next_offset() {
        let Some(source) = source else {
            builder.add_reference();
            continue;
        };

        // Reads exactly one batch.
        let bytes_max = 0;
        match read_for_consumer(
            downloads,
            source,
            offset,
            bytes_max,
            FirstBatch::AnySize,
            DiskWait::Allowed,
            Isolation::Uncommitted,
        ) {
            // The record is deleted, so there is nothing to copy.
            Err(PartitionReadError::OutOfRange { start, .. }) if offset < start => {
                builder.add_reference();
            }
            // Does not wait for tiered storage once the batch has something. The next batch has the
            // rest.
            Err(PartitionReadError::Downloading(_)) if Some(offset) != first_offset => break,
            // A new leader may not serve the offset yet. Then there is no batch, which is a
            // failure.
            fetched => {
                let records = fetched?
                    .slice
                    .load()
                    .map_err(|error| storage_error(&error))?;
                builder
                    .add_copies(&records)
                    .map_err(|error| storage_error(&error))?;
            }
        }
    }

    let (batch, covered_ranges) = builder.finish();
    Ok((
        batch.build().map_err(|error| storage_error(&error))?,
        covered_ranges,
    ))
}
