//! Shared subscriptions: leases messages from their queues, and distributes them round-robin to
//! this node's members.
//!
//! A node leases only as many as its members have credit for. So a slow member gets less. The
//! leader of each queue deals its messages to the nodes in turn ([`super::turns`]).
//!
//! An idle subscription has one long request at the leader of each queue, and no timer of its own.

mod idle;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};

use broker::access::Action;
use broker::queues::anchored;
use broker::security::Caller;
use env::clock::{Deadline, sleep, timeout};
use gateway::limits::{NODE_TIMEOUT, RETRY_BACKOFF};
use gateway::stored::try_reserve_memory;
use gateway::{Disposition, PartitionId, StoredRecord};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use super::client::ShardClient;
use super::cluster_changes::ClusterChanges;
use super::hidden::{SuspendedMessages, call_live_nodes};
use super::inbox::Inbox;
use super::lease::{Credit, LeaseKey, MemberChanges, OpenLeases, REQUEUE};
use super::mapping::{self, MappedPartition};
use super::rpc::{LeaseShared, MemberReturned, Settle, SharedInterest, SharedQueue};
use super::turns::Demand;
use crate::limits::{MAINTENANCE_PERIOD, SHARED_LEASE, SHARED_WAIT};
use crate::machine::{Generation, Reply, Request, partition_value};
use crate::record;

/// The most messages in one lease.
const LEASED_MAX: usize = 1_024;
/// The largest lease while no member can receive the leased messages. Leases then grow up to this
/// size, however little credit the members have.
const UNDELIVERED_LEASE_MAX: usize = 256;
/// How long messages wait for a member that has lost its permission, so that an operator can
/// replace an ACL.
const ACL_GRACE: std::time::Duration = std::time::Duration::from_secs(50);

/// The shared subscriptions that have members on this node, by their generation.
pub(crate) struct SharedSubscriptions {
    shard_client: Arc<ShardClient>,
    by_generation: Mutex<HashMap<u64, Arc<SharedSubscription>>>,
    cluster_changes: ClusterChanges,
}

struct SharedSubscription {
    /// The group, a slash and the filter.
    name: Arc<str>,
    filter: Arc<str>,
    generation: u64,
    members: Mutex<Members>,
    freed: Arc<Notify>,
    member_changes: Arc<MemberChanges>,
    /// Each task that waits for changes of the cluster has a clone.
    cluster_changes: watch::Receiver<()>,
    /// Counts the changes after which a suspended message may have a reader: new or returning
    /// members, and new ACLs.
    change_count: AtomicU64,
}

/// The members of a shared subscription on this node.
#[derive(Default)]
struct Members {
    list: Vec<Member>,
    /// The index of the member whose turn is next.
    next_index: usize,
}

struct Member {
    subscriber: Subscriber,
    credit: Arc<Credit>,
    /// The topics in which no ACL allows the member's subscription, each with the end of its grace
    /// period.
    grace_periods: Mutex<HashMap<Box<str>, Deadline>>,
}

/// A subscription that joins a shared subscription.
pub(crate) struct Subscriber {
    pub inbox: Arc<Inbox>,
    pub subscription_key: u64,
    /// Its number in the shared subscription.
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
    /// The last confirmed epoch. The task delivers nothing while the log may have been truncated
    /// since that epoch.
    confirmed_epoch: Arc<AtomicI32>,
    task: Option<AbortHandle>,
}

/// What has become of one lease request.
#[derive(Clone, Copy)]
struct LeaseOutcome {
    leased: usize,
    /// How many of the leased messages no member can receive.
    undeliverable: usize,
}

impl SharedSubscriptions {
    pub(crate) fn new(shard_client: Arc<ShardClient>) -> SharedSubscriptions {
        SharedSubscriptions {
            shard_client,
            by_generation: Mutex::default(),
            cluster_changes: ClusterChanges::default(),
        }
    }

