//! Adds, removes and resumes the subscriptions of a session.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use broker::access::Action;
use env::clock::timeout;
use gateway::{Kind, PartitionId, Result, incomplete};

use super::Session;
use super::directory::size_of;
use crate::driver::mapping;
use crate::driver::sharing::Subscriber;
use crate::limits::{FILTERS_BYTES_MAX, SUBSCRIPTIONS_FREE};
use crate::machine::{
    Backlog, Marks, Membership, Owed, Progress, Reply, Request, Resumed, Subscription, mark_of,
};

/// How long a client that comes back waits for the ends of its partitions. It can do without them.
const ENDS_WAIT: Duration = Duration::from_secs(1);

/// When a subscription gets the retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retaining {
    /// Each time that it is asked for.
    Always,
    /// Only if the session did not have it.
    IfNew,
    /// Never.
    Never,
}

/// A subscription that a client asks for.
#[derive(Debug)]
pub struct Wish {
    /// The group of a shared one. It has no slash.
    pub group: Option<String>,
    /// A valid filter with its options. The membership and the start are ignored.
    pub subscription: Subscription,
    /// When it gets the retained messages.
    pub retaining: Retaining,
}

impl Session {
    /// Adds or replaces subscriptions. Each gets all that is published after this returns, and nothing that was
    /// acknowledged before it was called. Shared ones then need a save and [`Session::join_shares`].
    pub async fn subscribe(&mut self, wishes: Vec<Wish>) -> Result<Vec<Result<()>>> {
        let gateway = self.agent.gateway().clone();
        let mut verdicts = Vec::new();
        let mut granted = Vec::new();
        let fanout = &self.agent.fanout.clone();
        let config = gateway.config();
        let mut bytes = self.subscribed_bytes();
        let mut count = self.subscriptions.len();
        let is_upgraded = gateway.image().knows(broker::Level::FRAMES);
        let count_max = config.mqtt.subscriptions_max.min(if is_upgraded {
            usize::MAX
        } else {
            SUBSCRIPTIONS_FREE
        });
        let start_bytes = std::mem::size_of::<(PartitionId, i64)>();

        let mut new = BTreeSet::new();
        for Wish { group, mut subscription, retaining } in wishes {
            let Subscription { filter, membership, .. } = &mut subscription;
            let member = || gateway.env().random.next_u64();
            *membership = group.map(|it| {
                Box::new(Membership { share: format!("{it}/{filter}").into(), member: member() })
            });

            let rule = config.mqtt.rule_for(filter);
            // Each delivery is checked too.
            let is_narrowed =
                config.mqtt.drops_denied && membership.is_none() && self.agent.has_names();
            let allowed = if is_narrowed {
                Ok(())
            } else {
                self.agent.require_name(Action::Read, filter, &rule.topic)
            };
            let verdict = allowed.and_then(|()| {
                broker::activity::note_filter(&subscription.text());
                if self.place_of(&subscription).is_some() || new.contains(&subscription.text()) {
                    return Ok(());
                }

                let partitions = gateway.image().topic(&rule.topic).map_or(1, |it| it.partitions.len());
                let size = size_of(&subscription) + partitions * start_bytes;
                Kind::Busy.unless(
                    count < count_max && bytes + size <= FILTERS_BYTES_MAX,
                    format_args!("A session has at most {count_max} subscriptions (mqtt.max.subscriptions), with {FILTERS_BYTES_MAX} bytes."),
                )?;
                count += 1;
bytes = bytes + size;
new.insert(subscription.text());
                Ok(())
            });

            if verdict.is_ok() {
                // So its first message does not wait until the feeds notice a new topic.
                fanout.remote.topic_of(rule).await?;
                granted.push((subscription, retaining));
            }
            verdicts.push(verdict);
        }

        let plain = || granted.iter().map(|it| &it.0).filter(|it| it.membership.is_none());
        let partitions = mapping::all(fanout.remote.node(), |prefix| {
            plain().any(|it| names::reaches(&it.filter, prefix))
        });
        let ends = fanout.remote.barrier(&partitions).await?;

        for (mut subscription, retaining) in granted {
            let known = self.place_of(&subscription);
            let slot = known.map_or_else(|| fanout.next_slot(), |at| self.subscriptions[at].0);
            if subscription.membership.is_none() {
                let mut own = partitions.clone();
                own.retain(|it| names::reaches(&subscription.filter, &it.rule.prefix));
                // No feed has kept the cursor of an earlier subscription right.
                for id in Vec::from_iter(
                    own.iter().filter(|it| !self.reaches(&it.rule.prefix)).map(|it| it.id),
                ) {
                    self.inbox.forget(id);
                    self.late
                        .iter_mut()
                        .for_each(|it| it.backlog.retain(|it| it.0.partition != id));
                }

                let since = fanout.add(
                    &self.inbox,
                    [(slot, &*subscription.filter)].into_iter(),
                    &own,
                    &ends,
                );

                if retaining == Retaining::Always
                    || (retaining == Retaining::IfNew && known.is_none())
                {
                    let owed = &mut self.late.get_or_insert_default().owed;
                    // Searching takes long, so a short filter may be there twice.
                    let owed_max = if subscription.filter.len() <= 256 { 2 * count } else { 0 };
                    if known.is_none()
                        || owed.len() < owed_max.max(SUBSCRIPTIONS_FREE)
                        || owed.iter().all(|it| it.0 != slot)
                    {
                        owed.push_back((
                            slot,
                            Owed { filter: subscription.filter.clone(), after: String::new() },
                            since.clone(),
                        ));
                    }
                }

                subscription.since = since;
                subscription.since.shrink_to_fit();
            }

            self.begin_figures(slot, &subscription);
            // A large session is not written again for a subscription that stays as it is.
            let is_large = self.subscriptions.len() > SUBSCRIPTIONS_FREE;
            let options = |it: &Subscription| (it.qos, it.skips_own, it.keeps_retain, it.id);
            match known.map(|at| &mut self.subscriptions[at].1) {
                Some(old) if is_large && options(old) == options(&subscription) => continue,
                // The flow of messages goes on.
                Some(old) => {
                    *old = Subscription {
                        since: std::mem::take(&mut old.since),
                        membership: old.membership.take(),
                        ..subscription
                    }
                }
                None => self.add_subscription(slot, subscription),
            }
            self.has_unsaved_subscriptions = true;
        }
        Ok(verdicts)
    }

