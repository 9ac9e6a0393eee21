//! Shared subscriptions: leases messages from their queues, and deals them to this node's members in turn.
//!
//! A node leases only as many as its members take. So the nodes compete, and a slow member gets less.

use super::rpc::{LeaseShared, Returned, Settle};
use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};

use broker::access::Action;
use broker::queues::anchored;
use broker::security::Caller;
use env::clock::{Deadline, sleep, timeout};
use gateway::limits::{NODE_WAIT, RETRY_PAUSE};
use gateway::stored::keep;
use gateway::{Disposition, PartitionId, Stored};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::client::ShardClient;
use super::hidden::{Kept, ask_nodes};
use super::inbox::Inbox;
use super::lease::{Credit, Ledger, RETURN};
use super::mapping::{self, Mapped};
use crate::limits::{PATROL_PERIOD, SHARED_LEASE, SHARED_WAIT};
use crate::machine::{Generation, Reply, Request, mark_of};
use crate::record;

/// The most messages in one lease.
const LEASED_MAX: usize = 1_024;
/// The most that a lease grows to while no member takes its messages, however little room the members have.
const PASSED_MAX: usize = 256;
/// Time for an operator to replace a rule.
const RULE_GRACE: std::time::Duration = std::time::Duration::from_secs(50);

/// The shares that have members on this node, by their generation.
pub(crate) struct Shares {
    remote: Arc<ShardClient>,
    all: Mutex<HashMap<u64, Arc<Share>>>,
}

struct Share {
    /// The group, a slash and the filter.
    name: Arc<str>,
    filter: Arc<str>,
    generation: u64,
    /// And whose turn is next.
    members: Mutex<(Vec<Member>, usize)>,
    freed: Arc<Notify>,
    /// A member has joined or takes messages again, and the nodes do not know that yet.
    has_return: Arc<AtomicBool>,
    /// Counts the changes that can give a kept message a reader.
    news: AtomicU64,
}

struct Member {
    subscriber: Subscriber,
    credit: Arc<Credit>,
    /// The topics in which no rule allows its subscription, each with until when its messages wait for it.
    graces: Mutex<HashMap<Box<str>, Deadline>>,
}

/// A subscription that joins a share.
pub(crate) struct Subscriber {
    pub inbox: Arc<Inbox>,
    pub slot: u64,
    /// Its number in the share.
    pub member: u64,
    pub caller: Caller,
    pub client: Arc<str>,
    /// The most messages that it holds.
    pub window: usize,
}

/// The task that leases from the queue of one partition.
struct Pump {
    start: i64,
    /// The leader epoch of that start. `None` until the shard has confirmed it.
    epoch: Option<i32>,
    /// The last such epoch. The task deals nothing that a log with a lost end may have given since.
    confirmed: Arc<AtomicI32>,
    task: Option<AbortHandle>,
}

impl Shares {
    pub(crate) fn new(remote: Arc<ShardClient>) -> Shares {
        Shares { remote, all: Mutex::default() }
    }

    pub(crate) fn join(
        &self,
        (name, filter): (&Arc<str>, &str),
        generation: Generation,
        subscriber: Subscriber,
    ) {
        let mut all = self.all.lock();
        let mut is_new = false;
        let id = generation.id;
        let share = all.entry(id).or_insert_with(|| {
            is_new = true;
            let name = name.clone();
            let filter = filter.into();
            Arc::new(Share {
                name,
                filter,
                generation: id,
                members: Default::default(),
                freed: Default::default(),
                has_return: Default::default(),
                news: Default::default(),
            })
        });

        let credit =
            Arc::new(Credit::new(subscriber.window, share.freed.clone(), share.has_return.clone()));
        share.members.lock().0.push(Member { subscriber, credit, graces: Mutex::default() });
        share.has_return.store(true, Ordering::Release);
        share.freed.notify_waiters();
        if is_new {
            self.remote.spawn(share.clone().run(self.remote.clone(), generation));
        }
    }

    pub(crate) fn leave(&self, name: &str, slot: u64) {
        self.all.lock().retain(|_, share| {
            if *share.name == *name {
                share.members.lock().0.retain(|it| it.subscriber.slot != slot);
                share.freed.notify_waiters();
            }
            share.has_members()
        });
    }
}

