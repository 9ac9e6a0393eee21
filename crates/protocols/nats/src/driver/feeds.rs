//! Follows the topics of stored events, once for all subscribers of this node that are in no queue
//! group.
//!
//! A subscriber that falls behind leaves its feed, and reads the log at its own pace. It rejoins
//! under the feed's lock when its cursor has reached the feed's position, so it gets every record
//! once.

use gateway::PartitionId;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use broker::Image;
use env::clock::{sleep, timeout};
use gateway::following::{EpochBoundary, ReadOutcome};
use gateway::limits::{RETRY_BACKOFF, SPREAD_WAIT};
use gateway::stored;
use gateway::{Position, Result, StoredRecord};
use subjects::Message;
use subjects::service::Mode;

use super::clients::Subscription;
use super::router::SubjectRouter;
use super::signal::{Interest, InterestChange};
use super::sink::{BufferLevel, Delivery, DeliveryBatch};
use super::table::{
    FeedProgress, PartitionFeed, RoutingTable, StoredPartition, Subscriber, WithTask,
};
use crate::metrics::DropReason;
use crate::record;

/// How long one read of a feed waits. After twice that it is repeated, because its outcome can be
/// lost with a link.
pub(super) const FETCH_WAIT: Duration = Duration::from_secs(3);
/// How often a lagging subscriber is checked for free buffer space.
const BUFFER_POLL_PERIOD: Duration = Duration::from_millis(5);

impl StoredPartition {
    /// The partitions of the topic that stores the events of `pattern`. A missing topic has none.
    pub(super) fn all_of(
        image: &Image,
        pattern: &Arc<str>,
        topic: &Arc<str>,
    ) -> Vec<StoredPartition> {
        let Some(topic_image) = image.topic(topic) else {
            return Vec::new();
        };
        let partition = |index| StoredPartition {
            id: PartitionId::of(topic_image, index),
            pattern: pattern.clone(),
            topic: topic.clone(),
        };
        (0..)
            .take(topic_image.partitions.len())
            .map(partition)
            .collect()
    }
}

impl SubjectRouter {
    /// Updates the count of local interests outside of queue groups, for each service that overlaps
    /// `interest` and stores its messages in a topic.
    ///
    /// While that count is above zero, this node tails the topic for its subscribers, with one task
    /// (feed) for each partition. So this starts or stops those tasks when the count leaves or
    /// reaches zero.
    pub(crate) fn update_feed_demand(
        self: &Arc<SubjectRouter>,
        table: &mut RoutingTable,
        interest: &Interest,
        change: InterestChange,
    ) {
        if interest.queue.is_some() {
            return;
        }
        let mut has_changed = false;
        for pattern in RoutingTable::stored_patterns_overlapping(&table.services, &interest.filter)
        {
            let count = table.feed_demand.entry(pattern.clone()).or_default();
            match change {
                InterestChange::Added => {
                    *count += 1;
                    has_changed |= *count == 1;
                }
                InterestChange::Removed => {
                    *count = count.saturating_sub(1);
                    has_changed |= *count == 0;
                }
            }
        }
        if has_changed {
            self.reconcile_feeds(table);
        }
    }

    /// Recounts the local subscription filters that overlap each service which stores its subjects
    /// in a topic.
    pub(crate) fn recount_feed_demand(table: &mut RoutingTable) {
        table.feed_demand.clear();
        let interests = table.local_interests.values();
        let ungrouped = interests.filter(|interest| interest.queue.is_none());
        for pattern in ungrouped.flat_map(|interest| {
            RoutingTable::stored_patterns_overlapping(&table.services, &interest.filter)
        }) {
            *table.feed_demand.entry(pattern.clone()).or_default() += 1;
        }
    }

    /// Starts a feed, a task that tails a partition for this node's subscribers, for each partition
    /// that they need, and stops the others. A new feed starts at the log's end. But a partition
    /// that is added under an existing subscription is read from its start.
    pub(crate) fn reconcile_feeds(self: &Arc<SubjectRouter>, table: &mut RoutingTable) {
        let image = self.node().image();
        let mut followed_topics = HashSet::new();
        let mut partitions = HashSet::new();
        for (pattern, _) in table.feed_demand.iter().filter(|(_, demand)| **demand > 0) {
            let Some(Mode::Bound(topic_name)) = table.services.get(pattern) else {
                continue;
            };
            let pattern_and_topic = (pattern.clone(), topic_name.clone());
            for source in StoredPartition::all_of(&image, pattern, topic_name) {
                let id = source.id;
                partitions.insert(id);
                if table
                    .feeds
                    .get(&id)
                    .is_none_or(|feed| feed.state.source != source)
                {
                    let progress = FeedProgress {
                        // A topic that was already followed has got a new partition, which is read
                        // from offset 0. `None` makes the feed look up the log's end.
                        position: table
                            .followed_topics
                            .contains(&pattern_and_topic)
                            .then_some(0),
                        epoch: self.internal_client.leader_epoch(id),
                        ..FeedProgress::default()
                    };
                    let feed = Arc::new(PartitionFeed {
                        source,
                        progress: progress.into(),
                    });
                    table.feeds.insert(
                        id,
                        WithTask {
                            state: feed.clone(),
                            task: self.internal_client().spawn(self.clone().run_feed(feed)),
                        },
                    );
                }
            }
            followed_topics.insert(pattern_and_topic);
        }

        table.feeds.retain(|id, _| partitions.contains(id));
        table.followed_topics = followed_topics;
    }

