//! Counts what the users of a node share, such as connections, and keeps each within its
//! [`access::share`].

use std::sync::Arc;

use access::share::UsageByOwner;
use parking_lot::Mutex;

use crate::caller::Caller;

/// Counts the use of one limited resource, in total and by user. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct ResourcePool(Arc<Mutex<UsageByOwner>>);

/// An amount taken from a pool. Dropping it returns the amount.
#[derive(Debug)]
pub struct PoolReservation {
    pool: ResourcePool,
    owner: Option<Arc<str>>,
    amount: usize,
}

impl ResourcePool {
    /// Takes `amount` for a caller. `None` if that would exceed `max` in total, or the per-user
    /// limit. Callers without a login have no per-user limit.
    #[must_use]
    pub fn take(&self, caller: &Caller, amount: usize, max: usize) -> Option<PoolReservation> {
        self.take_for(caller.user().cloned(), amount, max)
    }

    /// Takes `amount` for `owner`. `None` if that would exceed `max` in total, or the per-user
    /// limit.
    #[must_use]
    pub fn take_for(
        &self,
        owner: Option<Arc<str>>,
        amount: usize,
        max: usize,
    ) -> Option<PoolReservation> {
        let mut reservation = PoolReservation {
            pool: self.clone(),
            owner,
            amount: 0,
        };
        reservation.resize(amount, max).then_some(reservation)
    }

    /// Reserves `amount` for the user `owner`. `None` if that would exceed `max` in total, or the
    /// per-user limit. A user's first reservation ignores both, so the calling code has to check
    /// another limit afterwards.
    #[must_use]
    pub fn take_at_least_once(
        &self,
        owner: &Arc<str>,
        amount: usize,
        max: usize,
    ) -> Option<PoolReservation> {
        let mut usage = self.0.lock();
        (usage.usage_of(owner) == 0 || usage.has_capacity_for(Some(owner), amount, max)).then(
            || {
                usage.add(Some(owner), amount);
                PoolReservation {
                    pool: self.clone(),
                    owner: Some(owner.clone()),
                    amount,
                }
            },
        )
    }
}

impl PoolReservation {
    /// Changes the reserved amount to `amount`. Returns false, and changes nothing, if the pool's
    /// `max` or the per-user limit forbids that.
    pub fn resize(&mut self, amount: usize, max: usize) -> bool {
        let mut usage = self.pool.0.lock();
        let owner = self.owner.as_deref();
        match amount.saturating_sub(self.amount) {
            0 => usage.remove(owner, self.amount - amount),
            increase if usage.has_capacity_for(owner, increase, max) => usage.add(owner, increase),
            _ => return false,
        }
        self.amount = amount;
        true
    }
}

impl Drop for PoolReservation {
    fn drop(&mut self) {
        self.resize(0, 0);
    }
}