impl Shares {
    /// The answer to [`super::rpc::Takers`].
    pub(crate) fn takers(&self, generation: u64, topic: &str, names: &[Box<str>]) -> Reply {
        let Some(share) = self.all.lock().get(&generation).cloned() else {
            return Reply::Takers(Vec::new(), vec![None; names.len()]);
        };

        let (members, _) = &*share.members.lock();
        // One that has just lost its rule counts as away, because it may get the rule back.
        let is_settled = |it: &&Member| {
            it.has_right(&self.remote, &share.filter, topic)
                || it.graces.lock().get(topic).is_some_and(|it| it.has_passed())
        };
        let members = Vec::from_iter(members.iter().filter(is_settled));
        let is_taken = |name: &str| {
            let may_read = |it: &Member| {
                !it.graces.lock().contains_key(topic) && it.may_read(&self.remote, name, topic)
            };
            let mut readers = members.iter().filter(|it| may_read(it)).peekable();
            readers.peek().is_some().then(|| readers.any(|it| share.is_taking(it)))
        };
        let numbers = members.iter().map(|it| it.subscriber.member).collect();
        Reply::Takers(numbers, names.iter().map(|it| is_taken(it)).collect())
    }

    /// Another node has a member that may want the messages that this one keeps.
    pub(crate) fn note_return(&self, generation: u64) {
        self.all.lock().get(&generation).inspect(|it| _ = it.news.fetch_add(1, Ordering::AcqRel));
    }
}

impl Member {
    /// Whether a rule allows its subscription. It also begins or ends the grace.
    fn has_right(&self, remote: &ShardClient, filter: &str, topic: &str) -> bool {
        let has_right = self.may_read(remote, filter, topic);
        let mut graces = self.graces.lock();
        if has_right {
            graces.remove(topic);
        } else {
            graces.entry(topic.into()).or_insert_with(|| Deadline::after(RULE_GRACE));
        }
        has_right
    }

    fn may_read(&self, remote: &ShardClient, names: &str, topic: &str) -> bool {
        let Subscriber { caller, client, .. } = &self.subscriber;
        remote.guard.permits_names(
            (caller.principal(), caller.address(), client),
            Action::Read,
            (names, topic),
        )
    }
}

impl Share {
    /// Once it has none, it gets none again.
    fn has_members(&self) -> bool {
        !self.members.lock().0.is_empty()
    }

    /// Starts a pump for each partition that the filter reaches, and another one if the log loses its start.
    async fn run(self: Arc<Share>, remote: Arc<ShardClient>, mut generation: Generation) {
        let mut pumps = HashMap::<PartitionId, Pump>::new();
        let mut policy = remote.guard.policy();
        while self.has_members() {
            let before = std::mem::replace(&mut policy, remote.guard.policy());
            self.spread_news(&remote, !Arc::ptr_eq(&before, &policy));
            let partitions =
                mapping::all(remote.node(), |prefix| names::reaches(&self.filter, prefix));
            for (id, pump) in &mut pumps {
                pump.epoch = pump.epoch.and_then(|it| remote.renew(*id, it));
            }

            // The shard answers for these only after it has moved back.
            let image = remote.node().image();
            let led = partitions.iter().filter_map(|it| {
                let partition = it.id.in_image(&image)?;
                partition.leader.map(|_| (it.id, partition.leader_epoch.0))
            });
            let doubted = Vec::from_iter(
                led.filter(|it| pumps.get(&it.0).is_some_and(|it| it.epoch.is_none())),
            );
            drop(image);

            let lacks_start =
                partitions.iter().any(|it| mark_of(&generation.starts, it.id).is_none());
            if (lacks_start || !doubted.is_empty())
                && let Ok(reply) = remote.ask(&self.name, Request::Starts(self.name.clone())).await
            {
                for (id, epoch) in doubted {
                    pumps.entry(id).and_modify(|it| it.epoch = Some(epoch));
                }
                if let Reply::Joined(newer) = reply
                    && newer.id == generation.id
                {
                    generation = newer;
                }
            }

            for Mapped { id, .. } in partitions {
                if let Some(start) = mark_of(&generation.starts, id)
                    && pumps.get(&id).is_none_or(|it| it.start != start)
                {
                    let queue = (anchored::name(generation.id, start), id);
                    let confirmed = Arc::new(AtomicI32::new(remote.epoch(id)));
                    let task =
                        remote.spawn(self.clone().pump(remote.clone(), queue, confirmed.clone()));
                    let old = pumps.insert(id, Pump { start, epoch: None, confirmed, task });
                    old.and_then(|it| it.task).inspect(AbortHandle::abort);
                }
            }

            for pump in pumps.values() {
                pump.confirmed.fetch_max(pump.epoch.unwrap_or(0), Ordering::Release);
            }
            sleep(PATROL_PERIOD).await;
        }
    }

