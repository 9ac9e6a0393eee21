//! Adds, removes and resumes the subscriptions of a session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::config::{BrokerConfig, MqttMappingRule};
use env::clock::timeout;
use gateway::{Kind, PartitionId, Position, Result, incomplete_response};

use super::directory::size_of;
use super::{KeyedSubscription, PartitionBacklog, PreSubscriptionRecords, RetainedCursor, Session};
use crate::driver::mapping::{self, MappedPartition};
use crate::driver::sharing::Subscriber;
use crate::limits::{FILTERS_BYTES_MAX, SMALL_SESSION_SUBSCRIPTIONS_MAX};
use crate::machine::{
    Backlog, LastConnection, MemberLogin, Membership, PartitionOffsets, PendingRetained, Progress,
    Reply, Request, Resumed, Subscription, partition_value,
};

/// How long a reconnecting client waits for the end offsets of its partitions. It can do without
/// them.
const END_OFFSETS_TIMEOUT: Duration = Duration::from_secs(1);

/// When a subscription gets the retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetainHandling {
    /// Each time that it is asked for.
    Always,
    /// Only if the session did not have it.
    IfNew,
    /// Never.
    Never,
}

/// A subscription that a client asks for.
#[derive(Debug)]
pub struct SubscriptionRequest {
    /// The group of a shared subscription. It has no slash.
    pub group: Option<String>,
    /// A valid filter with its options. The membership and the start are ignored.
    pub subscription: Subscription,
    /// When the subscription gets the retained messages.
    pub retain_handling: RetainHandling,
}

/// What a session uses of its limits, including the subscriptions that a request has been granted
/// so far.
struct Usage {
    count: usize,
    count_max: usize,
    bytes: usize,
    /// The texts of the granted subscriptions that the session does not have yet.
    new_filters: BTreeSet<String>,
}

impl Session {
    /// Adds or replaces subscriptions, and returns the outcome of each. Each gets all that is
    /// published after this returns, and nothing that was acknowledged before it was called. Shared
    /// ones then need a save and [`Session::join_shares`].
    pub async fn subscribe(
        &mut self,
        requests: Vec<SubscriptionRequest>,
    ) -> Result<Vec<Result<()>>> {
        let gateway = self.agent.gateway().clone();
        let fanout = self.agent.fanout.clone();
        let config = gateway.config();
        let mut usage = Usage {
            count: self.subscriptions.len(),
            count_max: config.mqtt.subscriptions_max,
            bytes: self.subscribed_bytes(),
            new_filters: BTreeSet::new(),
        };

        let mut outcomes = Vec::new();
        let mut granted = Vec::new();
        for SubscriptionRequest {
            group,
            mut subscription,
            retain_handling,
        } in requests
        {
            subscription.membership = group.map(|group| {
                let share = format!("{group}/{}", subscription.filter).into();
                Box::new(Membership {
                    share,
                    member: gateway.env().random.next_u64(),
                })
            });

            let mapping = config.mqtt.rule_for(&subscription.filter);
            let outcome = self.check_subscription(&subscription, &config, mapping, &mut usage);
            if outcome.is_ok() {
                // Creates the topic now, so that the first message does not wait until the fetchers
                // notice a new topic.
                fanout.shard_client.ensure_mapped_topic(mapping).await?;
                granted.push((subscription, retain_handling));
            }
            outcomes.push(outcome);
        }

        let partitions =
            self.matching_partitions(granted.iter().map(|(subscription, _)| subscription));
        let (end_offsets, written_offsets) = tokio::try_join!(
            fanout.shard_client.end_offsets(&partitions),
            fanout
                .shard_client
                .list_offsets(&partitions, Position::AfterWritten),
        )?;

        for (mut subscription, retain_handling) in granted {
            let existing = self.position_of(&subscription);
            let subscription_key = existing.map_or_else(
                || fanout.next_subscription_key(),
                |index| self.subscriptions[index].subscription_key,
            );
            if subscription.membership.is_none() {
                let start_offsets = self.add_to_fanout(
                    subscription_key,
                    &subscription.filter,
                    &partitions,
                    &end_offsets,
                );
                let sends_retained = match retain_handling {
                    RetainHandling::Always => true,
                    RetainHandling::IfNew => existing.is_none(),
                    RetainHandling::Never => false,
                };
                if sends_retained {
                    self.queue_retained(
                        subscription_key,
                        &subscription.filter,
                        &start_offsets,
                        existing.is_none(),
                        usage.count,
                    );
                }

                if existing.is_none() {
                    let held_back = start_offsets.iter().filter_map(|&(partition, start)| {
                        let end = partition_value(&written_offsets, partition)
                            .filter(|end| *end > start)?;
                        Some(PreSubscriptionRecords {
                            subscription_key,
                            partition,
                            end,
                            sends_retained,
                        })
                    });
                    self.pre_subscription_records.extend(held_back);
                }
                subscription.since = start_offsets;
                subscription.since.shrink_to_fit();
            }

            self.start_sys_stats(subscription_key, &subscription);
            match existing {
                Some(index) => self.replace_options(index, subscription),
                None => {
                    self.add_subscription(subscription_key, subscription);
                    self.has_unsaved_subscriptions = true;
                }
            }
        }
        Ok(outcomes)
    }

