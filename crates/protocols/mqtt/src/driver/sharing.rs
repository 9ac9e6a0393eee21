//! Shared subscriptions: leases messages from their queues, and deals them to this node's members in turn.
//!
//! A node leases only as many as its members take. So the nodes compete, and a slow member gets less.

use super::rpc::{LeaseShared, MemberReturned, Settle, SharedQueue};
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
use super::hidden::{SuspendedMessages, ask_nodes};
use super::inbox::Inbox;
use super::lease::{Credit, LeaseKey, OpenLeases, RETURN};
use super::mapping::{self, MappedPartition};
use crate::limits::{PATROL_PERIOD, SHARED_LEASE, SHARED_WAIT};
use crate::machine::{Generation, Reply, Request, mark_of};
use crate::record;

/// The most messages in one lease.
const LEASED_MAX: usize = 1_024;
/// The largest lease while no member takes the leased messages. Leases then grow up to this size, however little room the members have.
const PASSED_MAX: usize = 256;
/// How long messages wait for a member that has lost its permission, so that an operator can replace an ACL.
const RULE_GRACE: std::time::Duration = std::time::Duration::from_secs(50);

/// The shared subscriptions that have members on this node, by their generation.
pub(crate) struct Shares {
    remote: Arc<ShardClient>,
    all: Mutex<HashMap<u64, Arc<Share>>>,
}

struct Share {
    /// The group, a slash and the filter.
    name: Arc<str>,
    filter: Arc<str>,
    generation: u64,
    members: Mutex<Members>,
    freed: Arc<Notify>,
    /// A member has joined or takes messages again, and the nodes do not know that yet.
    has_return: Arc<AtomicBool>,
    /// Counts the changes after which a suspended message may have a reader: new or returning members, and new ACLs.
    news: AtomicU64,
}

/// The members of a share on this node.
#[derive(Default)]
struct Members {
    all: Vec<Member>,
    /// The index of the member whose turn is next.
    turn: usize,
}

struct Member {
    subscriber: Subscriber,
    credit: Arc<Credit>,
    /// The topics in which no ACL allows the member's subscription, each with the end of its grace period.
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
struct LeaseTask {
    start: i64,
    /// The leader epoch of `start`. `None` until the shard has confirmed it.
    epoch: Option<i32>,
    /// The last confirmed epoch. The task delivers nothing while the log may have been truncated since that epoch.
    confirmed: Arc<AtomicI32>,
    task: Option<AbortHandle>,
}

impl Shares {
    pub(crate) fn new(remote: Arc<ShardClient>) -> Shares {
        Shares { remote, all: Mutex::default() }
    }

    /// Adds a member to the shared subscription `name`. The first member on this node starts the leasing.
    pub(crate) fn join(
        &self,
        name: &Arc<str>,
        filter: &str,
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
        share.members.lock().all.push(Member { subscriber, credit, graces: Mutex::default() });
        share.has_return.store(true, Ordering::Release);
        share.freed.notify_waiters();
        if is_new {
            self.remote.spawn(share.clone().run(self.remote.clone(), generation));
        }
    }

