//! Decides who may write the fields that the broker vouches for, and which dead letters a caller
//! may read.

use std::net::IpAddr;
use std::sync::Arc;

use access::{Action, Policy, Resource};

use super::Guard;
use crate::caller::Caller;

/// The denials of a caller who may read a dead-letter topic, but not all of its sources.
#[derive(Clone, Debug)]
#[deprecated = "RN:pub:3696725:SourceFilter:DeadLetterFilter"]
pub struct SourceFilter {
    policy: Arc<Policy>,
    caller: Caller,
}

impl SourceFilter {
    /// Whether the caller is denied the messages of the topic `source`.
    #[must_use]
    pub fn denies(&self, source: &str) -> bool {
        let (principal, address) = self.caller.who();
        let source = Resource::topic(source);
        self.policy.acls().denying(principal, address, Action::Read, source).is_some()
    }
}

impl Guard {
    /// Whether a caller's records keep all their stamps, as a restore needs it. A caller who may
    /// alter the cluster could log in as any user anyway.
    #[must_use]
    pub fn may_write_stamps(&self, caller: &Caller) -> bool {
        self.permits(caller, Action::Alter, Resource::CLUSTER)
    }

    /// Returns a filter for a caller who is denied reading the dead-letter `topic` only because some of its records come from source topics that the caller may not read. [`Guard::permits`] denies such a caller, so only code that applies the filter serves it.
    #[must_use]
    #[deprecated = "RN:pub:9856156:source_filter:dead_letter_filter"]
    pub fn source_filter(&self, caller: &Caller, topic: &str) -> Option<SourceFilter> {
        let is_filtered = !caller.is_node()
            && self.filters_sources(caller.who(), topic)
            && !self.is_revoked(caller);
        is_filtered.then(|| SourceFilter { policy: self.policy(), caller: caller.clone() })
    }

    /// Whether a principal reads `topic` through a [`SourceFilter`].
    #[must_use]
    #[deprecated = "RN:pub:2461044:filters_sources:needs_dead_letter_filter"]
    pub fn filters_sources(&self, (principal, address): (&str, IpAddr), topic: &str) -> bool {
        self.has_denials(principal)
            && self.policy().acls().denies_only_sources(principal, address, topic)
            && !self.is_closed_queue(principal, topic)
    }
}
