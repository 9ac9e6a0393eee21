//! Decides who may write the fields that the broker vouches for, and which dead letters a caller
//! may read.

use std::net::IpAddr;
use std::sync::Arc;

use access::{Action, Policy, Resource};

use super::SecurityGuard;
use crate::caller::Caller;

/// The denials of a caller who may read a dead-letter topic, but not all of its sources.
#[derive(Clone, Debug)]
pub struct DeadLetterFilter {
    policy: Arc<Policy>,
    caller: Caller,
}

impl DeadLetterFilter {
    /// Whether the caller is denied the messages of the topic `source`.
    #[must_use]
    pub fn denies(&self, source: &str) -> bool {
        let (principal, address) = self.caller.principal_and_address();
        let source = Resource::topic(source);
        self.policy
            .acls()
            .find_denial(principal, address, Action::Read, source)
            .is_some()
    }
}

impl SecurityGuard {
    /// Whether a caller's records keep all their stamps, as a restore needs it. A caller who may
    /// alter the cluster could log in as any user anyway.
    #[must_use]
    pub fn may_write_stamps(&self, caller: &Caller) -> bool {
        self.permits(caller, Action::Alter, Resource::CLUSTER)
    }

    /// Returns a filter for a caller who is denied reading the dead-letter `topic` only because
    /// some of its records come from source topics that the caller may not read.
    /// [`SecurityGuard::permits`] denies such a caller, so only code that applies the filter serves
    /// it.
    #[must_use]
    pub fn dead_letter_filter(&self, caller: &Caller, topic: &str) -> Option<DeadLetterFilter> {
        let is_filtered = !caller.is_node()
            && self.needs_dead_letter_filter(caller.principal_and_address(), topic)
            && !self.is_revoked(caller);
        is_filtered.then(|| DeadLetterFilter {
            policy: self.policy(),
            caller: caller.clone(),
        })
    }

    /// Whether a principal reads `topic` through a [`DeadLetterFilter`].
    #[must_use]
    pub fn needs_dead_letter_filter(
        &self,
        (principal, address): (&str, IpAddr),
        topic: &str,
    ) -> bool {
        self.has_denials(principal)
            && self
                .policy()
                .acls()
                .denies_only_sources(principal, address, topic)
            && !self.is_reserved_for_queue(principal, topic)
    }
}