    /// Removes the member with this slot, and forgets the shared subscription if it has no member left on this node.
    pub(crate) fn leave(&self, name: &str, slot: u64) {
        self.all.lock().retain(|_, share| {
            if *share.name == *name {
                share.members.lock().all.retain(|it| it.subscriber.slot != slot);
                share.freed.notify_waiters();
            }
            share.has_members()
        });
    }
}

impl Shares {
    /// Answers a [`super::rpc::AskReadiness`]: lists the members on this node, and says for each name whether one of them may read it
    /// and takes messages.
    pub(crate) fn takers(&self, generation: u64, topic: &str, names: &[Box<str>]) -> Reply {
        let Some(share) = self.all.lock().get(&generation).cloned() else {
            return Reply::Takers(Vec::new(), vec![None; names.len()]);
        };

        let Members { all: members, .. } = &*share.members.lock();
        // A member that has just lost its permission counts as away, because it may get the permission back.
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

    /// Notes that another node has a member that may want the messages that this node has suspended.
    pub(crate) fn note_return(&self, generation: u64) {
        if let Some(share) = self.all.lock().get(&generation) {
            share.news.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Member {
    /// Whether an ACL allows the member's subscription in `topic`. It also starts or ends the grace period for that topic.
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
    /// Whether any member is on this node. After the last has left, a new member gets a new `Share`.
    fn has_members(&self) -> bool {
        !self.members.lock().all.is_empty()
    }

    /// Starts a lease task for each partition that the filter reaches, and another one if the log loses its start.
    async fn run(self: Arc<Share>, remote: Arc<ShardClient>, mut generation: Generation) {
        let mut lease_tasks = HashMap::<PartitionId, LeaseTask>::new();
        let mut policy = remote.guard.policy();
        while self.has_members() {
            let before = std::mem::replace(&mut policy, remote.guard.policy());
            self.spread_news(&remote, !Arc::ptr_eq(&before, &policy));
            let partitions =
                mapping::all(remote.node(), |prefix| names::reaches(&self.filter, prefix));
            for (id, lease_task) in &mut lease_tasks {
                lease_task.epoch = lease_task.epoch.and_then(|it| remote.renew(*id, it));
            }

            // Find the partitions whose start is in doubt. The shard answers only after it has rewound them, so its reply confirms their
            // epochs.
            let image = remote.node().image();
            let led = partitions.iter().filter_map(|it| {
                let partition = it.id.in_image(&image)?;
                partition.leader.map(|_| (it.id, partition.leader_epoch.0))
            });
            let doubted = Vec::from_iter(
                led.filter(|(id, _)| lease_tasks.get(id).is_some_and(|it| it.epoch.is_none())),
            );
            drop(image);

            let lacks_start =
                partitions.iter().any(|it| mark_of(&generation.starts, it.id).is_none());
            if (lacks_start || !doubted.is_empty())
                && let Ok(reply) = remote.ask(&self.name, Request::Starts(self.name.clone())).await
            {
                for (id, epoch) in doubted {
                    lease_tasks.entry(id).and_modify(|it| it.epoch = Some(epoch));
                }
                if let Reply::Joined(newer) = reply
                    && newer.id == generation.id
                {
                    generation = newer;
                }
            }

            for MappedPartition { id, .. } in partitions {
                if let Some(start) = mark_of(&generation.starts, id)
                    && lease_tasks.get(&id).is_none_or(|it| it.start != start)
                {
                    let queue =
                        SharedQueue { name: anchored::name(generation.id, start), partition: id };
                    let confirmed = Arc::new(AtomicI32::new(remote.epoch(id)));
                    let task = remote.spawn(self.clone().serve_queue(
                        remote.clone(),
                        queue,
                        confirmed.clone(),
                    ));
                    let old =
                        lease_tasks.insert(id, LeaseTask { start, epoch: None, confirmed, task });
                    if let Some(task) = old.and_then(|it| it.task) {
                        task.abort();
                    }
                }
            }

            for lease_task in lease_tasks.values() {
                lease_task.confirmed.fetch_max(lease_task.epoch.unwrap_or(0), Ordering::Release);
            }
            sleep(PATROL_PERIOD).await;
        }
    }

    /// Makes all nodes release their suspended messages if a member has joined or returned. New ACLs count only here, because each node
    /// notices them itself.
    fn spread_news(&self, remote: &Arc<ShardClient>, has_new_rules: bool) {
        let has_return = self.has_return.swap(false, Ordering::AcqRel) && !remote.guard.is_open();
        self.news.fetch_add((has_return || has_new_rules).into(), Ordering::AcqRel);
        if has_return {
            let asker = remote.clone();
            let task = MemberReturned(self.generation);
            remote.spawn(async move { drop(ask_nodes(&asker, task).await) });
        }
    }

    /// Leases the messages of one queue for the members, and tells its leader what has become of them.
    async fn serve_queue(
        self: Arc<Share>,
        remote: Arc<ShardClient>,
        queue: SharedQueue,
        confirmed: Arc<AtomicI32>,
    ) {
        let leases = Arc::new(OpenLeases::default());
        let is_over = AtomicBool::new(false);
        let leasing = async {
            let mut suspended =
                SuspendedMessages::new(self.name.clone(), self.generation, leases.clone());
            let mut untaken = 0;
            while let Some(credit) = self.credit(&remote, queue.partition).await {
                suspended.follow(self.news.load(Ordering::Acquire));
                suspended.follow_members(&remote).await;
                let count = credit.max(PASSED_MAX.min(2 * untaken));
                match self.lease(&remote, &queue, &leases, count, &confirmed, &mut suspended).await
                {
                    Some(count) => untaken = count,
                    None => sleep(RETRY_PAUSE).await,
                }
            }

            suspended.release();
            is_over.store(true, Ordering::Release);
            leases.changed.notify_one();
        };

        let settling = async {
            let mut renewal = Deadline::after(SHARED_LEASE / 4);
            while !is_over.load(Ordering::Acquire) || !leases.is_empty() {
                timeout(SHARED_LEASE / 4, leases.changed.notified()).await;
                let is_renewal_due = renewal.has_passed();
                if is_renewal_due {
                    renewal = Deadline::after(SHARED_LEASE / 4);
                }

                let dispositions = leases.take(is_renewal_due);
                if let Some(mapped) = mapping::find(remote.node(), queue.partition)
                    && !dispositions.is_empty()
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

    /// Waits until a member has room and permission. Returns how many messages all such members take, or `None` once there is no member.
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
                let Members { all: members, .. } = &*self.members.lock();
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

    /// Whether a member has room, or has got or settled a message lately. One that stays connected and settles nothing must not stop the
    /// others.
    fn is_taking(&self, member: &Member) -> bool {
        self.has_room(member) || member.credit.has_moved()
    }

    /// Leases up to `count` messages from a queue, and distributes them to the members.
    ///
    /// Returns how many of them no member takes, or `None` if the lease has failed.
    async fn lease(
        &self,
        remote: &ShardClient,
        queue: &SharedQueue,
        leases: &Arc<OpenLeases>,
        count: usize,
        confirmed: &AtomicI32,
        suspended: &mut SuspendedMessages,
    ) -> Option<usize> {
        let mapped = mapping::find(remote.node(), queue.partition)?;
        // The memory counts for the first member's user. Clients choose the names of shared subscriptions, so a name cannot tell users
        // apart.
        let mut room = (self.members.lock().all.first()).map(|it| {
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

        while remote.renew(queue.partition, confirmed.load(Ordering::Acquire)).is_none()
            && self.has_members()
        {
            sleep(RETRY_PAUSE).await;
        }

        let dealt = messages
            .into_iter()
            .filter_map(|it| Some((it.offset, self.deal(remote, &mapped, leases, &it, token)?)));
        let hidden = Vec::from_iter(dealt);
        if hidden.is_empty() {
            return Some(0);
        }
        Some(Box::pin(suspended.settle(remote, &mapped.rule.topic, token, hidden)).await)
    }

    /// Gives a leased message to the next member, round-robin, that has room and may read it. If such members are only busy, the message
    /// returns to the queue.
    ///
    /// Returns the message's topic name if it is hidden from all members of this node that take messages. The caller settles it then.
    fn deal(
        &self,
        remote: &ShardClient,
        mapped: &MappedPartition,
        leases: &Arc<OpenLeases>,
        stored: &Stored,
        token: i64,
    ) -> Option<String> {
        let key = LeaseKey { offset: stored.offset, token };
        let record = gateway::stored::parse(&stored.record);
        let name = record::name_of(&mapped.rule, &record);
        let may_read = |member: &Member| member.may_read(remote, &name, &mapped.rule.topic);
        let Members { all: members, turn } = &mut *self.members.lock();
        let in_turn = || (0..members.len()).map(|it| (*turn + it) % members.len());

        // The lease tasks of several partitions count on the same credit, so a member may get more than its window.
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
            let is_awaited = members.iter().any(waits);
            if !is_awaited && !members.is_empty() {
                return Some(name.into_owned());
            }

            // Other members that have room would lease the message again at once.
            let disposition =
                if is_awaited && has_room { Disposition::Suspend(RETRY_PAUSE) } else { RETURN };
            leases.close(key, disposition);
            return None;
        };

        *turn = at + 1;
        let Member { subscriber, credit, .. } = &members[at];
        let message = record::message_of(&name, &record, &stored.record);
        subscriber.inbox.push_leased((
            subscriber.slot,
            Arc::new(message),
            leases.open(key, credit),
        ));
        None
    }
}
