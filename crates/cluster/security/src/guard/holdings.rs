//! Releases the transactions, group members and leases of a revoked login, because their own timeouts may be long.
//!
//! The node that has served the request remembers each as a *holding*, in memory only. After a restart, and above the limits, a holding
//! lasts until its own timeout.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::time::Duration;

use tokio::runtime::Handle;

use super::Guard;
use super::holding_table::{Holding, Table};
use crate::caller::Caller;

/// The most holdings on a node. A typical one takes less than a kilobyte.
const HOLDINGS_MAX: usize = 100_000;
const HOLDINGS_OF_USER_MAX: usize = 10_000;
/// How often expired holdings are removed.
const SWEEP_PERIOD: Duration = Duration::from_secs(60);

impl Guard {
    /// Registers that the caller holds `what`, such as a transaction. Runs `release` if the caller's login is revoked within `lasts`.
    /// Replaces an earlier registration of the same thing.
    ///
    /// `release` must do no harm if the thing has another holder by then, and must not keep the broker alive.
    pub fn hold<F: Future<Output = ()> + Send + 'static>(
        &self,
        caller: &Caller,
        what: impl Hash,
        lasts: Duration,
        release: impl FnOnce() -> F,
    ) {
        if !caller.is_user() {
            return;
        }

        // The holding ends with the login. An expired token is removed later, which looks like a revocation, and its client may have logged
        // in with another token by then.
        let left_ms = self.end_ms(caller).map(|it| it.saturating_sub(self.env.clock.wall_ms()));
        let left = left_ms.map_or(lasts, |ms| Duration::from_millis(ms.try_into().unwrap_or(0)));
        let now = self.env.clock.monotonic();
        let holding = Holding {
            caller: caller.clone(),
            ends_at: now.saturating_add(lasts.min(left)),
            runtime: Handle::current(),
            release: Box::pin(release()),
        };

        let Table { all, swept_at } = &mut *self.holdings.0.lock();
        // The revocation may have come during the request.
        if self.is_revoked(caller) {
            return drop(holding.runtime.spawn(holding.release));
        }

        if now >= *swept_at + SWEEP_PERIOD {
            *swept_at = now;
            all.values_mut().for_each(|of_user| of_user.retain(|_, it| it.ends_at > now));
            all.retain(|_, of_user| !of_user.is_empty());
        }

        let key = all.hasher().hash_one(what);
        let has_room = match all.get(caller.principal()) {
            Some(of_user) if of_user.contains_key(&key) => true,
            Some(of_user) if of_user.len() >= HOLDINGS_OF_USER_MAX => false,
            _ => all.values().map(HashMap::len).sum::<usize>() < HOLDINGS_MAX,
        };
        if has_room {
            all.entry(caller.principal().into()).or_default().insert(key, holding);
        }
    }

    /// Undoes [`Guard::hold`] without running its `release`.
    pub fn let_go(&self, caller: &Caller, what: impl Hash) {
        if caller.is_user() {
            let all = &mut self.holdings.0.lock().all;
            let key = all.hasher().hash_one(what);
            all.get_mut(caller.principal()).and_then(|of_user| of_user.remove(&key));
        }
    }

    /// Removes the unexpired holdings whose logins are revoked, and spawns their `release`.
    pub(super) fn release_revoked(&self) {
        let all = &mut self.holdings.0.lock().all;
        let now = self.env.clock.monotonic();
        let is_due = |_: &u64, holding: &mut Holding| {
            holding.ends_at > now && self.is_revoked(&holding.caller)
        };
        for (_, holding) in all.values_mut().flat_map(|of_user| of_user.extract_if(is_due)) {
            holding.runtime.spawn(holding.release);
        }
    }
}
