//! Semaphores with a per-user limit, for what requests wait for, such as the memory of large
//! bodies.
//!
//! A request first waits until it is within its user's limit, and then in one queue with all
//! others. The per-user limits leave enough for the largest request, and a user that holds nothing
//! goes straight to that queue. So the requests of one user hold up no other.

use std::pin::pin;
use std::sync::Arc;

use broker::security::{PoolReservation, ResourcePool};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// A limited resource that requests wait for.
pub(crate) struct FairSemaphore {
    total: Arc<Semaphore>,
    per_user: ResourcePool,
    /// The amount from which the per-user limits are computed.
    per_user_base: usize,
    released: Arc<Notify>,
}

/// A reserved amount of the resource, which is returned on drop.
pub(crate) struct FairPermit {
    permit: Option<OwnedSemaphorePermit>,
    user_portion: Option<(PoolReservation, Arc<Notify>)>,
}

impl FairSemaphore {
    /// A semaphore with the amount `total`, of which one request takes at most `largest_request`.
    /// No user gets so much that such a request of another would not fit.
    pub fn new(total: usize, largest_request: usize) -> FairSemaphore {
        let semaphore = Semaphore::new(total).into();
        let per_user = ResourcePool::default();
        let released = Arc::default();
        FairSemaphore {
            total: semaphore,
            per_user,
            per_user_base: total - largest_request,
            released,
        }
    }

    /// Waits until `amount` is available, both within the user's limit and in total, and reserves
    /// it. Without a user, only the total applies. Safe to cancel.
    pub async fn acquire(&self, user: Option<&Arc<str>>, amount: u32) -> FairPermit {
        let mut acquired = FairPermit {
            permit: None,
            user_portion: None,
        };
        while let Some(user) = user
            && acquired.user_portion.is_none()
        {
            // Created before the attempt, so that no release in between is missed.
            let released = pin!(self.released.notified());
            match self
                .per_user
                .take_at_least_once(user, amount as usize, self.per_user_base)
            {
                Some(portion) => acquired.user_portion = Some((portion, self.released.clone())),
                None => released.await,
            }
        }
        acquired.permit = self.total.clone().acquire_many_owned(amount).await.ok();
        acquired
    }
}

impl FairPermit {
    /// Reduces the reservation to `amount`, and wakes the requests that wait.
    pub fn shrink(&mut self, amount: usize) {
        self.permit = self
            .permit
            .take()
            .and_then(|mut permit| permit.split(amount));
        if let Some((portion, released)) = &mut self.user_portion {
            portion.resize(amount, 0);
            released.notify_waiters();
        }
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn the_waiting_requests_of_one_user_hold_up_no_other() {
        let slots = FairSemaphore::new(8, 1);
        let greedy = "greedy".into();
        let other = "other".into();
        let mut held =
            Vec::from_iter((0..8).map_while(|_| slots.acquire(Some(&greedy), 1).now_or_never()));
        let mut waiting = Box::pin(slots.acquire(Some(&greedy), 1));
        assert!(held.len() == 7 && (&mut waiting).now_or_never().is_none());
        assert!(slots.acquire(Some(&other), 1).now_or_never().is_some());
        held.pop();
        assert!(waiting.now_or_never().is_some());
    }
}
