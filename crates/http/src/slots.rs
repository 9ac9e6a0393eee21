//! Semaphores with a per-user limit, for what requests wait for, such as the memory of large bodies.
//!
//! A request first waits until it is within its user's limit, and then in one queue with all others. The per-user limits leave room for
//! the largest request, and a user that holds nothing goes straight to that queue. So the requests of one user hold up no other.

use std::pin::pin;
use std::sync::Arc;

use broker::security::{Pool, Portion};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// A limited resource that requests wait for.
pub(crate) struct Slots {
    all: Arc<Semaphore>,
    users: Pool,
    /// The amount from which the per-user limits are computed.
    shared: usize,
    returned: Arc<Notify>,
}

/// A reserved amount of the resource, which is returned on drop.
pub(crate) struct Slot {
    permit: Option<OwnedSemaphorePermit>,
    share: Option<(Portion, Arc<Notify>)>,
}

impl Slots {
    /// One request takes at most `largest` of the `total`.
    pub fn new(total: usize, largest: usize) -> Slots {
        let all = Semaphore::new(total).into();
        let users = Pool::default();
        let returned = Arc::default();
        Slots { all, users, shared: total - largest, returned }
    }

    /// Waits until `amount` is available, both for the user and in total, and reserves it. Safe to cancel.
    pub async fn take(&self, user: Option<&Arc<str>>, amount: u32) -> Slot {
        let mut slot = Slot { permit: None, share: None };
        while let Some(user) = user
            && slot.share.is_none()
        {
            let returned = pin!(self.returned.notified());
            match self.users.take_at_least_once(user, amount as usize, self.shared) {
                Some(portion) => slot.share = Some((portion, self.returned.clone())),
                None => returned.await,
            }
        }
        slot.permit = self.all.clone().acquire_many_owned(amount).await.ok();
        slot
    }
}

impl Slot {
    /// Reduces the reservation to `amount`, and wakes the requests that wait.
    pub fn shrink(&mut self, amount: usize) {
        self.permit = self.permit.take().and_then(|mut all| all.split(amount));
        if let Some((portion, returned)) = &mut self.share {
            portion.resize(amount, 0);
            returned.notify_waiters();
        }
    }
}

impl Drop for Slot {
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
        let slots = Slots::new(8, 1);
        let greedy = "greedy".into();
        let other = "other".into();
        let mut held =
            Vec::from_iter((0..8).map_while(|_| slots.take(Some(&greedy), 1).now_or_never()));
        let mut waiting = Box::pin(slots.take(Some(&greedy), 1));
        assert!(held.len() == 7 && (&mut waiting).now_or_never().is_none());
        assert!(slots.take(Some(&other), 1).now_or_never().is_some());
        held.pop();
        assert!(waiting.now_or_never().is_some());
    }
}
