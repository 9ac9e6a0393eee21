//! The wait of a client that has exceeded its quota. It ends early once the quota is raised or
//! removed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use access::QuotaKind;
use env::clock::{Deadline, Timer};

use crate::caller::Caller;
use crate::guard::SecurityGuard;

/// How often a waiting client looks at its quota.
const QUOTA_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One quota of one client.
#[derive(Clone)]
pub struct ClientQuota {
    /// The guard that meters it.
    pub guard: Arc<SecurityGuard>,
    /// The client's user.
    pub caller: Caller,
    /// The client's id.
    pub client_id: Arc<str>,
    /// What the quota limits.
    pub kind: QuotaKind,
}

impl std::fmt::Debug for ClientQuota {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} of {}", self.kind, self.client_id)
    }
}

impl ClientQuota {
    /// How long the client would have to wait under the present quota.
    #[must_use]
    pub fn throttle_time(&self) -> Duration {
        self.guard
            .charge(&self.caller, &self.client_id, self.kind, 0.0)
    }
}

/// Ends after its length. What other clients with the same quota use meanwhile does not prolong it.
pub struct ClientThrottle(Box<ThrottleState>);

struct ThrottleState {
    quota: ClientQuota,
    timer: Timer,
    /// What remains once the timer is due.
    remaining: Duration,
}

impl ClientThrottle {
    /// Begins to throttle a client for `length`. The wait runs in steps, so that it can end early
    /// if the quota is raised.
    #[must_use]
    pub fn new(quota: ClientQuota, length: Duration) -> ClientThrottle {
        let step = length.min(QUOTA_CHECK_INTERVAL);
        ClientThrottle(Box::new(ThrottleState {
            quota,
            timer: Timer::at(Deadline::after(step)),
            remaining: length.saturating_sub(step),
        }))
    }

    /// `Ready` once the throttle time is over, and ever after. Looks at the quota after each step,
    /// and shortens the wait if the quota has been raised.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let ThrottleState {
            quota,
            timer,
            remaining,
        } = &mut *self.0;
        loop {
            ready!(timer.poll(context));
            if !remaining.is_zero() {
                *remaining = quota.throttle_time().min(*remaining);
            }
            if remaining.is_zero() {
                return Poll::Ready(());
            }

            let step = QUOTA_CHECK_INTERVAL.min(*remaining);
            *remaining = remaining.saturating_sub(step);
            timer.set(Deadline::after(step));
        }
    }
}

impl Future for ClientThrottle {
    type Output = ();

    fn poll(self: Pin<&mut ClientThrottle>, context: &mut Context<'_>) -> Poll<()> {
        ClientThrottle::poll(self.get_mut(), context)
    }
}