    /// Adds a member to the shared subscription `name`. The first member on this node starts the
    /// task that leases messages from the subscription's queues.
    ///
    /// `generation` identifies the present incarnation of the subscription, which lasts from its
    /// first member to its last.
    pub(crate) fn join(
        &self,
        name: &Arc<str>,
        filter: &str,
        generation: Generation,
        subscriber: Subscriber,
    ) {
        let mut by_generation = self.by_generation.lock();
        let mut is_new = false;
        let id = generation.id;
        let share = by_generation.entry(id).or_insert_with(|| {
            is_new = true;
            let name = name.clone();
            let filter = filter.into();
            Arc::new(SharedSubscription {
                name,
                filter,
                generation: id,
                members: Default::default(),
                freed: Default::default(),
                member_changes: Default::default(),
                cluster_changes: self.cluster_changes.subscribe(&self.shard_client),
                change_count: Default::default(),
            })
        });

        let credit = Arc::new(Credit::new(
            subscriber.window,
            share.freed.clone(),
            share.member_changes.clone(),
        ));
        share.members.lock().list.push(Member {
            subscriber,
            credit,
            grace_periods: Mutex::default(),
        });
        share.member_changes.record_return();
        share.freed.notify_waiters();
        if is_new {
            self.shard_client
                .spawn(share.clone().run(self.shard_client.clone(), generation));
        }
    }

    /// Removes the member with this subscription key, and forgets the shared subscription if it has
    /// no member left on this node.
    pub(crate) fn leave(&self, name: &str, subscription_key: u64) {
        self.by_generation.lock().retain(|_, share| {
            if *share.name == *name {
                share
                    .members
                    .lock()
                    .list
                    .retain(|member| member.subscriber.subscription_key != subscription_key);
                share.freed.notify_waiters();
                share.member_changes.changed.notify_one();
            }
            share.has_members()
        });
    }
}

impl SharedSubscriptions {
    /// Lists a shared subscription's members on this node, and says for each MQTT topic whether a
    /// member that may read it is ready to receive. The entry is `None` if no member may read the
    /// topic.
    pub(crate) fn member_readiness(
        &self,
        generation: u64,
        topic: &str,
        mqtt_topics: &[Box<str>],
    ) -> Reply {
        let Some(share) = self.by_generation.lock().get(&generation).cloned() else {
            return Reply::MemberReadiness(Vec::new(), vec![None; mqtt_topics.len()]);
        };

        let Members { list: members, .. } = &*share.members.lock();
        // Leave out a member that has just lost its permission. The caller then treats it as
        // offline and keeps its messages, because an operator may only be replacing an ACL.
        let has_stable_permission = |member: &&Member| {
            member.check_permission(&self.shard_client, &share.filter, topic)
                || member
                    .grace_periods
                    .lock()
                    .get(topic)
                    .is_some_and(|grace_end| grace_end.has_passed())
        };
        let members = Vec::from_iter(members.iter().filter(has_stable_permission));
        let readiness_for = |name: &str| {
            let may_read = |member: &Member| {
                !member.grace_periods.lock().contains_key(topic)
                    && member.may_read(&self.shard_client, name, topic)
            };
            let mut readers = members.iter().filter(|member| may_read(member)).peekable();
            readers
                .peek()
                .is_some()
                .then(|| readers.any(|member| share.is_active(member)))
        };
        let member_ids = members
            .iter()
            .map(|member| member.subscriber.member)
            .collect();
        Reply::MemberReadiness(
            member_ids,
            mqtt_topics.iter().map(|name| readiness_for(name)).collect(),
        )
    }

