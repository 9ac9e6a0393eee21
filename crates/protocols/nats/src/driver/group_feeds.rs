//! Delivers stored events to queue groups, once for the whole cluster.
//!
//! Only the leader of a partition chooses members, so the nodes need not agree on who is one. It
//! offers each event to the node of its member. That node delivers the event and records it under
//! one lock, or refuses it. A refused event stays in the log until a member takes it.
//!
//! Every node keeps a copy of the progress, and a new leader collects them all. A node hands its
//! copy over only once it rejects the offers of earlier leaders. Nothing is durable: a group's
//! progress ends with its last member.

mod dispatcher;
mod requests;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use broker::NodeId;
use futures_util::future::join_all;
use gateway::limits::SPREAD_WAIT;
use gateway::{Kind, PartitionId, Result};
use subjects::service::Mode;
use tokio::sync::Notify;

use self::dispatcher::Dispatcher;
use self::requests::{CollectProgress, OfferEvents, Recipient, Refusals};
use super::group_progress::PartitionProgress;
use super::router::SubjectRouter;
use super::routing::DeliveryKind;
use super::signal::{Interest, InterestChange, NodeRequest};
use super::sink::{BufferLevel, Delivery, DeliveryBatch};
use super::table::{
    DispatchedFeed, GroupFeed, GroupFeeds, RoutingTable, StoredPartition, Subscriber, WithTask,
};

impl RoutingTable {
    /// Counts an interest of any node, if it is a group's member on stored events. The caller then
    /// calls [`SubjectRouter::apply_group_changes`].
    pub(crate) fn count_group_member(&mut self, interest: &Interest, change: InterestChange) {
        let Some(group) = &interest.queue else { return };
        let group_feeds = &mut self.group_feeds;
        for pattern in RoutingTable::stored_patterns_overlapping(&self.services, &interest.filter) {
            let groups = group_feeds
                .member_counts
                .entry(pattern.clone())
                .or_default();
            let groups_before = groups.len();
            let count = groups.entry(group.clone()).or_default();
            *count = match change {
                InterestChange::Added => *count + 1,
                InterestChange::Removed => count.saturating_sub(1),
            };
            if *count == 0 {
                groups.remove(group);
            }

            group_feeds.have_patterns_changed |= groups_before == 0 || groups.is_empty();
            if groups.len() != groups_before {
                let changed = group_feeds.changed_groups.entry(pattern.clone());
                changed.or_default().push(group.clone());
            }
        }
    }

    /// Counts all members anew, after the services have changed.
    pub(crate) fn recount_group_members(&mut self) {
        let remote_interests = self
            .remote_nodes
            .values()
            .flat_map(|node| node.interests.values());
        let interests = self.local_interests.values().chain(remote_interests);
        let members = Vec::from_iter(
            interests
                .filter(|interest| interest.queue.is_some())
                .cloned(),
        );

        self.group_feeds.member_counts.clear();
        for member in members {
            self.count_group_member(&member, InterestChange::Added);
        }
    }
}

impl GroupFeeds {
    /// Whether the groups have started in all partitions that this node leads, and whose pattern
    /// overlaps `filter`.
    pub(crate) fn have_started(&self, filter: &str) -> bool {
        self.overlapping(filter)
            .filter(|dispatched| dispatched.led_epoch.is_some())
            .all(|dispatched| dispatched.feed.state.progress.lock().have_all_started())
    }

    /// Whether a member with this filter can get stored events.
    pub(crate) fn overlaps(&self, filter: &str) -> bool {
        self.overlapping(filter).next().is_some()
    }

    fn overlapping(&self, filter: &str) -> impl Iterator<Item = &DispatchedFeed> {
        self.feeds.values().filter(move |dispatched| {
            subjects::overlap(&dispatched.feed.state.source.pattern, filter)
        })
    }

    fn get(&self, partition: PartitionId) -> Option<&GroupFeed> {
        Some(&self.feeds.get(&partition)?.feed.state)
    }
}

impl GroupFeed {
    /// Forgets the groups that have ended, and adds the new ones.
    fn set_groups(&self, member_counts: &HashMap<Arc<str>, usize>) {
        let known = self.progress.lock().all_groups();
        self.update_groups(known.iter().chain(member_counts.keys()), member_counts);
    }

