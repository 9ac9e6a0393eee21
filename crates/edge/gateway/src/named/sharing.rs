//! Shared subscriptions: leases messages from their queues, and deals them to this node's members in turn.
//!
//! A node leases only as many as its members take. So the nodes compete, and a slow member gets less.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use broker::access::Action;
use broker::queues::anchored;
use broker::security::Caller;
use broker::sessions::{Generation, PartitionId, Reply, Request, mark_of};
use env::clock::{Deadline, sleep, timeout};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::inbox::Inbox;
use super::lease::{Credit, Ledger, RETURN};
use super::mapping::{self, Mapped};
use super::record;
use super::remote::{RETRY_PAUSE, Remote};
use crate::limits::{NODE_WAIT, PATROL_PERIOD, SHARED_LEASE, SHARED_WAIT};
use crate::task::{Fate, Named, Stored};

/// The most messages in one lease.
const LEASED_MAX: usize = 1_024;

/// The shares that have members on this node, by their generation.
pub(crate) struct Shares {
    remote: Arc<Remote>,
    all: Mutex<HashMap<u64, Arc<Share>>>,
}

struct Share {
    /// The group, a slash and the filter.
    name: Arc<str>,
    filter: Arc<str>,
    /// And whose turn is next.
    members: Mutex<(Vec<Member>, usize)>,
    freed: Arc<Notify>,
}

struct Member {
    seat: Seat,
    credit: Arc<Credit>,
}

/// A subscription that joins a share.
pub(crate) struct Seat {
    pub inbox: Arc<Inbox>,
    pub slot: u64,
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
    task: Option<AbortHandle>,
}

impl Shares {
    pub(crate) fn new(remote: Arc<Remote>) -> Shares {
        Shares { remote, all: Mutex::default() }
    }

    pub(crate) fn join(
        &self,
        (name, filter): (&Arc<str>, &str),
        generation: Generation,
        seat: Seat,
    ) {
        let mut all = self.all.lock();
        let (mut is_new, id) = (false, generation.id);
        let share = all.entry(id).or_insert_with(|| {
            is_new = true;
            let (members, freed) = Default::default();
            Arc::new(Share { name: name.clone(), filter: filter.into(), members, freed })
        });
        let credit =
            Arc::new(Credit { window: seat.window, held: 0.into(), freed: share.freed.clone() });
        share.members.lock().0.push(Member { seat, credit });
        share.freed.notify_waiters();
        if is_new {
            self.remote.spawn(share.clone().run(self.remote.clone(), generation));
        }
    }

    pub(crate) fn leave(&self, name: &str, slot: u64) {
        self.all.lock().retain(|_, share| {
            if *share.name == *name {
                share.members.lock().0.retain(|it| it.seat.slot != slot);
                share.freed.notify_waiters();
            }
            share.has_members()
        });
    }
}

impl Share {
    /// Once it has none, it gets none again.
    fn has_members(&self) -> bool {
        !self.members.lock().0.is_empty()
    }

    /// Starts a pump for each partition that the filter reaches, and another one if the log loses its start.
    async fn run(self: Arc<Share>, remote: Arc<Remote>, mut generation: Generation) {
        let mut pumps = HashMap::<PartitionId, Pump>::new();
        while self.has_members() {
            let partitions =
                mapping::all(remote.node(), |prefix| names::reaches(&self.filter, prefix));
            for (id, pump) in &mut pumps {
                pump.epoch = pump.epoch.and_then(|it| remote.renew(*id, it));
            }
            // The shard answers for these only after it has moved back.
            let image = remote.node().image();
            let led = partitions.iter().filter_map(|it| {
                let partition = mapping::partition(&image, it.id)?;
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
                    let task = remote.spawn(self.clone().pump(remote.clone(), queue));
                    let old = pumps.insert(id, Pump { start, epoch: None, task });
                    old.and_then(|it| it.task).inspect(AbortHandle::abort);
                }
            }
            sleep(PATROL_PERIOD).await;
        }
    }

    async fn pump(self: Arc<Share>, remote: Arc<Remote>, queue: (Arc<str>, PartitionId)) {
        let (ledger, is_over) = (Arc::new(Ledger::default()), AtomicBool::new(false));
        let leasing = async {
            while let Some(count) = self.credit().await {
                if self.lease(&remote, (&queue, &ledger), count).await.is_none() {
                    sleep(RETRY_PAUSE).await;
                }
            }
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
                let fates = ledger.take(renews);
                if let Some(mapped) =
                    mapping::find(remote.node(), queue.1).filter(|_| !fates.is_empty())
                {
                    // After a failure, the leases run out and their messages come again.
                    let _ = remote
                        .at(&mapped, Named::Settle { queue: queue.clone(), fates }, SHARED_LEASE)
                        .await;
                }
            }
        };
        tokio::join!(leasing, settling);
    }

    /// Waits until a member takes messages. Returns how many all take, or `None` once there is no member.
    async fn credit(&self) -> Option<usize> {
        loop {
            let mut freed = pin!(self.freed.notified());
            freed.as_mut().enable();
            let left = self
                .members
                .lock()
                .0
                .iter()
                .map(|it| it.credit.left())
                .reduce(|sum, it| sum + it)?;
            if left > 0 {
                return Some(left.min(LEASED_MAX));
            }
            freed.await;
        }
    }

    async fn lease(
        &self,
        remote: &Remote,
        (queue, ledger): (&(Arc<str>, PartitionId), &Arc<Ledger>),
        count: usize,
    ) -> Option<()> {
        let mapped = mapping::find(remote.node(), queue.1)?;
        let token = (remote.node().env.random.next_u64() >> 1).cast_signed();
        let (prefix, filter) = (mapped.rule.prefix.clone(), self.filter.clone());
        let task = Named::Lease { queue: queue.clone(), token, count, prefix, filter };
        let leased = remote.at(&mapped, task, SHARED_WAIT + NODE_WAIT).await.ok()?;
        leased.messages.iter().for_each(|it| self.deal(remote, (&mapped, ledger), it, token));
        Some(())
    }

    fn deal(
        &self,
        remote: &Remote,
        (mapped, ledger): (&Mapped, &Arc<Ledger>),
        stored: &Stored,
        token: i64,
    ) {
        let record = record::parse(&stored.record);
        let name = record::name_of(&mapped.rule, &record);
        let may_read = |Member { seat, .. }: &Member| {
            let who = (seat.caller.principal(), seat.caller.address(), &*seat.client);
            remote.guard.permits_names(who, Action::Read, (&name, &mapped.rule.topic))
        };
        let (members, turn) = &mut *self.members.lock();
        let in_turn = || (0..members.len()).map(|it| (*turn + it) % members.len());
        // The pumps of several partitions count on the same credit.
        let chosen = (in_turn()
            .find(|it| members[*it].credit.left() > 0 && may_read(&members[*it])))
        .or_else(|| {
            in_turn().find(|it| {
                members[*it].credit.held.load(Ordering::Acquire) < LEASED_MAX
                    && may_read(&members[*it])
            })
        });
        let Some(at) = chosen else {
            // It waits for a member that may read it.
            let fate = if members.is_empty() { RETURN } else { Fate::Suspend(RETRY_PAUSE) };
            return ledger.close((stored.offset, token), fate);
        };
        *turn = at + 1;
        let (Member { seat, credit }, message) =
            (&members[at], record::message_of(&name, &record, &stored.record));
        seat.inbox.push_leased((
            seat.slot,
            Arc::new(message),
            ledger.open((stored.offset, token), credit),
        ));
    }
}
