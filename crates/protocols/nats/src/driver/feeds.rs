//! Follows the topics of stored events, once for all subscribers of this node.
//!
//! A subscriber that falls behind leaves its feed, and reads the log at its own pace. It rejoins under the feed's lock when
//! its cursor has reached the feed's position, so it gets every record once.

use gateway::PartitionId;
use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use env::clock::{sleep, timeout};
use gateway::following::{EpochBoundary, FollowOutcome};
use gateway::limits::{RETRY_PAUSE, SPREAD_WAIT};
use gateway::stored::{parse, within};
use gateway::{Position, Result, Stored};
use subjects::Message;
use subjects::service::Mode;

use super::clients::Subscription;
use super::router::SubjectRouter;
use super::sink::{Delivery, Fill, Round};
use super::table::{Feed, Member, Progress, Table, WithTask};
use crate::metrics::Dropped;
use crate::record;

/// How long one read of a feed waits. After twice that it is repeated, because its outcome can be lost with a link.
const READ_WAIT: Duration = Duration::from_secs(3);
/// How often a subscriber that is behind is asked whether it has room.
const ROOM_PERIOD: Duration = Duration::from_millis(5);

impl SubjectRouter {
    /// Counts a local interest that is added (`comes`) or removed, and starts or stops the feeds of the stored events that it matches.
    pub(crate) fn want(self: &Arc<SubjectRouter>, table: &mut Table, filter: &str, comes: bool) {
        let mut has_changed = false;
        for pattern in Table::stored_in(&table.services, filter) {
            let count = table.wanted.entry(pattern.clone()).or_default();
            *count = if comes { *count + 1 } else { count.saturating_sub(1) };
            has_changed |= *count == usize::from(comes);
        }
        if has_changed {
            self.follow_topics(table);
        }
    }

    /// Counts anew how many local interests match each pattern of stored events.
    pub(crate) fn count_wanted(table: &mut Table) {
        table.wanted.clear();
        for pattern in
            table.own.values().flat_map(|it| Table::stored_in(&table.services, &it.filter))
        {
            *table.wanted.entry(pattern.clone()).or_default() += 1;
        }
    }

    /// Starts and ends feeds. A partition that appears under a subscription is read from its start.
    pub(crate) fn follow_topics(self: &Arc<SubjectRouter>, table: &mut Table) {
        let image = self.node().image();
        let mut fed = HashSet::new();
        let mut partitions = HashSet::new();
        for (pattern, _) in table.wanted.iter().filter(|it| *it.1 > 0) {
            let Some(Mode::Bound(name)) = table.services.get(pattern) else { continue };
            let pair = (pattern.clone(), name.clone());
            let ids = image.topic(name).into_iter().flat_map(|topic| {
                (0..).take(topic.partitions.len()).map(|it| PartitionId::of(topic, it))
            });

            for id in ids {
                partitions.insert(id);
                if table
                    .feeds
                    .get(&id)
                    .is_none_or(|it| (&it.0.pattern, &it.0.topic) != (pattern, name))
                {
                    let progress = Progress {
                        position: table.fed.contains(&pair).then_some(0),
                        epoch: self.remote.epoch(id),
                        ..Progress::default()
                    };
                    let feed = Arc::new(Feed {
                        partition: id,
                        pattern: pattern.clone(),
                        topic: name.clone(),
                        progress: progress.into(),
                    });
                    table.feeds.insert(
                        id,
                        WithTask(feed.clone(), self.remote().spawn(self.clone().follow(feed))),
                    );
                }
            }
            fed.insert(pair);
        }

        table.feeds.retain(|id, _| partitions.contains(id));
        table.fed = fed;
    }

    /// Whether all feeds whose pattern overlaps `filter` have found their start offset.
    pub(crate) fn are_feeds_placed(&self, filter: &str) -> bool {
        let table = self.table.read();
        let mut reached =
            table.feeds.values().filter(|it| subjects::overlap(&it.0.pattern, filter));
        reached.all(|it| it.0.progress.lock().position.is_some())
    }