    /// Like [`GroupFeed::set_groups`], if only `changed` may have begun or ended.
    fn update_groups<'a>(
        &self,
        changed: impl Iterator<Item = &'a Arc<str>>,
        member_counts: &HashMap<Arc<str>, usize>,
    ) {
        let mut progress = self.progress.lock();
        for group in changed {
            if !member_counts.contains_key(group) {
                progress.remove_group(group);
            } else if progress.add_group(group) {
                self.group_added.notify_one();
            }
        }
    }
}

impl SubjectRouter {
    /// Registers the handlers for the requests of the partitions' leaders.
    pub(crate) fn serve_group_feeds(self: &Arc<SubjectRouter>) {
        let router = &self.internal_client.router;
        router.serve(self, |this, offer: OfferEvents| async move {
            this.apply_metadata();
            let refusals = this.take_events(&offer);
            // The leader would go on choosing a member that has had its last message.
            this.remove_exhausted();
            refusals
        });
        router.serve(self, |this, request: CollectProgress| async move {
            this.hand_over_progress(&request)
        });
    }

    /// Updates the feeds if a group has begun or ended.
    pub(crate) fn apply_group_changes(self: &Arc<SubjectRouter>, table: &mut RoutingTable) {
        let group_feeds = &mut table.group_feeds;
        if group_feeds.have_patterns_changed {
            return self.reconcile_group_feeds(table);
        }
        if group_feeds.changed_groups.is_empty() {
            return;
        }

        let changed_groups = std::mem::take(&mut group_feeds.changed_groups);
        for dispatched in group_feeds.feeds.values() {
            let feed = &dispatched.feed.state;
            if let Some(changed) = changed_groups.get(&feed.source.pattern)
                && let Some(member_counts) = group_feeds.member_counts.get(&feed.source.pattern)
            {
                feed.update_groups(changed.iter(), member_counts);
            }
        }
    }

    /// Keeps a feed for each partition that has groups, and runs its dispatcher while this node
    /// leads the partition.
    pub(crate) fn reconcile_group_feeds(self: &Arc<SubjectRouter>, table: &mut RoutingTable) {
        let image = self.node().image();
        let group_feeds = &mut table.group_feeds;
        group_feeds.have_patterns_changed = false;
        group_feeds.changed_groups.clear();
        group_feeds
            .member_counts
            .retain(|_, groups| !groups.is_empty());
        let mut previous_feeds = std::mem::take(&mut group_feeds.feeds);
        let previous_topics = std::mem::take(&mut group_feeds.followed_topics);

        for (pattern, member_counts) in &group_feeds.member_counts {
            let Some(Mode::Bound(topic)) = table.services.get(pattern) else {
                continue;
            };
            let pattern_and_topic = (pattern.clone(), topic.clone());
            for source in StoredPartition::all_of(&image, pattern, topic) {
                let id = source.id;
                let Some(metadata) = id.in_image(&image) else {
                    continue;
                };
                let epoch = metadata.leader_epoch.0;
                let existing = previous_feeds
                    .remove(&id)
                    .filter(|dispatched| dispatched.feed.state.source == source);
                let is_added = existing.is_none() && previous_topics.contains(&pattern_and_topic);
                let mut dispatched = existing.unwrap_or_else(|| DispatchedFeed::new(source, epoch));

                let feed = dispatched.feed.state.clone();
                feed.set_groups(member_counts);
                // The groups are older than this partition, so all its events are theirs.
                if is_added {
                    let mut progress = feed.progress.lock();
                    let groups = progress.all_groups();
                    progress.start_groups(&groups, 0);
                }

                let led_epoch = (metadata.leader == Some(NodeId(self.node_id))).then_some(epoch);
                if dispatched.led_epoch != led_epoch {
                    let task = led_epoch.and_then(|epoch| {
                        let dispatcher = Dispatcher::new(self.clone(), feed.clone(), epoch);
                        self.internal_client().spawn(dispatcher.run())
                    });
                    dispatched = DispatchedFeed {
                        feed: WithTask { state: feed, task },
                        led_epoch,
                    };
                }
                group_feeds.feeds.insert(id, dispatched);
            }
            group_feeds.followed_topics.insert(pattern_and_topic);
        }
    }