    /// Checks the permission and the limits for a subscription. A new one is added to `usage`.
    fn check_subscription(
        &mut self,
        subscription: &Subscription,
        config: &BrokerConfig,
        mapping: &MqttMappingRule,
        usage: &mut Usage,
    ) -> Result<()> {
        // With `drops_denied`, a filter may be wider than the user's permissions, because each
        // message is checked on delivery.
        let is_filtered_on_delivery = config.mqtt.drops_denied
            && subscription.membership.is_none()
            && self.agent.has_any_mqtt_permission();
        if !is_filtered_on_delivery {
            self.agent
                .authorize(Action::Read, &subscription.filter, &mapping.topic)?;
        }

        broker::activity::record_subscription(&subscription.text());
        if self.position_of(subscription).is_some()
            || usage.new_filters.contains(&subscription.text())
        {
            return Ok(());
        }

        // A subscription gets a start offset for each partition.
        let partitions = self
            .agent
            .gateway()
            .image()
            .topic(&mapping.topic)
            .map_or(1, |topic| topic.partitions.len());
        let size = size_of(subscription) + partitions * std::mem::size_of::<(PartitionId, i64)>();
        let count_max = usage.count_max;
        Kind::Busy.ensure(
            usage.count < count_max && usage.bytes + size <= FILTERS_BYTES_MAX,
            format_args!("A session has at most {count_max} subscriptions (mqtt.max.subscriptions), with {FILTERS_BYTES_MAX} bytes."),
        )?;

        usage.count += 1;
        usage.bytes += size;
        usage.new_filters.insert(subscription.text());
        Ok(())
    }