    /// Asks the nodes to offer their kept messages again if those may have a reader now. Each node notices new rules itself.
    fn spread_news(&self, remote: &Arc<ShardClient>, has_new_rules: bool) {
        let has_return = self.has_return.swap(false, Ordering::AcqRel) && !remote.guard.is_open();
        self.news.fetch_add((has_return || has_new_rules).into(), Ordering::AcqRel);
        if has_return {
            let asker = remote.clone();
            let task = Returned(self.generation);
            remote.spawn(async move { drop(ask_nodes(&asker, task).await) });
        }
    }

    async fn pump(
        self: Arc<Share>,
        remote: Arc<ShardClient>,
        queue: (Arc<str>, PartitionId),
        confirmed: Arc<AtomicI32>,
    ) {
        let ledger = Arc::new(Ledger::default());
        let is_over = AtomicBool::new(false);
        let leasing = async {
            let mut kept = Kept::new((self.name.clone(), self.generation), ledger.clone());
            let mut untaken = 0;
            while let Some(credit) = self.credit(&remote, queue.1).await {
                kept.follow(self.news.load(Ordering::Acquire));
                kept.follow_members(&remote).await;
                let count = credit.max(PASSED_MAX.min(2 * untaken));
                match self.lease(&remote, &queue, &ledger, count, &confirmed, &mut kept).await {
                    Some(count) => untaken = count,
                    None => sleep(RETRY_PAUSE).await,
                }
            }

            kept.release();
            is_over.store(true, Ordering::Release);
            ledger.changed.notify_one();
        };

        let settling = async {
            let mut renewal = Deadline::after(SHARED_LEASE / 4);
            while !is_over.load(Ordering::Acquire) || !ledger.is_empty() {
                timeout(SHARED_LEASE / 4, ledger.changed.notified()).await;
                let renews = renewal.has_passed();
                if renews {
                    renewal = Deadline::after(SHARED_LEASE / 4);
                }

                let dispositions = ledger.take(renews);
                if let Some(mapped) =
                    mapping::find(remote.node(), queue.1).filter(|_| !dispositions.is_empty())
                {
                    // After a failure, the leases run out and their messages come again.
                    let _ = remote
                        .at(mapped.id, &Settle { queue: queue.clone(), dispositions }, SHARED_LEASE)
                        .await;
                }
            }
        };
        tokio::join!(leasing, settling);
    }

    /// Waits until a member takes messages. Returns how many all take, or `None` once there is no member.
    async fn credit(&self, remote: &ShardClient, partition: PartitionId) -> Option<usize> {
        loop {
            let mut freed = pin!(self.freed.notified());
            freed.as_mut().enable();
            let mapped = mapping::find(remote.node(), partition);
            let has_right = |it: &Member| {
                mapped
                    .as_ref()
                    .is_none_or(|mapped| it.has_right(remote, &self.filter, &mapped.rule.topic))
            };
            let left = {
                let (members, _) = &*self.members.lock();
                members.first()?;
                let takers = members.iter().filter(|it| self.has_room(it) && has_right(it));
                takers.take(LEASED_MAX).map(|it| it.credit.left()).sum::<usize>()
            };
            if left > 0 {
                return Some(left.min(LEASED_MAX));
            }
            // Nothing tells when a member gets its right back.
            timeout(SHARED_WAIT, freed).await;
        }
    }