    /// Records that another node has a member that may want the messages that this node has
    /// suspended.
    pub(crate) fn record_member_return(&self, generation: u64) {
        if let Some(share) = self.by_generation.lock().get(&generation) {
            share.change_count.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Member {
    /// Whether an ACL allows the member's subscription in the Kafka topic `topic`.
    ///
    /// Losing the permission starts a grace period, during which messages are kept for the member
    /// so that an operator can replace the ACL. Regaining it ends that period.
    fn check_permission(&self, shard_client: &ShardClient, filter: &str, topic: &str) -> bool {
        let is_authorized = self.may_read(shard_client, filter, topic);
        let mut graces = self.grace_periods.lock();
        if is_authorized {
            graces.remove(topic);
        } else {
            graces
                .entry(topic.into())
                .or_insert_with(|| Deadline::after(ACL_GRACE));
        }
        is_authorized
    }

    fn may_read(&self, shard_client: &ShardClient, name_or_filter: &str, topic: &str) -> bool {
        let Subscriber { caller, client, .. } = &self.subscriber;
        shard_client.guard.permits_mqtt_topic(
            (caller.principal(), caller.address(), client),
            Action::Read,
            (name_or_filter, topic),
        )
    }
}

impl SharedSubscription {
    /// Whether any member is on this node. After the last has left, a new member gets a new
    /// `SharedSubscription`.
    fn has_members(&self) -> bool {
        !self.members.lock().list.is_empty()
    }

    /// Runs a lease task for each partition that the shared subscription's filter can match, while
    /// it has members on this node. It replaces a task whose start offset a log truncation has
    /// moved.
    async fn run(
        self: Arc<SharedSubscription>,
        shard_client: Arc<ShardClient>,
        mut generation: Generation,
    ) {
        let mut lease_tasks = HashMap::<PartitionId, LeaseTask>::new();
        let mut policy = shard_client.guard.policy();
        let mut cluster_changes = self.cluster_changes.clone();
        while self.has_members() {
            cluster_changes.mark_unchanged();
            let previous_policy = std::mem::replace(&mut policy, shard_client.guard.policy());
            self.announce_changes(&shard_client, !Arc::ptr_eq(&previous_policy, &policy));
            let partitions = mapping::mapped_partitions(shard_client.node(), |prefix| {
                names::overlaps_prefix(&self.filter, prefix)
            });
            for (id, lease_task) in &mut lease_tasks {
                lease_task.epoch = lease_task
                    .epoch
                    .and_then(|epoch| shard_client.latest_valid_epoch(*id, epoch));
            }

            // Find the partitions whose start may be truncated. The shard answers only after it has
            // rewound them, so its reply confirms their epochs.
            let image = shard_client.node().image();
            let leader_epochs = partitions.iter().filter_map(|mapped| {
                let partition = mapped.id.in_image(&image)?;
                partition
                    .leader
                    .map(|_| (mapped.id, partition.leader_epoch.0))
            });
            let unconfirmed =
                Vec::from_iter(leader_epochs.filter(|(id, _)| {
                    lease_tasks.get(id).is_some_and(|task| task.epoch.is_none())
                }));
            drop(image);

            let lacks_start = partitions
                .iter()
                .any(|mapped| partition_value(&generation.starts, mapped.id).is_none());
            if (lacks_start || !unconfirmed.is_empty())
                && let Ok(reply) = shard_client
                    .call(&self.name, Request::Starts(self.name.clone()))
                    .await
            {
                for (id, epoch) in unconfirmed {
                    lease_tasks
                        .entry(id)
                        .and_modify(|task| task.epoch = Some(epoch));
                }
                if let Reply::Joined(newer) = reply
                    && newer.id == generation.id
                {
                    generation = newer;
                }
            }

            for MappedPartition { id, .. } in partitions {
                if let Some(start) = partition_value(&generation.starts, id)
                    && lease_tasks.get(&id).is_none_or(|task| task.start != start)
                {
                    let queue = SharedQueue {
                        name: anchored::queue_name(generation.id, start),
                        partition: id,
                    };
                    let confirmed_epoch = Arc::new(AtomicI32::new(shard_client.leader_epoch(id)));
                    let task = shard_client.spawn(self.clone().serve_queue(
                        shard_client.clone(),
                        queue,
                        confirmed_epoch.clone(),
                    ));
                    let replaced = lease_tasks.insert(
                        id,
                        LeaseTask {
                            start,
                            epoch: None,
                            confirmed_epoch,
                            task,
                        },
                    );
                    if let Some(task) = replaced.and_then(|lease_task| lease_task.task) {
                        task.abort();
                    }
                }
            }

            for lease_task in lease_tasks.values() {
                lease_task
                    .confirmed_epoch
                    .fetch_max(lease_task.epoch.unwrap_or(0), Ordering::Release);
            }

            let is_settled = !lacks_start && lease_tasks.values().all(|task| task.epoch.is_some());
            sleep(MAINTENANCE_PERIOD).await;
            if is_settled {
                tokio::select! {
                    _ = cluster_changes.changed() => {}
                    () = self.member_changes.changed.notified() => {}
                }
            }
        }
    }

    /// Signals that suspended messages, which no member could receive, may have a consumer now.
    /// Raising `change_count` makes this node offer them again.
    ///
    /// A member that has joined or resumed is announced to all nodes. New ACLs are not, because
    /// each node notices them itself.
    fn announce_changes(&self, shard_client: &Arc<ShardClient>, has_new_acls: bool) {
        // Without authentication, no ACL hides a message from a member, so there is nothing to
        // announce.
        let has_returning_member = self
            .member_changes
            .has_returning_member
            .swap(false, Ordering::AcqRel)
            && !shard_client.guard.is_auth_disabled();
        let has_changed = has_returning_member || has_new_acls;
        self.change_count
            .fetch_add(u64::from(has_changed), Ordering::AcqRel);
        if has_returning_member {
            let task_client = shard_client.clone();
            let request = MemberReturned(self.generation);
            shard_client.spawn(async move { drop(call_live_nodes(&task_client, request).await) });
        }
    }

    /// Leases the messages of one queue for the members. Concurrently, it settles and renews the
    /// leases at the queue's leader.
    async fn serve_queue(
        self: Arc<SharedSubscription>,
        shard_client: Arc<ShardClient>,
        queue: SharedQueue,
        confirmed_epoch: Arc<AtomicI32>,
    ) {
        let leases = Arc::new(OpenLeases::default());
        let is_leasing_done = AtomicBool::new(false);
        let leasing = async {
            let mut suspended =
                SuspendedMessages::new(self.name.clone(), self.generation, leases.clone());
            let mut undelivered_count = 0;
            let mut is_idle = false;
            while let Some(mut demand) = self.wait_for_credit(&shard_client, queue.partition).await
            {
                suspended.release_if_changed(self.change_count.load(Ordering::Acquire));
                suspended.release_if_member_left(&shard_client).await;
                // Suspended messages need the checks above, so this node goes on asking.
                if is_idle && !suspended.has_messages() {
                    is_idle = self.stays_idle(&shard_client, &queue, demand).await;
                    continue;
                }

                // While leased messages are undeliverable, double the lease size to get past them
                // quickly.
                demand.credit = demand
                    .credit
                    .max(UNDELIVERED_LEASE_MAX.min(2 * undelivered_count));
                let outcome = self
                    .lease_and_dispatch(
                        &shard_client,
                        &queue,
                        &leases,
                        demand,
                        &confirmed_epoch,
                        &mut suspended,
                    )
                    .await;
                is_idle = outcome.is_some_and(|outcome| outcome.leased == 0);
                match outcome {
                    Some(outcome) => undelivered_count = outcome.undeliverable,
                    None => sleep(RETRY_BACKOFF).await,
                }
            }

            suspended.release();
            is_leasing_done.store(true, Ordering::Release);
            leases.changed.notify_one();
        };

        let settling = async {
            let mut renewal = Deadline::after(SHARED_LEASE / 4);
            while !is_leasing_done.load(Ordering::Acquire) || !leases.is_empty() {
                if leases.is_empty() {
                    leases.changed.notified().await;
                    renewal = Deadline::after(SHARED_LEASE / 4);
                } else {
                    timeout(SHARED_LEASE / 4, leases.changed.notified()).await;
                }
                let dispositions = if renewal.has_passed() {
                    renewal = Deadline::after(SHARED_LEASE / 4);
                    leases.take_dispositions_and_renew()
                } else {
                    leases.take_dispositions()
                };
                if let Some(mapped) = mapping::find(shard_client.node(), queue.partition)
                    && !dispositions.is_empty()
                {
                    // After a failure, the leases run out and their messages come again.
                    let _ = shard_client
                        .call_leader(
                            mapped.id,
                            &Settle {
                                queue: queue.clone(),
                                dispositions,
                            },
                            SHARED_LEASE,
                        )
                        .await;
                }
            }
        };
        tokio::join!(leasing, settling);
    }

    /// Waits until a member of the shared subscription may read `partition` and has credit, which
    /// is capacity for more unacknowledged messages. Returns all such members and their credit,
    /// or `None` once there is no member.
    async fn wait_for_credit(
        &self,
        shard_client: &ShardClient,
        partition: PartitionId,
    ) -> Option<Demand> {
        loop {
            let mut freed = pin!(self.freed.notified());
            freed.as_mut().enable();
            let mapped = mapping::find(shard_client.node(), partition);
            let is_authorized = |member: &Member| {
                mapped.as_ref().is_none_or(|mapped| {
                    member.check_permission(shard_client, &self.filter, &mapped.mapping.topic)
                })
            };
            let demand = {
                let Members { list: members, .. } = &*self.members.lock();
                if members.is_empty() {
                    return None;
                }
                let ready_members = members
                    .iter()
                    .filter(|member| self.has_credit(member) && is_authorized(member));
                let mut demand = Demand::default();
                for member in ready_members.take(LEASED_MAX) {
                    demand.members += 1;
                    demand.credit = LEASED_MAX.min(demand.credit + member.credit.remaining());
                }
                demand
            };
            if demand.credit > 0 {
                return Some(demand);
            }
            // Nothing tells when a member gets its permission back, so check again after a timeout.
            timeout(SHARED_WAIT, freed).await;
        }
    }

    fn has_credit(&self, member: &Member) -> bool {
        member.credit.remaining() > 0 && member.subscriber.inbox.has_lease_capacity(&self.freed)
    }

    /// Whether a member has credit, or has received or settled a message lately. One that stays
    /// connected and settles nothing must not stop the others.
    fn is_active(&self, member: &Member) -> bool {
        self.has_credit(member) || member.credit.was_recently_active()
    }

    fn interest(
        &self,
        queue: &SharedQueue,
        mapped: &MappedPartition,
        demand: Demand,
    ) -> SharedInterest {
        SharedInterest {
            queue: queue.clone(),
            demand,
            prefix: mapped.mapping.prefix.clone(),
            filter: self.filter.clone(),
        }
    }

    /// Leases messages from a queue, and distributes them to the members. Returns `None` if the
    /// lease has failed.
    async fn lease_and_dispatch(
        &self,
        shard_client: &ShardClient,
        queue: &SharedQueue,
        leases: &Arc<OpenLeases>,
        demand: Demand,
        confirmed_epoch: &AtomicI32,
        suspended: &mut SuspendedMessages,
    ) -> Option<LeaseOutcome> {
        let mapped = mapping::find(shard_client.node(), queue.partition)?;
        // The memory counts for the first member's user. Clients choose the names of shared
        // subscriptions, so a name cannot tell users apart.
        let mut memory_reservation = (self.members.lock().list.first()).map(|member| {
            shard_client
                .delivery_budget()
                .new_reservation_for(member.subscriber.caller.principal(), &mapped.mapping.topic)
        })?;
        let (messages, token) = loop {
            let token = (shard_client.node().env.random.next_u64() >> 1).cast_signed();
            let interest = self.interest(queue, &mapped, demand);
            let request = LeaseShared { interest, token };
            let mut messages = shard_client
                .call_leader(mapped.id, &request, SHARED_WAIT + NODE_TIMEOUT)
                .await
                .ok()?
                .messages;
            if try_reserve_memory(&mut memory_reservation, &mut messages) {
                break (messages, token);
            }

            let dispositions = messages
                .into_iter()
                .map(|stored| (stored.offset, token, REQUEUE))
                .collect();
            shard_client
                .call_leader(
                    mapped.id,
                    &Settle {
                        queue: queue.clone(),
                        dispositions,
                    },
                    SHARED_LEASE,
                )
                .await
                .ok()?;
            memory_reservation.wait_for_memory().await;
        };

        while shard_client
            .latest_valid_epoch(queue.partition, confirmed_epoch.load(Ordering::Acquire))
            .is_none()
            && self.has_members()
        {
            sleep(RETRY_BACKOFF).await;
        }

        let leased = messages.len();
        let mut undeliverable = Vec::new();
        for stored in messages {
            if let Some(mqtt_topic) = self.dispatch(shard_client, &mapped, leases, &stored, token) {
                undeliverable.push((stored.offset, mqtt_topic));
            }
        }
        let undeliverable = if undeliverable.is_empty() {
            0
        } else {
            let topic = &mapped.mapping.topic;
            Box::pin(suspended.settle(shard_client, topic, token, undeliverable)).await
        };
        Some(LeaseOutcome {
            leased,
            undeliverable,
        })
    }

    /// Gives a leased message to the next member, round-robin, that has credit and may read it. If
    /// such members are only busy, the message returns to the queue.
    ///
    /// Returns the message's MQTT topic if no active member on this node may read it. The caller
    /// settles it then.
    fn dispatch(
        &self,
        shard_client: &ShardClient,
        mapped: &MappedPartition,
        leases: &Arc<OpenLeases>,
        stored: &StoredRecord,
        lease_token: i64,
    ) -> Option<String> {
        let key = LeaseKey {
            offset: stored.offset,
            token: lease_token,
        };
        let record = gateway::stored::parse_record(&stored.record);
        let name = record::mqtt_topic_of(&mapped.mapping, &record);
        let may_read =
            |member: &Member| member.may_read(shard_client, &name, &mapped.mapping.topic);
        let Members {
            list: members,
            next_index: next_member,
        } = &mut *self.members.lock();
        let round_robin = || (0..members.len()).map(|step| (*next_member + step) % members.len());

        // The lease tasks of several partitions count on the same credit, so a member may get more
        // than its window.
        let chosen = (round_robin().find(|candidate| {
            self.has_credit(&members[*candidate]) && may_read(&members[*candidate])
        }))
        .or_else(|| {
            round_robin().find(|candidate| {
                members[*candidate]
                    .credit
                    .leased_count
                    .load(Ordering::Acquire)
                    < LEASED_MAX
                    && !members[*candidate].subscriber.inbox.is_stalled()
                    && may_read(&members[*candidate])
            })
        });

        let Some(index) = chosen else {
            let any_has_credit = members.iter().any(|member| self.has_credit(member));
            let will_receive =
                |member: &Member| may_read(member) && (!any_has_credit || self.is_active(member));
            let is_awaited = members.iter().any(will_receive);
            if !is_awaited && !members.is_empty() {
                return Some(name.into_owned());
            }

            // Other members that have capacity would lease the message again at once.
            let disposition = if is_awaited && any_has_credit {
                Disposition::Suspend(RETRY_BACKOFF)
            } else {
                REQUEUE
            };
            leases.close(key, disposition);
            return None;
        };

        *next_member = index + 1;
        let Member {
            subscriber, credit, ..
        } = &members[index];
        let message = record::message_of(&name, &record, &stored.record);
        subscriber.inbox.push_leased((
            subscriber.subscription_key,
            Arc::new(message),
            leases.open(key, credit),
        ));
        None
    }
}
