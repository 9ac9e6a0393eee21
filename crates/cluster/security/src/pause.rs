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
pub struct Allowance {
    /// The guard that meters it.
    pub guard: Arc<Guard>,
    /// The client's user.
    pub caller: Caller,
    /// The client's id.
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
    pub fn debt(&self) -> Duration {
        self.guard.charge(&self.caller, &self.client, self.kind, 0.0)
    }
}

/// Ends after its length. What other clients with the same quota use meanwhile does not prolong it.
pub struct Pause(Box<Waiting>);

struct Waiting {
    allowance: Allowance,
    timer: Timer,
    /// What remains once the timer is due.
    rest: Duration,
}

impl Pause {
    /// Begins a pause.
    #[must_use]
    pub fn new(allowance: Allowance, length: Duration) -> Pause {
        let step = length.min(QUOTA_CHECK_INTERVAL);
        Pause(Box::new(Waiting {
            allowance,
            timer: Timer::at(Deadline::after(step)),
            rest: length.saturating_sub(step),
        }))
    }

    /// `Ready` once the pause is over, and ever after.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Waiting { allowance, timer, rest } = &mut *self.0;
        loop {
            ready!(timer.poll(context));
            if !rest.is_zero() {
                *rest = allowance.debt().min(*rest);
            }
            if rest.is_zero() {
                return Poll::Ready(());
            }

            let step = QUOTA_CHECK_INTERVAL.min(*rest);
            *rest = rest.saturating_sub(step);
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
