//! Releases the transactions, group members and leases of a revoked login, because their own
//! timeouts may be long.
//!
//! The node that has served the request remembers each as a held resource, in memory only. After a
//! restart, and above the limits, a resource lasts until its own timeout.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::time::Duration;

use tokio::runtime::Handle;

use super::SecurityGuard;
use super::held_resource_table::{HeldResource, HeldResourceTable};
use crate::caller::Caller;

/// The most held resources that a node tracks. A typical one takes less than a kilobyte.
const HELD_RESOURCES_MAX: usize = 100_000;
const HELD_RESOURCES_PER_USER_MAX: usize = 10_000;
/// How often expired entries are removed.
const SWEEP_PERIOD: Duration = Duration::from_secs(60);

impl SecurityGuard {
    /// Registers that the caller holds `resource`, such as a transaction or a group membership.
    /// Runs `release` if the caller's login is revoked within `ttl`. Replaces an earlier
    /// registration of the same resource.
    ///
    /// `release` must do no harm if the resource has another holder by then, and must not keep the
    /// broker alive.
    pub fn release_on_revocation<F: Future<Output = ()> + Send + 'static>(
        &self,
        caller: &Caller,
        resource: impl Hash,
        ttl: Duration,
        release: impl FnOnce() -> F,
    ) {
        if !caller.is_user() {
            return;
        }

        // The registration must end when the login expires. An expired token is deleted later,
        // which would look like a revocation, although its client may have logged in with another
        // token by then.
        let login_left_ms = self
            .login_end_ms(caller)
            .map(|end_ms| end_ms.saturating_sub(self.env.clock.wall_ms()));
        let login_left =
            login_left_ms.map_or(ttl, |ms| Duration::from_millis(ms.try_into().unwrap_or(0)));
        let now = self.env.clock.monotonic();
        let held_resource = HeldResource {
            caller: caller.clone(),
            expires_at: now.saturating_add(ttl.min(login_left)),
            runtime: Handle::current(),
            release: Box::pin(release()),
        };

        let HeldResourceTable {
            by_principal,
            swept_at,
        } = &mut *self.held_resources.0.lock();
        // The revocation may have come during the request.
        if self.is_revoked(caller) {
            return drop(held_resource.runtime.spawn(held_resource.release));
        }

        if now >= *swept_at + SWEEP_PERIOD {
            *swept_at = now;
            by_principal.values_mut().for_each(|user_resources| {
                user_resources.retain(|_, entry| entry.expires_at > now);
            });
            by_principal.retain(|_, user_resources| !user_resources.is_empty());
        }

        let key = by_principal.hasher().hash_one(resource);
        let has_capacity = match by_principal.get(caller.principal()) {
            Some(user_resources) if user_resources.contains_key(&key) => true,
            Some(user_resources) if user_resources.len() >= HELD_RESOURCES_PER_USER_MAX => false,
            _ => by_principal.values().map(HashMap::len).sum::<usize>() < HELD_RESOURCES_MAX,
        };
        // Above the limits, the resource is left to its own timeout.
        if has_capacity {
            by_principal
                .entry(caller.principal().into())
                .or_default()
                .insert(key, held_resource);
        }
    }

    /// Undoes [`SecurityGuard::release_on_revocation`] without running its `release`.
    pub fn cancel_release_on_revocation(&self, caller: &Caller, resource: impl Hash) {
        if caller.is_user() {
            let by_principal = &mut self.held_resources.0.lock().by_principal;
            let key = by_principal.hasher().hash_one(resource);
            by_principal
                .get_mut(caller.principal())
                .and_then(|user_resources| user_resources.remove(&key));
        }
    }

    /// Releases the transactions, group memberships and leases whose holders' logins are revoked:
    /// removes each unexpired entry, and spawns its `release`.
    pub(super) fn release_revoked_resources(&self) {
        let by_principal = &mut self.held_resources.0.lock().by_principal;
        let now = self.env.clock.monotonic();
        let should_release = |_: &u64, resource: &mut HeldResource| {
            resource.expires_at > now && self.is_revoked(&resource.caller)
        };
        for (_, resource) in by_principal
            .values_mut()
            .flat_map(|user_resources| user_resources.extract_if(should_release))
        {
            resource.runtime.spawn(resource.release);
        }
    }
}
