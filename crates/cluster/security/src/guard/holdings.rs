//! What a login keeps from others for a time of its own choice, also without a connection: a transaction, a place in a group, a lease.
//!
//! The node that has served the request frees it when a person ends the login. Nothing here is stored, so after a restart, and above
//! the limit, it lasts until its own time is over.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::pin::Pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::Guard;
use crate::Caller;
use crate::caller::Proof;

/// They take about 30 MB.
const HOLDINGS_MAX: usize = 100_000;
/// How often those whose time is over are forgotten.
const SWEEP_PERIOD: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Holdings(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// By a hash of what is held.
    all: HashMap<u64, Holding>,
    swept_at: Duration,
}

struct Holding {
    caller: Caller,
    ends_at: Duration,
    runtime: Handle,
    release: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl std::fmt::Debug for Holdings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Holdings")
    }
}

fn is_revocable(caller: &Caller) -> bool {
    matches!(caller.proof, Proof::Password(_) | Proof::Token(_))
}

impl Guard {
    /// Runs `release` if the caller's login is revoked within some time. It replaces an earlier one for the same thing.
    /// It must do no harm if the thing has another holder by then, and must not keep the broker alive.
    pub fn hold<F: Future<Output = ()> + Send + 'static>(
        &self,
        (caller, what): (&Caller, impl Hash),
        lasts: Duration,
        release: impl FnOnce() -> F,
    ) {
        if !is_revocable(caller) {
            return;
        }
        let now = self.env.clock.monotonic();
        let holding = Holding {
            caller: caller.clone(),
            ends_at: now.saturating_add(lasts),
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
            all.retain(|_, it| it.ends_at > now);
        }
        let key = all.hasher().hash_one(what);
        if all.len() < HOLDINGS_MAX || all.contains_key(&key) {
            all.insert(key, holding);
        }
    }

    /// The caller holds a thing no longer.
    pub fn let_go(&self, (caller, what): (&Caller, impl Hash)) {
        if is_revocable(caller) {
            let all = &mut self.holdings.0.lock().all;
            all.remove(&all.hasher().hash_one(what));
        }
    }

    pub(super) fn release_revoked(&self) {
        let all = &mut self.holdings.0.lock().all;
        for (_, it) in all.extract_if(|_, it| self.is_revoked(&it.caller)) {
            it.runtime.spawn(it.release);
        }
    }
}