    /// Lets new shared subscriptions get messages. They have to be saved first, so that the cluster ends their
    /// memberships if this node dies. Returns the shares that are full, whose subscriptions are removed.
    pub async fn join_shares(&mut self) -> Result<Vec<std::sync::Arc<str>>> {
        let fanout = self.agent.fanout.clone();
        let mut full = Vec::new();
        for (slot, subscription) in
            self.subscriptions.iter().filter(|it| it.0 >= self.unjoined_from)
        {
            let Subscription { membership: Some(membership), filter, .. } = subscription else {
                continue;
            };

            let partitions =
                mapping::all(fanout.remote.node(), |prefix| names::reaches(filter, prefix));
            let founder = self.agent.sender().map(|it| it.principal().into());
            let request = Request::Join(
                (**membership).clone(),
                founder,
                fanout.remote.barrier(&partitions).await?,
            );

            match fanout.remote.ask(&membership.share, request).await? {
                Reply::Joined(generation) => {
                    let inbox = self.inbox.clone();
                    let window = self.window.into();
                    let caller = self.agent.caller().clone();
                    let client = self.agent.client().clone();
                    fanout.shares.join(
                        (&membership.share, filter),
                        generation,
                        Subscriber {
                            inbox,
                            slot: *slot,
                            member: membership.member,
                            caller,
                            client,
                            window,
                        },
                    );
                }
                Reply::Full => full.push(membership.share.clone()),
                _ => return Err(incomplete()),
            }
        }

        self.unjoined_from = fanout.next_slot();
        self.subscriptions
            .retain(|it| it.1.membership.as_ref().is_none_or(|it| !full.contains(&it.share)));
        self.directory.take_if(|_| !full.is_empty());
        self.has_unsaved_subscriptions |= !full.is_empty();
        Ok(full)
    }

