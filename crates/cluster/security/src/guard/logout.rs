//! The end of a login: its user is deleted, its logins are ended, or its token expires or is
//! revoked.
//!
//! The order matters: a new policy is stored first, then the count of revocations rises, and then
//! the connections are woken.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use access::AuthMethod;
use env::clock::{Deadline, Timer};
use tokio::sync::futures::OwnedNotified;

use super::SecurityGuard;
use super::revocations::Revocations;
use crate::caller::{Caller, CredentialDetail};

/// A timer does not follow a wall clock that jumps, so it runs at most this long.
const TIMER_MAX: Duration = Duration::from_secs(60);

/// Wakes a connection when one of its logins ends. It takes no memory for logins that cannot end.
/// One task polls it.
#[derive(Default)]
pub struct LogoutWatcher(Option<Box<WatchedLogins>>);

struct WatchedLogins {
    guard: Arc<SecurityGuard>,
    /// RocketMQ's clients can share a connection among users.
    callers: Vec<Caller>,
    /// The count of revocations at the last check, and the wait for the next one.
    last_check: Option<(u64, Pin<Box<OwnedNotified>>)>,
    expiry_timer: Option<Timer>,
}

impl SecurityGuard {
    /// The wall-clock time at which the caller's login ends, because its delegation token or OAuth
    /// token expires. `i64::MIN` if the login is revoked, and `None` if it has no end.
    /// `connections.max.reauth.ms` does not count.
    pub(super) fn login_end_ms(&self, caller: &Caller) -> Option<i64> {
        let login = caller.login()?;
        let policy = self.policy.load();
        if login.check(&policy).is_err() {
            return Some(i64::MIN);
        }

        match (login.method(), caller.credential_detail()) {
            (AuthMethod::Token(id), _) => {
                let token = policy
                    .tokens()
                    .get(id)
                    .filter(|token| self.trusts_token(token));
                Some(token.map_or(i64::MIN, |token| token.expires_ms))
            }
            (_, CredentialDetail::Bearer { expires_ms }) => Some(*expires_ms),
            _ => None,
        }
    }

    /// Whether a login is revoked, for example because its user or token was deleted. Such a caller
    /// has no permission left.
    #[must_use]
    pub fn is_revoked(&self, caller: &Caller) -> bool {
        self.revocations.count.load(Ordering::Acquire) > 0
            && self.login_end_ms(caller) == Some(i64::MIN)
    }

    /// Whether a caller's login has neither expired nor been revoked.
    #[must_use]
    pub fn is_valid(&self, caller: &Caller) -> bool {
        let end_ms = caller
            .expires_ms
            .into_iter()
            .chain(self.login_end_ms(caller))
            .min();
        end_ms.is_none_or(|end_ms| self.env.clock.wall_ms() < end_ms)
    }

    /// Whether a caller's login has neither expired nor been revoked, and the user's password is
    /// still the same. A new password has a new salt.
    #[must_use]
    pub fn is_login_current(&self, caller: &Caller) -> bool {
        let CredentialDetail::Password { hash, salt } = caller.credential_detail() else {
            return self.is_valid(caller);
        };
        let policy = self.policy.load();
        let credential = policy
            .users()
            .get(caller.name())
            .and_then(|credentials| credentials.get(hash));
        credential.is_some_and(|credential| credential.salt == *salt) && self.is_valid(caller)
    }
}

impl LogoutWatcher {
    /// Watches the login of a connection that has only one.
    #[must_use]
    pub fn for_caller(guard: &Arc<SecurityGuard>, caller: &Caller) -> LogoutWatcher {
        let mut logout = LogoutWatcher::default();
        logout.watch(guard, caller);
        logout
    }

    /// Starts to watch a caller's login for expiry and revocation, unless it is watched already.
    /// Call [`LogoutWatcher::poll`] afterwards.
    pub fn watch(&mut self, guard: &Arc<SecurityGuard>, caller: &Caller) {
        if !self.covers(caller) {
            let watched = self.0.get_or_insert_with(|| {
                Box::new(WatchedLogins {
                    guard: guard.clone(),
                    callers: Vec::with_capacity(1),
                    last_check: None,
                    expiry_timer: None,
                })
            });
            watched.callers.push(caller.clone());
            // Makes the next poll check all logins.
            watched.last_check = None;
        }
    }

    /// Whether this login is watched already, or cannot end.
    #[must_use]
    pub fn covers(&self, caller: &Caller) -> bool {
        let mut callers = self.0.iter().flat_map(|watch| &watch.callers);
        !caller.is_user() || callers.any(|watched| watched.authentication == caller.authentication)
    }

    /// Ready once one of the watched logins has ended. Writes that to the audit log.
    #[inline]
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.0
            .as_mut()
            .map_or(Poll::Pending, |watch| watch.poll(context))
    }

    /// Waits until one of the watched logins has ended.
    pub async fn ended(mut self) {
        poll_fn(|context| self.poll(context)).await;
    }
}

impl WatchedLogins {
    /// Ready once one of the connection's logins has expired or been revoked, which it writes to
    /// the audit log. Checks them again only when the count of revocations has changed, or when the
    /// expiry timer fires.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let WatchedLogins {
            guard,
            callers,
            last_check,
            expiry_timer,
        } = self;
        let Revocations { count, notify } = &guard.revocations;
        while last_check
            .as_ref()
            .is_none_or(|(seen_count, _)| *seen_count != count.load(Ordering::SeqCst))
            || expiry_timer
                .as_mut()
                .is_some_and(|timer| timer.poll(context).is_ready())
        {
            let (seen_count, mut next_revocation) = {
                let notify = notify.lock();
                (
                    count.load(Ordering::SeqCst),
                    Box::pin(notify.clone().notified_owned()),
                )
            };
            // Polling registers the waker. If a revocation has come meanwhile, the loop runs again.
            *last_check = next_revocation
                .as_mut()
                .poll(context)
                .is_pending()
                .then_some((seen_count, next_revocation));

            let login_ends = callers
                .iter()
                .filter_map(|caller| Some((guard.login_end_ms(caller)?, caller)));
            *expiry_timer = None;
            if let Some((end_ms, caller)) = login_ends.min_by_key(|(end_ms, _)| *end_ms) {
                // No time is left if the login has expired, or is revoked (`i64::MIN`).
                let Ok(remaining_ms @ 1..) =
                    u64::try_from(end_ms.saturating_sub(guard.env.clock.wall_ms()))
                else {
                    guard.audit_denial(caller, "stay connected", "", "the login has ended");
                    *last_check = None;
                    return Poll::Ready(());
                };
                *expiry_timer = Some(Timer::at(Deadline::after(
                    Duration::from_millis(remaining_ms).min(TIMER_MAX),
                )));
            }
        }
        Poll::Pending
    }
}
