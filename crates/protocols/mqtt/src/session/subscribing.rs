//! Adds, removes and resumes the subscriptions of a session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::config::{BrokerConfig, Rule};
use env::clock::timeout;
use gateway::{Kind, PartitionId, Position, Result, incomplete};

use super::directory::size_of;
use super::{HeldBack, OwedRetained, PartitionBacklog, Session, SubscriptionSlot};
use crate::driver::mapping::{self, MappedPartition};
use crate::driver::sharing::Subscriber;
use crate::limits::{FILTERS_BYTES_MAX, SUBSCRIPTIONS_FREE};
use crate::machine::{
    Backlog, LastConnection, Marks, MemberLogin, Membership, PendingRetained, Progress, Reply,
    Request, Resumed, Subscription, mark_of,
};

/// How long a reconnecting client waits for the end offsets of its partitions. It can do without them.
const ENDS_WAIT: Duration = Duration::from_secs(1);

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

/// What a session uses of its limits, including the subscriptions that a request has been granted so far.
struct Usage {
    count: usize,
    count_max: usize,
    bytes: usize,
    /// The texts of the granted subscriptions that the session does not have yet.
    new: BTreeSet<String>,
}

impl Session {
    /// Adds or replaces subscriptions, and returns the outcome of each. Each gets all that is published after this returns,
    /// and nothing that was acknowledged before it was called. Shared ones then need a save and [`Session::join_shares`].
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
            new: BTreeSet::new(),
        };

        let mut outcomes = Vec::new();
        let mut granted = Vec::new();
        for SubscriptionRequest { group, mut subscription, retain_handling } in requests {
            subscription.membership = group.map(|group| {
                let share = format!("{group}/{}", subscription.filter).into();
                Box::new(Membership { share, member: gateway.env().random.next_u64() })
            });

            let rule = config.mqtt.rule_for(&subscription.filter);
            let outcome = self.admit(&subscription, &config, rule, &mut usage);
            if outcome.is_ok() {
                // Creates the topic now, so that the first message does not wait until the feeds notice a new topic.
                fanout.remote.topic_of(rule).await?;
                granted.push((subscription, retain_handling));
            }
            outcomes.push(outcome);
        }

        let partitions =
            self.partitions_reached(granted.iter().map(|(subscription, _)| subscription));
        let (ends, written) = tokio::try_join!(
            fanout.remote.barrier(&partitions),
            fanout.remote.locate_all(&partitions, Position::AfterWritten),
        )?;

        for (mut subscription, retain_handling) in granted {
            let existing = self.place_of(&subscription);
            let slot =
                existing.map_or_else(|| fanout.next_slot(), |at| self.subscriptions[at].slot);
            if subscription.membership.is_none() {
                let since = self.add_to_fanout(slot, &subscription.filter, &partitions, &ends);
                let sends_retained = match retain_handling {
                    RetainHandling::Always => true,
                    RetainHandling::IfNew => existing.is_none(),
                    RetainHandling::Never => false,
                };
                if sends_retained {
                    self.owe_retained(
                        slot,
                        &subscription.filter,
                        &since,
                        existing.is_none(),
                        usage.count,
                    );
                }

                if existing.is_none() {
                    let held = since.iter().filter_map(|&(partition, start)| {
                        let end = mark_of(&written, partition).filter(|end| *end > start)?;
                        Some(HeldBack { slot, partition, end, sends_retained })
                    });
                    self.held_back.extend(held);
                }
                subscription.since = since;
                subscription.since.shrink_to_fit();
            }

            self.begin_figures(slot, &subscription);
            match existing {
                Some(at) => self.replace_options(at, subscription),
                None => {
                    self.add_subscription(slot, subscription);
                    self.has_unsaved_subscriptions = true;
                }
            }
        }
        Ok(outcomes)
    }

    /// Checks the permission and the limits for a subscription. A new one is added to `usage`.
    fn admit(
        &mut self,
        subscription: &Subscription,
        config: &BrokerConfig,
        rule: &Rule,
        usage: &mut Usage,
    ) -> Result<()> {
        // Each delivery is checked too, so such a filter may be wider than the permissions.
        let is_narrowed =
            config.mqtt.drops_denied && subscription.membership.is_none() && self.agent.has_names();
        if !is_narrowed {
            self.agent.require_name(Action::Read, &subscription.filter, &rule.topic)?;
        }

        broker::activity::note_filter(&subscription.text());
        if self.place_of(subscription).is_some() || usage.new.contains(&subscription.text()) {
            return Ok(());
        }

        // A subscription gets a start offset for each partition.
        let partitions =
            self.agent.gateway().image().topic(&rule.topic).map_or(1, |it| it.partitions.len());
        let size = size_of(subscription) + partitions * std::mem::size_of::<(PartitionId, i64)>();
        let count_max = usage.count_max;
        Kind::Busy.unless(
            usage.count < count_max && usage.bytes + size <= FILTERS_BYTES_MAX,
            format_args!("A session has at most {count_max} subscriptions (mqtt.max.subscriptions), with {FILTERS_BYTES_MAX} bytes."),
        )?;

        usage.count += 1;
        usage.bytes += size;
        usage.new.insert(subscription.text());
        Ok(())
    }

    /// The partitions that can have messages for those of the subscriptions that are not shared, sorted.
    fn partitions_reached<'a>(
        &self,
        subscriptions: impl Iterator<Item = &'a Subscription> + Clone,
    ) -> Vec<MappedPartition> {
        let unshared = subscriptions.filter(|it| it.membership.is_none());
        mapping::all(self.remote().node(), |prefix| {
            unshared.clone().any(|it| names::reaches(&it.filter, prefix))
        })
    }

    /// Registers a filter of this session with the fanout. Returns the offsets from which the feeds deliver its messages.
    fn add_to_fanout(
        &mut self,
        slot: u64,
        filter: &str,
        partitions: &[MappedPartition],
        ends: &Marks,
    ) -> Marks {
        let mut reached = partitions.to_vec();
        reached.retain(|it| names::reaches(filter, &it.rule.prefix));

        // In a partition that no subscription reaches, no feed has kept the cursor of an earlier one up to date.
        for partition in &reached {
            if !self.reaches(&partition.rule.prefix) {
                self.inbox.forget(partition.id);
                if let Some(catch_up) = &mut self.catch_up {
                    catch_up.forget_backlog(partition.id);
                }
            }
        }

        self.agent.fanout.add(&self.inbox, [(slot, filter)].into_iter(), &reached, ends)
    }

    /// Queues the retained messages of a subscription. If the queue is long, it skips a subscription that is in it already.
    fn owe_retained(
        &mut self,
        slot: u64,
        filter: &str,
        barrier: &[(PartitionId, i64)],
        is_new: bool,
        subscription_count: usize,
    ) {
        let queue = &mut self.catch_up.get_or_insert_default().owed;
        // Searching the queue takes long, so a short filter may be there twice.
        let unsearched_max = if filter.len() <= 256 { 2 * subscription_count } else { 0 };
        let is_short = queue.len() < unsearched_max.max(SUBSCRIPTIONS_FREE);

        if is_new || is_short || queue.iter().all(|it| it.slot != slot) {
            let owed = PendingRetained { filter: filter.into(), after: String::new() };
            queue.push_back(OwedRetained { slot, owed, barrier: barrier.to_vec() });
        }
    }

    /// Gives the subscription at an index new options. Its flow of messages goes on.
    fn replace_options(&mut self, at: usize, new: Subscription) {
        let is_large = self.subscriptions.len() > SUBSCRIPTIONS_FREE;
        let old = &mut self.subscriptions[at].subscription;

        // A large session is not written again for a subscription that stays as it is.
        let options = |it: &Subscription| (it.qos, it.skips_own, it.keeps_retain, it.id);
        if is_large && options(old) == options(&new) {
            return;
        }

        let since = std::mem::take(&mut old.since);
        *old = Subscription { since, membership: old.membership.take(), ..new };
        self.has_unsaved_subscriptions = true;
    }

    /// Lets new shared subscriptions get messages. They have to be saved first, so that the cluster ends their
    /// memberships if this node dies. Returns the shares that are full, whose subscriptions are removed.
    pub async fn join_shares(&mut self) -> Result<Vec<Arc<str>>> {
        let fanout = self.agent.fanout.clone();
        let mut full = Vec::new();
        for SubscriptionSlot { slot, subscription } in
            self.subscriptions.iter().filter(|it| it.slot >= self.unjoined_from)
        {
            let Subscription { membership: Some(membership), filter, .. } = subscription else {
                continue;
            };

            let partitions =
                mapping::all(fanout.remote.node(), |prefix| names::reaches(filter, prefix));
            let login = self.agent.sender().map(|caller| {
                let client = Box::from(&**self.agent.client());
                let connection = Some(LastConnection { address: caller.address(), client });
                MemberLogin { principal: caller.principal().into(), connection }
            });
            let ends = fanout.remote.locate_all(&partitions, Position::AfterWritten).await?;
            let request = Request::Join((**membership).clone(), login, ends);

            match fanout.remote.ask(&membership.share, request).await? {
                Reply::Joined(generation) => {
                    let subscriber = Subscriber {
                        inbox: self.inbox.clone(),
                        slot: *slot,
                        member: membership.member,
                        caller: self.agent.caller().clone(),
                        client: self.agent.client().clone(),
                        window: self.window.into(),
                    };
                    fanout.shares.join(&membership.share, filter, generation, subscriber);
                }
                Reply::Full => full.push(membership.share.clone()),
                _ => return Err(incomplete()),
            }
        }

        self.unjoined_from = fanout.next_slot();
        if !full.is_empty() {
            self.subscriptions.retain(|SubscriptionSlot { subscription, .. }| {
                subscription.membership.as_ref().is_none_or(|it| !full.contains(&it.share))
            });
            self.directory = None;
            self.has_unsaved_subscriptions = true;
        }
        Ok(full)
    }

    /// Removes a subscription. Returns whether the session had it.
    pub fn unsubscribe(&mut self, group: Option<&str>, filter: &str) -> bool {
        let membership = group
            .map(|it| Box::new(Membership { share: format!("{it}/{filter}").into(), member: 0 }));
        let wanted = Subscription { filter: filter.into(), membership, ..Subscription::default() };
        let Some(at) = self.place_of(&wanted) else { return false };

        let SubscriptionSlot { slot, subscription } = self.remove_subscription(at);
        self.held_back.retain(|held| held.slot != slot);
        let fanout = &self.agent.fanout;
        match subscription.membership {
            Some(membership) => fanout.shares.leave(&membership.share, slot),
            None => fanout.remove([(slot, filter)].into_iter()),
        }

        self.has_unsaved_subscriptions = true;
        true
    }

    /// Resumes a stored session, and returns its progress. All its partitions begin behind.
    ///
    /// Returns `None`, and changes nothing, if the shard did not know one of them yet. The claim then has to be made again.
    pub(crate) async fn resume(&mut self, resumed: Resumed) -> Result<Option<Progress>> {
        let fanout = self.agent.fanout.clone();
        let Resumed { birth, subscriptions, mut progress, mut backlog, .. } = resumed;

        let partitions = self.partitions_reached(subscriptions.iter());
        let ends = timeout(ENDS_WAIT, fanout.remote.barrier(&partitions)).await;
        let ends = ends.and_then(Result::ok).unwrap_or_default();
        self.await_feeds(&progress.epochs).await?;

        // The partitions may have changed during the wait.
        let partitions = self.partitions_reached(subscriptions.iter());
        let is_reached = |id: PartitionId| partitions.binary_search_by_key(&id, |it| it.id).is_ok();
        backlog.retain(|it| is_reached(it.partition));
        let mut cursors: BTreeMap<_, _> =
            progress.cursors.drain(..).filter(|(id, _)| is_reached(*id)).collect();
        for Backlog { partition, first, .. } in &backlog {
            let cursor = cursors.entry(*partition).or_insert(*first);
            *cursor = (*cursor).max(*first);
        }

        let unknown: Marks = partitions
            .iter()
            .filter(|it| !cursors.contains_key(&it.id))
            .map(|it| (it.id, 0))
            .collect();
        if !unknown.is_empty() {
            fanout.remote.ask(self.agent.client(), Request::after(unknown)).await?;
            return Ok(None);
        }

        self.birth = birth;
        self.restore_subscriptions(subscriptions);
        for (partition, cursor) in &cursors {
            let is_behind = true;
            self.inbox.move_to(*partition, *cursor, is_behind);
        }
        fanout.add(&self.inbox, self.filters(), &partitions, &ends);
        self.check_epochs(&partitions, &progress.epochs);

        let owed = self.restore_owed(&mut progress.owed, &cursors);
        let catch_up = self.catch_up.get_or_insert_default();
        catch_up.owed = owed;
        for indexed in backlog {
            let online_from = mark_of(&ends, indexed.partition).unwrap_or(indexed.scanned);
            catch_up.backlog.push(PartitionBacklog { indexed, online_from });
        }

        self.join_shares().await?;
        Ok(Some(progress))
    }

    /// Gives stored subscriptions new slots.
    fn restore_subscriptions(&mut self, stored: Vec<Subscription>) {
        let with_slot =
            |subscription| SubscriptionSlot { slot: self.agent.fanout.next_slot(), subscription };
        let all: Vec<_> = stored.into_iter().map(with_slot).collect();
        for SubscriptionSlot { slot, subscription } in &all {
            self.begin_figures(*slot, subscription);
        }
        self.subscriptions = all;
        self.directory = None;
    }

    /// Empties `stored`, and finds the slot and the barrier for each subscription that is still owed retained messages.
    fn restore_owed(
        &self,
        stored: &mut Vec<PendingRetained>,
        cursors: &BTreeMap<PartitionId, i64>,
    ) -> VecDeque<OwedRetained> {
        if stored.is_empty() {
            return VecDeque::new();
        }

        let slots = BTreeMap::from_iter(self.filters().map(|(slot, filter)| (filter, slot)));
        let restore = |owed: PendingRetained| {
            let slot = *slots.get(&*owed.filter)?;
            let since = &self.subscription(slot)?.since;
            // The partitions bring what is retained from these offsets on.
            let barrier = cursors
                .iter()
                .map(|(&id, &cursor)| (id, mark_of(since, id).unwrap_or(0).max(cursor)))
                .collect();
            Some(OwedRetained { slot, owed, barrier })
        };
        stored.drain(..).filter_map(restore).collect()
    }
}
