//! Chooses the connection for a request to another node, so that it does not wait for a stalled partition that it
//! does not use.
//!
//! A node answers the requests of a connection in order. Each request names what its answer waits for: its
//! [`Need`]s. It goes behind requests in flight only if it has all their needs too. Otherwise it takes an idle
//! connection or a new one, and at the limit it waits for the next one that becomes idle.
//!
//! Invariants, guarded by the lock of `slots`:
//! - A slot holds permits exactly while it has requests, so there are at most [`CONNECTIONS_MAX`] slots.
//! - A slot whose request failed or was abandoned gets no further request, because the node may still work on
//!   that one. The slot goes with its last request.
//!
//! The pool does not connect or send, and it has no time limits.

use std::collections::BTreeSet;
use std::sync::Arc;

use client::{ClientError, Connection};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

/// Connections in one pool. Requests on different ones share a sync, so more would gain little.
const CONNECTIONS_MAX: usize = 32;

/// Connections for requests that have a need in common with a request in flight. One stalled partition can block
/// these and one more, so the rest stays free for other partitions.
const OVERLAPPING_MAX: usize = 24;

/// Something that the answer to a request waits for.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// The replicas of a partition, by topic and number.
    Partition(Arc<str>, i32),
    /// The replicas of the shard that stores this transactional id.
    Transaction(String),
    /// The replicas of a shard that stores queues.
    QueueShard(i32),
}

type Needs = Arc<BTreeSet<Need>>;

/// A connection, or why there is none. The first request of a slot fills it, and the others share the outcome.
type Link = Arc<OnceCell<Result<Connection, ClientError>>>;

/// Connections to one address.
#[derive(Debug)]
pub(super) struct Pool {
    pub(super) address: String,
    slots: Mutex<Vec<Slot>>,
    busy: Arc<Semaphore>,
    overlapping: Arc<Semaphore>,
}

/// A connection and its requests in flight.
#[derive(Debug, Default)]
struct Slot {
    link: Link,
    requests: Vec<Needs>,
    permits: Permits,
    is_spoiled: bool,
}

#[derive(Debug, Default)]
struct Permits {
    busy: Option<OwnedSemaphorePermit>,
    overlapping: Option<OwnedSemaphorePermit>,
}

/// The permit that a request lacks to get a connection.
enum MissingPermit {
    Busy,
    Overlapping,
}

/// A request's claim on a connection. Dropping it without [`Claim::answered`] retires the connection.
#[derive(Debug)]
pub(super) struct Claim<'a> {
    pool: &'a Pool,
    pub(super) link: Link,
    needs: Needs,
    is_answered: bool,
}

impl Pool {
    pub(super) fn new(address: String) -> Pool {
        Pool {
            address,
            slots: Mutex::default(),
            busy: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            overlapping: Arc::new(Semaphore::new(OVERLAPPING_MAX)),
        }
    }

    /// Waits for a connection on which a request waits only for its own needs.
    pub(super) async fn claim(&self, needs: BTreeSet<Need>) -> Claim<'_> {
        let needs = Arc::new(needs);
        let mut permits = Permits::default();
        // The semaphores are never closed, so each wait ends with a permit.
        loop {
            match self.assign(&needs, &mut permits) {
                Ok(link) => return Claim { pool: self, link, needs, is_answered: false },
                Err(MissingPermit::Busy) => {
                    permits.busy = self.busy.clone().acquire_owned().await.ok();
                }
                Err(MissingPermit::Overlapping) => {
                    // A request that may wait for a stalled partition must not keep others out.
                    permits.busy = None;
                    permits.overlapping = self.overlapping.clone().acquire_owned().await.ok();
                }
            }
        }
    }

    /// Adds a request to a slot and returns its connection: behind requests with a subset of its needs, or else on an idle or new
    /// slot, which takes the `permits`. The error names the permit that is missing for that.
    fn assign(&self, needs: &Needs, permits: &mut Permits) -> Result<Link, MissingPermit> {
        let mut slots = self.slots.lock();
        slots.retain(|slot| !slot.is_idle() || slot.is_usable());
        if let Some(slot) = slots.iter_mut().find(|slot| slot.waits_only_for(needs)) {
            slot.requests.push(needs.clone());
            return Ok(slot.link.clone());
        }

        let mut in_flight = slots.iter().flat_map(|slot| &slot.requests);
        if permits.overlapping.is_none() && in_flight.any(|other| !other.is_disjoint(needs)) {
            return Err(MissingPermit::Overlapping);
        }
        if permits.busy.is_none() {
            return Err(MissingPermit::Busy);
        }

        let idle = slots.iter().position(Slot::is_idle);
        let mut slot = idle.map(|index| slots.swap_remove(index)).unwrap_or_default();
        slot.permits = std::mem::take(permits);
        slot.requests.push(needs.clone());
        let link = slot.link.clone();
        slots.push(slot);
        Ok(link)
    }
}

impl Slot {
    fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    fn is_usable(&self) -> bool {
        let is_open = |link: &Result<Connection, _>| link.as_ref().is_ok_and(|it| !it.is_lost());
        !self.is_spoiled && self.link.get().is_none_or(is_open)
    }

    /// Whether it has requests in flight, and they wait for nothing but `needs`.
    fn waits_only_for(&self, needs: &Needs) -> bool {
        // Each request has the needs of those before it.
        self.requests.last().is_some_and(|last| last.is_subset(needs)) && self.is_usable()
    }
}

impl Claim<'_> {
    /// Gives the connection back for other requests.
    pub(super) fn answered(mut self) {
        self.is_answered = true;
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut slots = self.pool.slots.lock();
        if let Some(slot) = slots.iter_mut().find(|slot| Arc::ptr_eq(&slot.link, &self.link)) {
            slot.requests.retain(|needs| !Arc::ptr_eq(needs, &self.needs));
            slot.is_spoiled |= !self.is_answered;
            if slot.is_idle() {
                slot.permits = Permits::default();
            }
        }
        slots.retain(|slot| !slot.is_idle() || slot.is_usable());
    }
}