    /// Whether all feeds whose pattern overlaps `filter` have found their start offset.
    pub(crate) fn are_feeds_positioned(&self, filter: &str) -> bool {
        let table = self.table.read();
        let mut overlapping = table
            .feeds
            .values()
            .filter(|feed| subjects::overlap(&feed.state.source.pattern, filter));
        overlapping.all(|feed| feed.state.progress.lock().position.is_some())
            && table.group_feeds.have_started(filter)
    }

    /// Waits until all feeds (partition readers) whose pattern overlaps `filter` have found their
    /// start offset. It gives up after `SPREAD_WAIT`, because a partition may have no leader.
    pub(crate) async fn wait_for_feed_positions(&self, filter: &str) {
        let waiting = async {
            while !self.are_feeds_positioned(filter) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(SPREAD_WAIT, waiting).await;
    }

    /// Tails a partition for this node's NATS subscribers, until the task is aborted. After a
    /// failure, it pauses and retries.
    async fn run_feed(self: Arc<SubjectRouter>, feed: Arc<PartitionFeed>) {
        loop {
            if let Err(error) = self.fetch_and_deliver(&feed).await {
                tracing::debug!(
                    error = error.message,
                    "cannot follow a partition for subscribers of subjects; trying again"
                );
                sleep(RETRY_BACKOFF).await;
            }
            // The connections send this chunk before the next one comes.
            tokio::task::yield_now().await;
        }
    }

    /// Fetches once from the partition that a feed (this node's shared reader of it) tails, and
    /// delivers the records to the local NATS subscribers. A new feed only looks up the log's end.
    ///
    /// If the log was truncated, it moves the feed back to the new end. It does the same for the
    /// lagging subscribers, which read the log by themselves.
    async fn fetch_and_deliver(self: &Arc<SubjectRouter>, feed: &Arc<PartitionFeed>) -> Result<()> {
        let (fetch_offset, last_epoch) = {
            let progress = feed.progress.lock();
            (progress.position, progress.epoch)
        };
        let Some(fetch_offset) = fetch_offset else {
            let log_end = self
                .internal_client()
                .resolve_offset(feed.source.id, Position::End)
                .await?;
            let mut progress = feed.progress.lock();
            progress.position = Some(log_end);
            progress.epoch = self.internal_client.leader_epoch(feed.source.id);
            return Ok(());
        };

        let fetch = self.internal_client().read_for_subscribers(
            feed.source.id,
            (fetch_offset, last_epoch),
            FETCH_WAIT,
        );
        let (fetched, epoch) = match timeout(2 * FETCH_WAIT, fetch).await.transpose()? {
            // The response may have been lost with a link, so fetch again.
            None => return Ok(()),
            Some(ReadOutcome::Records(fetched, epoch)) => (fetched, epoch),
            Some(ReadOutcome::Truncated(EpochBoundary {
                end_offset: log_end,
                epoch,
            })) => {
                let mut progress = feed.progress.lock();
                progress.position = Some(fetch_offset.min(log_end));
                progress.epoch = epoch;
                progress.lagging.values_mut().for_each(|rewind_to| {
                    *rewind_to = Some(rewind_to.map_or(log_end, |offset| offset.min(log_end)));
                });
                return Ok(());
            }
        };
        // Retention has deleted records before they were read.
        if fetched.is_early {
            DropReason::DeletedByRetention.record();
        }

        let mut batch = DeliveryBatch::default();
        let table = self.table.read();
        let mut progress = feed.progress.lock();

        // An aborted feed runs until its next wait, and must not deliver meanwhile.
        if table
            .feeds
            .get(&feed.source.id)
            .is_some_and(|current| Arc::ptr_eq(&current.state, feed))
        {
            for stored in &fetched.messages {
                self.with_delivery(&feed.source, stored, |delivery| {
                    self.fan_out(
                        &table,
                        feed,
                        &mut progress,
                        stored.offset,
                        delivery,
                        &mut batch,
                    );
                });
            }
        }

        progress.position = Some(fetched.offset);
        progress.epoch = epoch;
        Ok(())
    }

    /// Converts a record of `source` to a NATS message, and calls `deliver` with it.
    pub(super) fn with_delivery<T>(
        &self,
        source: &StoredPartition,
        stored: &StoredRecord,
        deliver: impl FnOnce(&Delivery<'_>) -> T,
    ) -> T {
        let record = stored::parse_record(&stored.record);
        let subject = record::subject_of(&source.pattern, &record);
        let topic_partition = (&*source.topic, stored.partition);
        let id =
            messages::full_message_id(&record, topic_partition, stored.offset, stored.timestamp);
        let headers = record::headers_of(&record, &id, stored.partition, stored.offset);
        let message = Message {
            subject: &subject,
            reply: "",
            headers: &headers,
            payload: record.value.unwrap_or_default(),
        };
        deliver(&Delivery::new(message, &self.budget))
    }

    /// Delivers a record of a tailed partition to the local subscribers that are not lagging. A
    /// subscriber whose send buffer fills up leaves the shared feed, and catches up from the log by
    /// itself.
    fn fan_out(
        self: &Arc<SubjectRouter>,
        table: &RoutingTable,
        feed: &Arc<PartitionFeed>,
        progress: &mut FeedProgress,
        offset: i64,
        delivery: &Delivery<'_>,
        batch: &mut DeliveryBatch,
    ) {
        let subject = delivery.message.subject;
        let topic = &*feed.source.topic;
        let selection = table.subject_tree.select(subject);
        let ungrouped = selection
            .ungrouped()
            .filter_map(Subscriber::as_local)
            .filter(|subscription| self.may_read(&subscription.client.identity, subject, topic));

        for subscription in ungrouped {
            if !progress.lagging.contains_key(&subscription.id)
                && self
                    .deliver(subscription, delivery, batch)
                    .is_some_and(|level| level > BufferLevel::Low)
            {
                progress.lagging.insert(subscription.id, None);
                self.internal_client().spawn(self.clone().catch_up(
                    feed.clone(),
                    subscription.clone(),
                    offset + 1,
                ));
            }
        }
    }

    /// Reads a partition from `cursor` for a subscription that has fallen behind, at its own pace.
    /// Ends when it reaches the position of `feed`, the node's shared reader of that partition, or
    /// when the subscription or the feed ends.
    async fn catch_up(
        self: Arc<SubjectRouter>,
        feed: Arc<PartitionFeed>,
        subscription: Arc<Subscription>,
        mut cursor: i64,
    ) {
        loop {
            while !subscription.is_exhausted()
                && subscription.client.sink.buffer_level() > BufferLevel::Low
            {
                sleep(BUFFER_POLL_PERIOD).await;
            }

            let is_feed_running = self
                .table
                .read()
                .feeds
                .get(&feed.source.id)
                .is_some_and(|current| Arc::ptr_eq(&current.state, &feed));

            // Rejoining under the feed's lock ensures that no record is missed or delivered twice.
            let (feed_position, epoch) = {
                let mut progress = feed.progress.lock();
                let truncated_at = progress
                    .lagging
                    .get_mut(&subscription.id)
                    .and_then(Option::take);
                cursor = truncated_at.map_or(cursor, |offset| offset.min(cursor));
                match progress.position.filter(|feed_position| {
                    cursor < *feed_position && is_feed_running && !subscription.is_exhausted()
                }) {
                    Some(feed_position) => (feed_position, progress.epoch),
                    None => {
                        progress.lagging.remove(&subscription.id);
                        return;
                    }
                }
            };

            let fetch = || async {
                let _permit = self
                    .internal_client
                    .acquire_catch_up_permit(feed.source.id, cursor)
                    .await;
                self.internal_client()
                    .read_at_position(feed.source.id, (cursor, epoch), Duration::ZERO)
                    .await
            };
            // The fetch counts against the node's memory for deliveries.
            match stored::read_within_budget(
                self.budget.deliveries().new_reservation_for(
                    &subscription.client.identity.principal,
                    &feed.source.topic,
                ),
                ReadOutcome::messages,
                fetch,
            )
            .await
            {
                Ok(ReadOutcome::Records(read, _)) if read.offset != cursor => {
                    if read.is_early {
                        DropReason::DeletedByRetention.record();
                    }

                    let missed = read
                        .messages
                        .iter()
                        .take_while(|stored| stored.offset < feed_position);
                    cursor = self
                        .deliver_missed(&feed, &subscription, missed)
                        .unwrap_or(read.offset.min(feed_position));
                }
                // A failure, a truncation or no progress: try again. The feed handles a truncation,
                // and moves the cursor back.
                _ => sleep(RETRY_BACKOFF).await,
            }
            tokio::task::yield_now().await;
        }
    }

    /// Delivers to one lagging subscription the records that it should get. Returns the offset to
    /// continue from if its send buffer fills up or it ends, and `None` if all were handled.
    fn deliver_missed<'a>(
        &self,
        feed: &PartitionFeed,
        subscription: &Arc<Subscription>,
        records: impl Iterator<Item = &'a StoredRecord>,
    ) -> Option<i64> {
        let mut batch = DeliveryBatch::default();
        // A subscription ends under the write lock, and must get nothing afterwards.
        let _table = self.table.read();
        let topic = &*feed.source.topic;
        let mut deliver = |delivery: &Delivery<'_>| {
            let subject = delivery.message.subject;
            let is_recipient = subjects::matches(&subscription.filter, subject)
                && self.may_read(&subscription.client.identity, subject, topic);
            is_recipient
                && self.deliver(subscription, delivery, &mut batch) != Some(BufferLevel::Low)
        };
        for stored in records {
            let must_stop = self.with_delivery(&feed.source, stored, &mut deliver);
            if must_stop {
                return Some(stored.offset + 1);
            }
        }
        None
    }
}
