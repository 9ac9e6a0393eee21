//! The end of a login: its user is deleted, its logins are ended, or its token expires or is revoked.
//!
//! The order matters: a new policy is stored first, then the count of revocations rises, and then the connections are woken.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use access::Method;
use env::clock::{Deadline, Timer};
use tokio::sync::futures::OwnedNotified;

use super::Guard;
use super::revocations::Revocations;
use crate::caller::{Caller, Detail};

/// A timer does not follow a wall clock that jumps, so it runs at most this long.
const TIMER_MAX: Duration = Duration::from_secs(60);

/// Wakes a connection when one of its logins ends. It takes no memory for logins that cannot end. One task polls it.
#[derive(Default)]
pub struct Logout(Option<Box<Watched>>);

struct Watched {
    guard: Arc<Guard>,
    /// RocketMQ's clients can share a connection among users.
    callers: Vec<Caller>,
    /// The count of revocations at the last check, and the wait for the next one.
    checked: Option<(u64, Pin<Box<OwnedNotified>>)>,
    expiry: Option<Timer>,
}

impl Guard {
    /// The time at which a login expires. `i64::MIN` if it is revoked, and `None` if it has no end. `connections.max.reauth.ms` does not
    /// count.
    pub(super) fn end_ms(&self, caller: &Caller) -> Option<i64> {
        let login = caller.login()?;
        let policy = self.policy.load();
        if login.check(&policy).is_err() {
            return Some(i64::MIN);
        }

        match (login.method(), caller.detail()) {
            (Method::Token(id), _) => {
                let token = policy.tokens().get(id).filter(|token| self.trusts_token(token));
                Some(token.map_or(i64::MIN, |token| token.expires_ms))
            }
            (_, Detail::Bearer { expires_ms }) => Some(*expires_ms),
            _ => None,
        }
    }

    /// Whether a login is revoked, for example because its user or token was deleted. Such a caller has no permission left.
    #[must_use]
    pub fn is_revoked(&self, caller: &Caller) -> bool {
        self.revocations.count.load(Ordering::Acquire) > 0 && self.end_ms(caller) == Some(i64::MIN)
    }

    /// Whether a caller's login has neither expired nor been revoked.
    #[must_use]
    pub fn is_valid(&self, caller: &Caller) -> bool {
        let end_ms = caller.expires_ms.into_iter().chain(self.end_ms(caller)).min();
        end_ms.is_none_or(|it| self.env.clock.wall_ms() < it)
    }

    /// Like [`Guard::is_valid`], and the user's password is still the same.
    #[must_use]
    pub fn is_current(&self, caller: &Caller) -> bool {
        let Detail::Password { hash, salt } = caller.detail() else { return self.is_valid(caller) };
        let policy = self.policy.load();
        let credential = policy.users().get(caller.name()).and_then(|all| all.get(hash));
        credential.is_some_and(|it| it.salt == *salt) && self.is_valid(caller)
    }
}

impl Logout {
    /// Watches the login of a connection that has only one.
    #[must_use]
    pub fn of(guard: &Arc<Guard>, caller: &Caller) -> Logout {
        let mut logout = Logout::default();
        logout.watch(guard, caller);
        logout
    }

    /// Starts to watch a login, unless it is watched already. Call [`Logout::poll`] afterwards.
    pub fn watch(&mut self, guard: &Arc<Guard>, caller: &Caller) {
        if !self.covers(caller) {
            let watched = self.0.get_or_insert_with(|| {
                Box::new(Watched {
                    guard: guard.clone(),
                    callers: Vec::with_capacity(1),
                    checked: None,
                    expiry: None,
                })
            });
            watched.callers.push(caller.clone());
            watched.checked = None;
        }
    }

    /// Whether this login is watched already, or cannot end.
    #[must_use]
    pub fn covers(&self, caller: &Caller) -> bool {
        let mut known = self.0.iter().flat_map(|it| &it.callers);
        !caller.is_user() || known.any(|watched| watched.proof == caller.proof)
    }

    /// Ready once one of the watched logins has ended. Writes that to the audit log.
    #[inline]
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().map_or(Poll::Pending, |it| it.poll(context))
    }

    /// Waits until one of the watched logins has ended.
    pub async fn ended(mut self) {
        poll_fn(|context| self.poll(context)).await;
    }
}

impl Watched {
    /// Ready once one of the logins has ended. Checks them again only after a revocation, or when the expiry timer fires.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Watched { guard, callers, checked, expiry } = self;
        let Revocations { count, raised } = &guard.revocations;
        while checked.as_ref().is_none_or(|(seen, _)| *seen != count.load(Ordering::SeqCst))
            || expiry.as_mut().is_some_and(|it| it.poll(context).is_ready())
        {
            let (seen, mut next) = {
                let raised = raised.lock();
                (count.load(Ordering::SeqCst), Box::pin(raised.clone().notified_owned()))
            };
            // Polling registers the waker. If a revocation has come meanwhile, the loop runs again.
            *checked = next.as_mut().poll(context).is_pending().then_some((seen, next));

            let ends = callers.iter().filter_map(|it| Some((guard.end_ms(it)?, it)));
            *expiry = None;
            if let Some((end_ms, caller)) = ends.min_by_key(|(end_ms, _)| *end_ms) {
                let Ok(left @ 1..) =
                    u64::try_from(end_ms.saturating_sub(guard.env.clock.wall_ms()))
                else {
                    guard.denied(caller, "stay connected", "", "the login has ended");
                    *checked = None;
                    return Poll::Ready(());
                };
                *expiry =
                    Some(Timer::at(Deadline::after(Duration::from_millis(left).min(TIMER_MAX))));
            }
        }
        Poll::Pending
    }
}