    /// Removes a subscription. Returns whether the session had it.
    pub fn unsubscribe(&mut self, group: Option<&str>, filter: &str) -> bool {
        let membership = group
            .map(|it| Box::new(Membership { share: format!("{it}/{filter}").into(), member: 0 }));
        let Some(at) = self.place_of(&Subscription {
            filter: filter.into(),
            membership,
            ..Subscription::default()
        }) else {
            return false;
        };

        let (slot, subscription) = self.remove_subscription(at);
        let fanout = &self.agent.fanout;
        match subscription.membership {
            Some(membership) => fanout.shares.leave(&membership.share, slot),
            None => fanout.remove([(slot, filter)].into_iter()),
        }

        self.has_unsaved_subscriptions = true;
        true
    }

    /// Goes on with a stored session. All its partitions begin behind. Returns `None`, and changes nothing, if the shard
    /// did not know one of them yet. The claim then has to be made again.
    pub(crate) async fn resume(&mut self, resumed: Resumed) -> Result<Option<Progress>> {
        let fanout = self.agent.fanout.clone();
        let Resumed { birth, subscriptions, mut progress, mut backlog, .. } = resumed;
        let plain = || subscriptions.iter().filter(|it| it.membership.is_none());
        let reached = || {
            mapping::all(fanout.remote.node(), |prefix| {
                plain().any(|it| names::reaches(&it.filter, prefix))
            })
        };
        let ends = timeout(ENDS_WAIT, fanout.remote.barrier(&reached()))
            .await
            .and_then(Result::ok)
            .unwrap_or_default();
        let partitions = reached();
        backlog.retain(|it| partitions.binary_search_by_key(&it.partition, |it| it.id).is_ok());
        let is_reached = |id| partitions.binary_search_by_key(&id, |it| it.id).is_ok();
        let mut cursors: BTreeMap<_, _> =
            progress.cursors.drain(..).filter(|it| is_reached(it.0)).collect();
        for Backlog { partition, first, .. } in &backlog {
            cursors.entry(*partition).and_modify(|it| *it = *first.max(it)).or_insert(*first);
        }
        let unknown: Marks = partitions
            .iter()
            .filter(|it| !cursors.contains_key(&it.id))
            .map(|it| (it.id, 0))
            .collect();
        if !unknown.is_empty() {
            return fanout
                .remote
                .ask(self.agent.client(), Request::after(unknown))
                .await
                .map(|_| None);
        }
        self.birth = birth;
        let all = Vec::from_iter(subscriptions.into_iter().map(|it| (fanout.next_slot(), it)));
        all.iter().for_each(|(slot, it)| self.begin_figures(*slot, it));
        self.subscriptions = all;
        self.directory = None;
        cursors.iter().for_each(|(id, next)| self.inbox.move_to(*id, *next, true));
        fanout.add(&self.inbox, self.filters(), &partitions, &ends);
        self.doubt(&partitions, &progress.epochs);

        // The partitions bring what is retained from these offsets on.
        let slots = BTreeMap::from_iter(
            self.filters().filter(|_| !progress.owed.is_empty()).map(|it| (it.1, it.0)),
        );
        let with_barrier = |owed: Owed| {
            let slot = *slots.get(&*owed.filter)?;
            let since = &self.subscription(slot)?.since;
            let start = |(id, next): (&_, &i64)| (*id, mark_of(since, *id).unwrap_or(0).max(*next));
            Some((slot, owed, cursors.iter().map(start).collect()))
        };
        let owed = progress.owed.drain(..).filter_map(with_barrier).collect();
        let late = self.late.get_or_insert_default();
        late.owed = owed;
        for it in backlog {
            let online_from = mark_of(&ends, it.partition).unwrap_or(it.scanned);
            late.backlog.push((it, online_from));
        }
        self.join_shares().await?;
        Ok(Some(progress))
    }
}