    /// Waits until all feeds whose pattern overlaps `filter` have found their start offset. It gives up after `SPREAD_WAIT`, because a
    /// partition may have no leader.
    pub(crate) async fn until_feeds_are_placed(&self, filter: &str) {
        let waiting = async {
            while !self.are_feeds_placed(filter) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(SPREAD_WAIT, waiting).await;
    }

    /// Reads a feed's partition for the subscribers of its subjects, without end. After a failure, it pauses and retries.
    async fn follow(self: Arc<SubjectRouter>, feed: Arc<Feed>) {
        loop {
            if let Err(error) = self.step(&feed).await {
                tracing::debug!(
                    error = error.message,
                    "cannot follow a partition for subscribers of subjects; trying again"
                );
                sleep(RETRY_PAUSE).await;
            }
            // The connections send this chunk before the next one comes.
            tokio::task::yield_now().await;
        }
    }

    /// Reads a feed's partition once, and passes the records to the local subscribers. A new feed only looks up the log's end.
    ///
    /// If the log was truncated, it moves the feed and the subscribers that are behind back instead.
    async fn step(self: &Arc<SubjectRouter>, feed: &Arc<Feed>) -> Result<()> {
        let (from, known_epoch) = {
            let progress = feed.progress.lock();
            (progress.position, progress.epoch)
        };
        let Some(from) = from else {
            let end = self.remote().locate(feed.partition, Position::End).await?;
            let mut progress = feed.progress.lock();
            progress.position = Some(end);
            progress.epoch = self.remote.epoch(feed.partition);
            return Ok(());
        };

        let reading = self.remote().feed(feed.partition, (from, known_epoch), READ_WAIT);
        let (read, epoch) = match timeout(2 * READ_WAIT, reading).await.transpose()? {
            None => return Ok(()),
            Some(FollowOutcome::Records(read, epoch)) => (read, epoch),
            Some(FollowOutcome::Cut(EpochBoundary { end, epoch })) => {
                let mut progress = feed.progress.lock();
                progress.position = Some(from.min(end));
                progress.epoch = epoch;
                progress
                    .behind
                    .values_mut()
                    .for_each(|it| *it = Some(it.map_or(end, |it| it.min(end))));
                return Ok(());
            }
        };
        if read.is_early {
            Dropped::Overtaken.count();
        }

        let mut round = Round::default();
        let table = self.table.read();
        let mut progress = feed.progress.lock();

        // An aborted feed runs until its next wait, and must not deliver meanwhile.
        if table.feeds.get(&feed.partition).is_some_and(|it| Arc::ptr_eq(&it.0, feed)) {
            for stored in &read.messages {
                self.with_event(feed, stored, |it| {
                    self.pass_on(&table, feed, &mut progress, stored.offset, it, &mut round);
                });
            }
        }

        progress.position = Some(read.offset);
        progress.epoch = epoch;
        Ok(())
    }

    /// Converts a stored record to a NATS message, and calls `take` with its delivery.
    fn with_event<T>(
        &self,
        feed: &Feed,
        stored: &Stored,
        take: impl FnOnce(&Delivery<'_>) -> T,
    ) -> T {
        let record = parse(&stored.record);
        let subject = record::subject_of(&feed.pattern, &record);
        let place = (&*feed.topic, stored.partition);
        let id = messages::full_id_of(&record, place, stored.offset, stored.timestamp);
        let headers = record::headers_of(&record, &id, stored.partition, stored.offset);
        let message = Message {
            subject: &subject,
            reply: "",
            headers: &headers,
            payload: record.value.unwrap_or_default(),
        };
        take(&Delivery::new(message, &self.budget))
    }

    /// Delivers a stored event to the local subscribers that are not behind. One whose sink fills up leaves the feed, and catches up
    /// from the log.
    fn pass_on(
        self: &Arc<SubjectRouter>,
        table: &Table,
        feed: &Arc<Feed>,
        progress: &mut Progress,
        offset: i64,
        delivery: &Delivery<'_>,
        round: &mut Round,
    ) {
        let subject = delivery.message.subject;
        let topic = &*feed.topic;
        let selection = table.router.select(subject);
        let plain = selection
            .plain()
            .filter_map(Member::local)
            .filter(|it| self.may_read(&it.client.who, subject, topic));
        let members = selection
            .groups()
            .into_iter()
            .filter_map(|group| self.member_for(table, group, subject, topic));

        for it in plain.chain(members) {
            if !progress.behind.contains_key(&it.id)
                && self.hand(it, delivery, round).is_some_and(|it| it > Fill::Low)
            {
                progress.behind.insert(it.id, None);
                self.remote().spawn(self.clone().catch_up(feed.clone(), it.clone(), offset + 1));
            }
        }
    }

    /// The member of a queue group that gets a subject, if it is on this node. Every node with a member follows the topic, and chooses
    /// the same member by a hash.
    fn member_for<'a>(
        &self,
        table: &'a Table,
        group: &str,
        subject: &str,
        topic: &str,
    ) -> Option<&'a Arc<Subscription>> {
        let rank = |it: &&Member| {
            BuildHasherDefault::<DefaultHasher>::new().hash_one((subject, it.client(self.here)))
        };
        let members = table.router.select(subject).members(Some(group), None, 0);
        let is_work = false;
        members.filter(|it| self.may_serve(it, subject, topic, is_work)).min_by_key(rank)?.local()
    }