    /// Waits until the leaders of the partitions that `filter` overlaps know this node's members,
    /// and have started their groups. It gives up on a leader after `SPREAD_WAIT`.
    pub(crate) async fn wait_for_group_feeds(self: &Arc<SubjectRouter>, filter: &str) {
        let leaders = {
            let image = self.node().image();
            let table = self.table.read();
            let leaders = table
                .group_feeds
                .overlapping(filter)
                .filter_map(|dispatched| dispatched.feed.state.source.id.in_image(&image)?.leader);
            BTreeSet::from_iter(leaders.filter(|leader| table.is_reachable(leader.0)))
        };

        self.flush_interests().await;
        let calls = leaders.into_iter().map(|leader| {
            self.call_node(
                leader.0,
                NodeRequest::AwaitFeeds(filter.into()),
                SPREAD_WAIT,
            )
        });
        join_all(Vec::from_iter(calls)).await;
    }

    /// Updates this node's copy with the progress that the partition's leader has shared.
    pub(crate) fn merge_group_progress(&self, partition: PartitionId, shared: &PartitionProgress) {
        if let Some(feed) = self.table.read().group_feeds.get(partition) {
            let mut progress = feed.progress.lock();
            if progress.accept_epoch(shared.epoch) {
                progress.merge(shared);
            }
        }
    }

    /// Handles [`CollectProgress`]. It fails while this node would still take the offers of an
    /// earlier leader, which the response would lack.
    fn hand_over_progress(&self, request: &CollectProgress) -> Result<Vec<PartitionProgress>> {
        Kind::Unavailable.ensure(
            self.internal_client.leader_epoch(request.partition) >= request.epoch,
            "The node does not know the partition's new leader yet.",
        )?;
        let table = self.table.read();
        let feed = table.group_feeds.get(request.partition);
        Ok(feed
            .map(|feed| feed.progress.lock().copies(&request.groups))
            .unwrap_or_default())
    }

    /// Handles [`OfferEvents`]. A repeated offer delivers no event twice.
    fn take_events(&self, offer: &OfferEvents) -> Result<Refusals> {
        let mut batch = DeliveryBatch::default();
        let table = self.table.read();
        let Some(feed) = table.group_feeds.get(offer.partition) else {
            return Ok(offer.refuse_all());
        };

        // The check is under the lock, so a new leader collects all that this offer delivers.
        let mut progress = feed.progress.lock();
        Kind::Unavailable.ensure(
            self.internal_client.leader_epoch(offer.partition) <= offer.epoch
                && progress.accept_epoch(offer.epoch),
            "The partition has a newer leader.",
        )?;

        let mut refusals = Refusals::new();
        for event in &offer.events {
            let offset = event.record.offset;
            self.with_delivery(&feed.source, &event.record, |delivery| {
                for recipient in &event.recipients {
                    // After a refusal, a later event could overtake the refused one.
                    if refusals.contains_key(&recipient.member) {
                        continue;
                    }
                    let Some(group) = progress.groups.get_mut(&recipient.group) else {
                        refusals.insert(recipient.member, offset);
                        continue;
                    };
                    if group.has_had(event.subject, offset) {
                        continue;
                    }

                    let topic = &*feed.source.topic;
                    if self.deliver_to_member(&table, recipient, topic, delivery, &mut batch) {
                        group.record_delivery(event.subject, offset);
                    } else {
                        refusals.insert(recipient.member, offset);
                    }
                }
            });
        }
        Ok(refusals)
    }

    /// Delivers an event of `topic` to a local member. Returns false if the member has left, lacks
    /// the permission, or lags.
    fn deliver_to_member(
        &self,
        table: &RoutingTable,
        recipient: &Recipient,
        topic: &str,
        delivery: &Delivery<'_>,
        batch: &mut DeliveryBatch,
    ) -> bool {
        let subject = delivery.message.subject;
        let member = table
            .subject_tree
            .select(subject)
            .members(Some(&recipient.group), Some(self.node_id), 0)
            .find(|member| member.id() == recipient.member)
            .filter(|member| {
                self.is_eligible_member(member, subject, topic, DeliveryKind::Message)
            });
        let Some(subscription) = member.and_then(Subscriber::as_local) else {
            return false;
        };
        subscription.client.sink.buffer_level() == BufferLevel::Low
            && self.deliver(subscription, delivery, batch).is_some()
    }
}

impl DispatchedFeed {
    /// Creates a feed without groups and without a task.
    fn new(source: StoredPartition, epoch: i32) -> DispatchedFeed {
        let state = Arc::new(GroupFeed {
            source,
            progress: PartitionProgress::new(epoch).into(),
            group_added: Notify::new(),
        });
        DispatchedFeed {
            feed: WithTask { state, task: None },
            led_epoch: None,
        }
    }
}