    fn has_room(&self, member: &Member) -> bool {
        member.credit.left() > 0 && member.subscriber.inbox.takes_leases(&self.freed)
    }

    /// A member that stays connected and settles nothing must not stop the others.
    fn is_taking(&self, member: &Member) -> bool {
        self.has_room(member) || member.credit.has_moved()
    }

    /// Returns how many messages of the lease no member takes.
    async fn lease(
        &self,
        remote: &ShardClient,
        queue: &(Arc<str>, PartitionId),
        ledger: &Arc<Ledger>,
        count: usize,
        confirmed: &AtomicI32,
        kept: &mut Kept,
    ) -> Option<usize> {
        let mapped = mapping::find(remote.node(), queue.1)?;
        // Clients choose the names of shares, so those cannot tell one crowd from another.
        let mut room = (self.members.lock().0.first()).map(|it| {
            remote.deliveries().room_for(it.subscriber.caller.principal(), &mapped.rule.topic)
        })?;
        let (messages, token) = loop {
            let token = (remote.node().env.random.next_u64() >> 1).cast_signed();
            let prefix = mapped.rule.prefix.clone();
            let filter = self.filter.clone();
            let task = LeaseShared { queue: queue.clone(), token, count, prefix, filter };
            let mut messages =
                remote.at(mapped.id, &task, SHARED_WAIT + NODE_WAIT).await.ok()?.messages;
            if keep(&mut room, &mut messages) {
                break (messages, token);
            }

            let dispositions = messages.into_iter().map(|it| (it.offset, token, RETURN)).collect();
            remote
                .at(mapped.id, &Settle { queue: queue.clone(), dispositions }, SHARED_LEASE)
                .await
                .ok()?;
            room.turn().await;
        };

        while remote.renew(queue.1, confirmed.load(Ordering::Acquire)).is_none()
            && self.has_members()
        {
            sleep(RETRY_PAUSE).await;
        }

        let dealt = messages
            .into_iter()
            .filter_map(|it| Some((it.offset, self.deal(remote, &mapped, ledger, &it, token)?)));
        let hidden = Vec::from_iter(dealt);
        if hidden.is_empty() {
            return Some(0);
        }
        Some(Box::pin(kept.settle(remote, &mapped.rule.topic, token, hidden)).await)
    }

    /// Returns the message's name if it is hidden from all members of this node that take messages.
    fn deal(
        &self,
        remote: &ShardClient,
        mapped: &Mapped,
        ledger: &Arc<Ledger>,
        stored: &Stored,
        token: i64,
    ) -> Option<String> {
        let record = gateway::stored::parse(&stored.record);
        let name = record::name_of(&mapped.rule, &record);
        let may_read = |member: &Member| member.may_read(remote, &name, &mapped.rule.topic);
        let (members, turn) = &mut *self.members.lock();
        let in_turn = || (0..members.len()).map(|it| (*turn + it) % members.len());

        // The pumps of several partitions count on the same credit.
        let chosen = (in_turn().find(|it| self.has_room(&members[*it]) && may_read(&members[*it])))
            .or_else(|| {
                in_turn().find(|it| {
                    members[*it].credit.held.load(Ordering::Acquire) < LEASED_MAX
                        && !members[*it].subscriber.inbox.is_stalled()
                        && may_read(&members[*it])
                })
            });

        let Some(at) = chosen else {
            let has_room = members.iter().any(|it| self.has_room(it));
            let waits = |it: &Member| may_read(it) && (!has_room || self.is_taking(it));
            let disposition = match members.iter().any(waits) {
                false if !members.is_empty() => return Some(name.into_owned()),
                // Other members have room, and would lease it again at once.
                true if has_room => Disposition::Suspend(RETRY_PAUSE),
                _ => RETURN,
            };
            ledger.close((stored.offset, token), disposition);
            return None;
        };

        *turn = at + 1;
        let Member { subscriber, credit, .. } = &members[at];
        let message = record::message_of(&name, &record, &stored.record);
        subscriber.inbox.push_leased((
            subscriber.slot,
            Arc::new(message),
            ledger.open((stored.offset, token), credit),
        ));
        None
    }
}