    /// Reads the log from `cursor` for a subscription that has fallen behind, until it reaches the feed's position or ends.
    async fn catch_up(
        self: Arc<SubjectRouter>,
        feed: Arc<Feed>,
        subscription: Arc<Subscription>,
        mut cursor: i64,
    ) {
        loop {
            while !subscription.is_spent() && subscription.client.sink.fill() > Fill::Low {
                sleep(ROOM_PERIOD).await;
            }

            let is_fed = self
                .table
                .read()
                .feeds
                .get(&feed.partition)
                .is_some_and(|it| Arc::ptr_eq(&it.0, &feed));

            let (end, epoch) = {
                let mut progress = feed.progress.lock();
                let cut = progress.behind.get_mut(&subscription.id).and_then(Option::take);
                cursor = cut.map_or(cursor, |it| it.min(cursor));
                match progress
                    .position
                    .filter(|end| cursor < *end && is_fed && !subscription.is_spent())
                {
                    Some(end) => (end, progress.epoch),
                    None => {
                        progress.behind.remove(&subscription.id);
                        return;
                    }
                }
            };

            let read = || async {
                let _turn = self.remote.turn(feed.partition, cursor).await;
                self.remote().follow(feed.partition, (cursor, epoch), Duration::ZERO).await
            };
            match within(
                self.budget.deliveries().room_for(&subscription.client.who.principal, &feed.topic),
                FollowOutcome::messages,
                read,
            )
            .await
            {
                Ok(FollowOutcome::Records(read, _)) if read.offset != cursor => {
                    if read.is_early {
                        Dropped::Overtaken.count();
                    }

                    let due = read.messages.iter().take_while(|it| it.offset < end);
                    cursor = self.resend(&feed, &subscription, due).unwrap_or(read.offset.min(end));
                }
                _ => sleep(RETRY_PAUSE).await,
            }
            tokio::task::yield_now().await;
        }
    }

    /// Delivers to one subscription the records that it should get. Returns the offset to go on from if its sink fills up or it ends.
    fn resend<'a>(
        &self,
        feed: &Feed,
        subscription: &Arc<Subscription>,
        mut records: impl Iterator<Item = &'a Stored>,
    ) -> Option<i64> {
        let mut round = Round::default();
        let table = self.table.read();
        let topic = &*feed.topic;
        let mut fills = |delivery: &Delivery<'_>| {
            let subject = delivery.message.subject;
            let is_recipient = match &subscription.queue {
                Some(group) => self
                    .member_for(&table, group, subject, topic)
                    .is_some_and(|it| it.id == subscription.id),
                None => {
                    subjects::matches(&subscription.filter, subject)
                        && self.may_read(&subscription.client.who, subject, topic)
                }
            };
            is_recipient && self.hand(subscription, delivery, &mut round) != Some(Fill::Low)
        };
        records.find(|it| self.with_event(feed, it, &mut fills)).map(|it| it.offset + 1)
    }
}