    /// The partitions, sorted, that can have messages for the unshared ones among these
    /// subscriptions.
    fn matching_partitions<'a>(
        &self,
        subscriptions: impl Iterator<Item = &'a Subscription> + Clone,
    ) -> Vec<MappedPartition> {
        let unshared = subscriptions.filter(|subscription| subscription.membership.is_none());
        mapping::mapped_partitions(self.shard_client().node(), |prefix| {
            unshared
                .clone()
                .any(|subscription| names::overlaps_prefix(&subscription.filter, prefix))
        })
    }

    /// Registers a filter of this session with the node's fetchers, which read each partition once
    /// for all sessions. Returns the offsets from which they deliver its messages. `end_offsets`
    /// has the present ends of `partitions`.
    fn add_to_fanout(
        &mut self,
        subscription_key: u64,
        filter: &str,
        partitions: &[MappedPartition],
        end_offsets: &PartitionOffsets,
    ) -> PartitionOffsets {
        let mut matching_partitions = partitions.to_vec();
        matching_partitions.retain(|mapped| names::overlaps_prefix(filter, &mapped.mapping.prefix));

        // If none of the session's subscriptions reads this partition, any cursor there is left
        // over from a removed one, and is outdated.
        for partition in &matching_partitions {
            if !self.can_match_prefix(&partition.mapping.prefix) {
                self.inbox.remove_cursor(partition.id);
                if let Some(catch_up) = &mut self.catch_up {
                    catch_up.forget_backlog(partition.id);
                }
            }
        }

        self.agent.fanout.add_subscriptions(
            &self.inbox,
            [(subscription_key, filter)].into_iter(),
            &matching_partitions,
            end_offsets,
        )
    }

    /// Queues a subscription for the delivery of its retained messages. If the queue is long, it
    /// skips a subscription that is in it already.
    ///
    /// From the offsets in `barrier` on, the subscription gets its messages from the partitions
    /// instead.
    fn queue_retained(
        &mut self,
        subscription_key: u64,
        filter: &str,
        barrier: &[(PartitionId, i64)],
        is_new: bool,
        subscription_count: usize,
    ) {
        let queue = &mut self.catch_up.get_or_insert_default().pending_retained;
        // A client can repeat a SUBSCRIBE. Searching the queue for a duplicate is slow, so it is
        // searched only once it is long. A long filter takes more memory, so its limit is lower.
        let unsearched_max = if filter.len() <= 256 {
            2 * subscription_count
        } else {
            0
        };
        let is_short = queue.len() < unsearched_max.max(SMALL_SESSION_SUBSCRIPTIONS_MAX);

        if is_new
            || is_short
            || queue
                .iter()
                .all(|queued| queued.subscription_key != subscription_key)
        {
            let pending = PendingRetained {
                filter: filter.into(),
                after: String::new(),
            };
            queue.push_back(RetainedCursor {
                subscription_key,
                pending,
                live_start_offsets: barrier.to_vec(),
            });
        }
    }

    /// Gives the subscription at `index` the options of `new`. It keeps its start offsets and its
    /// membership in a shared subscription, so its delivery is not interrupted.
    fn replace_options(&mut self, index: usize, new: Subscription) {
        let is_large = self.subscriptions.len() > SMALL_SESSION_SUBSCRIPTIONS_MAX;
        let old = &mut self.subscriptions[index].subscription;

        // A large session is not written again for a subscription that stays as it is.
        let options = |subscription: &Subscription| {
            (
                subscription.qos,
                subscription.skips_own,
                subscription.keeps_retain,
                subscription.id,
            )
        };
        if is_large && options(old) == options(&new) {
            return;
        }

        let since = std::mem::take(&mut old.since);
        *old = Subscription {
            since,
            membership: old.membership.take(),
            ..new
        };
        self.has_unsaved_subscriptions = true;
    }

    /// Lets new shared subscriptions get messages. They have to be saved first, so that the cluster
    /// ends their memberships if this node dies. Returns the shared subscriptions that are full,
    /// whose subscriptions are removed.
    pub async fn join_shares(&mut self) -> Result<Vec<Arc<str>>> {
        let fanout = self.agent.fanout.clone();
        let mut full_shares = Vec::new();
        for KeyedSubscription {
            subscription_key,
            subscription,
        } in self
            .subscriptions
            .iter()
            .filter(|entry| entry.subscription_key >= self.first_unjoined_subscription_key)
        {
            let Subscription {
                membership: Some(membership),
                filter,
                ..
            } = subscription
            else {
                continue;
            };

            let partitions = mapping::mapped_partitions(fanout.shard_client.node(), |prefix| {
                names::overlaps_prefix(filter, prefix)
            });
            let login = self.agent.authenticated_caller().map(|caller| {
                let client = Box::from(&**self.agent.client_id());
                let connection = Some(LastConnection {
                    address: caller.address(),
                    client,
                });
                MemberLogin {
                    principal: caller.principal().into(),
                    connection,
                }
            });
            let start_offsets = fanout
                .shard_client
                .list_offsets(&partitions, Position::AfterWritten)
                .await?;
            let request = Request::Join((**membership).clone(), login, start_offsets);

            match fanout.shard_client.call(&membership.share, request).await? {
                Reply::Joined(generation) => {
                    let subscriber = Subscriber {
                        inbox: self.inbox.clone(),
                        subscription_key: *subscription_key,
                        member: membership.member,
                        caller: self.agent.caller().clone(),
                        client: self.agent.client_id().clone(),
                        window: self.in_flight_max.into(),
                    };
                    fanout
                        .shares
                        .join(&membership.share, filter, generation, subscriber);
                }
                Reply::Full => full_shares.push(membership.share.clone()),
                _ => return Err(incomplete_response()),
            }
        }

        self.first_unjoined_subscription_key = fanout.next_subscription_key();
        if !full_shares.is_empty() {
            self.subscriptions
                .retain(|KeyedSubscription { subscription, .. }| {
                    subscription
                        .membership
                        .as_ref()
                        .is_none_or(|membership| !full_shares.contains(&membership.share))
                });
            self.subscription_index = None;
            self.has_unsaved_subscriptions = true;
        }
        Ok(full_shares)
    }

    /// Removes a subscription. Returns whether the session had it.
    pub fn unsubscribe(&mut self, group: Option<&str>, filter: &str) -> bool {
        // The lookup compares only the group and the filter, so the member id does not matter.
        let membership = group.map(|group| {
            Box::new(Membership {
                share: format!("{group}/{filter}").into(),
                member: 0,
            })
        });
        let target = Subscription {
            filter: filter.into(),
            membership,
            ..Subscription::default()
        };
        let Some(index) = self.position_of(&target) else {
            return false;
        };

        let KeyedSubscription {
            subscription_key,
            subscription,
        } = self.remove_subscription(index);
        self.pre_subscription_records
            .retain(|range| range.subscription_key != subscription_key);
        let fanout = &self.agent.fanout;
        match subscription.membership {
            Some(membership) => fanout.shares.leave(&membership.share, subscription_key),
            None => fanout.remove_subscriptions([(subscription_key, filter)].into_iter()),
        }

        self.has_unsaved_subscriptions = true;
        true
    }

    /// Resumes a stored session, and returns its progress. It begins with catch-up reads in all its
    /// partitions.
    ///
    /// Returns `None`, and changes nothing, if the shard has not scanned one of them yet. The
    /// session then has to be claimed again.
    pub(crate) async fn resume(&mut self, resumed: Resumed) -> Result<Option<Progress>> {
        let fanout = self.agent.fanout.clone();
        let Resumed {
            first_holder_token: birth,
            subscriptions,
            mut progress,
            mut backlog,
            ..
        } = resumed;

        let partitions = self.matching_partitions(subscriptions.iter());
        let end_offsets = timeout(
            END_OFFSETS_TIMEOUT,
            fanout.shard_client.end_offsets(&partitions),
        )
        .await;
        let end_offsets = end_offsets.and_then(Result::ok).unwrap_or_default();
        self.await_fetchers(&progress.epochs).await?;

        // The partitions may have changed during the wait.
        let partitions = self.matching_partitions(subscriptions.iter());
        let is_subscribed = |id: PartitionId| {
            partitions
                .binary_search_by_key(&id, |mapped| mapped.id)
                .is_ok()
        };
        backlog.retain(|backlog| is_subscribed(backlog.partition));
        let mut cursors: BTreeMap<_, _> = progress
            .cursors
            .drain(..)
            .filter(|(id, _)| is_subscribed(*id))
            .collect();
        for Backlog {
            partition, first, ..
        } in &backlog
        {
            let cursor = cursors.entry(*partition).or_insert(*first);
            *cursor = (*cursor).max(*first);
        }

        let unscanned: PartitionOffsets = partitions
            .iter()
            .filter(|mapped| !cursors.contains_key(&mapped.id))
            .map(|mapped| (mapped.id, 0))
            .collect();
        if !unscanned.is_empty() {
            fanout
                .shard_client
                .call(self.agent.client_id(), Request::wait_for_scan(unscanned))
                .await?;
            return Ok(None);
        }

        self.first_holder_token = birth;
        self.restore_subscriptions(subscriptions);
        for (partition, cursor) in &cursors {
            self.inbox.set_behind_cursor(*partition, *cursor);
        }
        fanout.add_subscriptions(&self.inbox, self.filters(), &partitions, &end_offsets);
        self.check_epochs(&partitions, &progress.epochs);

        let pending_retained =
            self.restore_pending_retained(&mut progress.pending_retained, &cursors);
        let catch_up = self.catch_up.get_or_insert_default();
        catch_up.pending_retained = pending_retained;
        for indexed in backlog {
            let online_from =
                partition_value(&end_offsets, indexed.partition).unwrap_or(indexed.indexed_end);
            catch_up.backlog.push(PartitionBacklog {
                indexed,
                reconnect_offset: online_from,
            });
        }

        self.join_shares().await?;
        Ok(Some(progress))
    }

    /// Restores the stored subscriptions of a resumed session. Each gets a new key, which
    /// identifies it on this node. Those below `$SYS` start to receive statistics.
    fn restore_subscriptions(&mut self, stored: Vec<Subscription>) {
        let with_key = |subscription| KeyedSubscription {
            subscription_key: self.agent.fanout.next_subscription_key(),
            subscription,
        };
        let subscriptions: Vec<_> = stored.into_iter().map(with_key).collect();
        for KeyedSubscription {
            subscription_key,
            subscription,
        } in &subscriptions
        {
            self.start_sys_stats(*subscription_key, subscription);
        }
        self.subscriptions = subscriptions;
        self.subscription_index = None;
    }

    /// Empties `stored`, and rebuilds the queue of subscriptions that have not received all their
    /// retained messages yet.
    fn restore_pending_retained(
        &self,
        stored: &mut Vec<PendingRetained>,
        cursors: &BTreeMap<PartitionId, i64>,
    ) -> VecDeque<RetainedCursor> {
        if stored.is_empty() {
            return VecDeque::new();
        }

        let subscription_keys = BTreeMap::from_iter(
            self.filters()
                .map(|(subscription_key, filter)| (filter, subscription_key)),
        );
        let restore = |pending: PendingRetained| {
            let subscription_key = *subscription_keys.get(&*pending.filter)?;
            let since = &self.subscription(subscription_key)?.since;
            // Retained messages from these offsets on arrive through the normal delivery from the
            // log, so they must not be sent twice.
            let barrier = cursors
                .iter()
                .map(|(&id, &cursor)| (id, partition_value(since, id).unwrap_or(0).max(cursor)))
                .collect();
            Some(RetainedCursor {
                subscription_key,
                pending,
                live_start_offsets: barrier,
            })
        };
        stored.drain(..).filter_map(restore).collect()
    }
}
