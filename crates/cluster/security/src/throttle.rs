//! The wait of a client that has exceeded its quota. It ends early once the quota is raised or removed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use access::QuotaKind;
use env::clock::{Deadline, Timer};

use crate::caller::Caller;
use crate::guard::Guard;

/// How often a waiting client looks at its quota.
const QUOTA_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One quota of one client.
#[derive(Clone)]
#[deprecated = "RN:pub:8425048:Allowance:ClientQuota"]
pub struct Allowance {
    /// The guard that meters it.
    pub guard: Arc<Guard>,
    /// The client's user.
    pub caller: Caller,
    /// The client's id.
    #[deprecated = "RN:pub:9423327:client:client_id"]
    pub client: Arc<str>,
    /// What the quota limits.
    pub kind: QuotaKind,
}

impl std::fmt::Debug for Allowance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} of {}", self.kind, self.client)
    }
}

impl Allowance {
    /// How long the client would have to wait under the present quota.
    #[must_use]
    #[deprecated = "RN:pub:3063767:debt:throttle_time"]
    pub fn debt(&self) -> Duration {
        self.guard.charge(&self.caller, &self.client, self.kind, 0.0)
    }
}

/// Ends after its length. What other clients with the same quota use meanwhile does not prolong it.
#[deprecated = "RN:pub:7908863:Pause:ClientThrottle"]
pub struct Pause(Box<ThrottleState>);

struct ThrottleState {
    quota: Allowance,
    timer: Timer,
    /// What remains once the timer is due.
    remaining: Duration,
}

impl Pause {
    /// Begins to throttle a client for `length`. The wait runs in steps, so that it can end early if the quota is raised.
    #[must_use]
    pub fn new(quota: Allowance, length: Duration) -> Pause {
        let step = length.min(QUOTA_CHECK_INTERVAL);
        Pause(Box::new(ThrottleState {
            quota,
            timer: Timer::at(Deadline::after(step)),
            remaining: length.saturating_sub(step),
        }))
    }

    /// `Ready` once the throttle time is over, and ever after. Looks at the quota after each step, and shortens the wait if the quota has been raised.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let ThrottleState { quota, timer, remaining } = &mut *self.0;
        loop {
            ready!(timer.poll(context));
            if !remaining.is_zero() {
                *remaining = quota.debt().min(*remaining);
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

impl Future for Pause {
    type Output = ();

    fn poll(self: Pin<&mut Pause>, context: &mut Context<'_>) -> Poll<()> {
        Pause::poll(self.get_mut(), context)
    }
}
