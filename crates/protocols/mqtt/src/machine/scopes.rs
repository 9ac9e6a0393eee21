//! Groups retained messages into scopes, each of which may take only a part of their memory.
//!
//! A record does not name its user. So a message counts for the narrowest ACL on MQTT topics that lets somebody write it, and
//! for each user apart if that ACL has `%u`. Without such an ACL, it counts for its topic.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::access::share::Holdings;
use broker::access::{Action, Policy};
use gateway::PartitionId;
use names::Trie;

/// The bytes of each scope.
#[derive(Debug)]
pub(super) struct Scopes {
    policy: Arc<Policy>,
    patterns: BTreeSet<String>,
    /// The patterns by their filters, which have `+` for each placeholder.
    by_filter: Trie<Vec<String>>,
    pub bytes: Holdings,
}

/// The MQTT topic patterns of all ACLs that allow writing.
fn patterns_of(policy: &Policy) -> BTreeSet<String> {
    let writing = policy.acls().iter().filter(|it| {
        it.allows && !it.is_prefix && matches!(it.action, Action::Write | Action::All)
    });
    writing
        .filter_map(|it| it.names())
        .filter(|it| names::is_filter(it))
        .map(str::to_owned)
        .collect()
}

impl Scopes {
    /// Builds the scopes of a policy, with no bytes counted yet.
    pub fn new(policy: Arc<Policy>) -> Scopes {
        let patterns = patterns_of(&policy);
        let mut by_filter = Trie::<Vec<String>>::default();
        for pattern in &patterns {
            let levels =
                pattern.split('/').map(|it| if matches!(it, "%u" | "%c") { "+" } else { it });
            let filter = Vec::from_iter(levels).join("/");
            by_filter.update(&filter, |it| it.get_or_insert_default().push(pattern.clone()));
        }
        Scopes { policy, patterns, by_filter, bytes: Holdings::default() }
    }

    /// Switches to a newer policy. Returns false if that one defines other scopes, so that the bytes have to be counted again.
    pub fn follow(&mut self, policy: &Arc<Policy>) -> bool {
        let known = std::mem::replace(&mut self.policy, policy.clone());
        std::ptr::eq(known.acls(), policy.acls()) || patterns_of(policy) == self.patterns
    }

    /// The scope of a message: the narrowest pattern that matches its name, with `%u` filled in, or else the id of its topic.
    pub fn of(&self, name: &str, partition: PartitionId) -> String {
        // A client chooses its id, so `%c` narrows nothing.
        let narrowness = |pattern: &&String| {
            let count = |is: fn(&str) -> bool| pattern.split('/').filter(|it| is(it)).count();
            (count(|it| !matches!(it, "+" | "#" | "%c")), count(|it| it != "%u"))
        };
        let mut found = Vec::new();
        self.by_filter.select(name, &mut |patterns| found.extend(patterns));

        let Some(pattern) = found.into_iter().max_by_key(narrowness) else {
            // The leading `#` keeps this apart from all patterns, because no filter goes on after `#`.
            return format!("#{:x}", u128::from_be_bytes(partition.topic));
        };

        let mut levels = name.split('/');
        let bound = pattern.split('/').map(|pattern_level| match levels.next() {
            Some(user) if pattern_level == "%u" => user,
            _ => pattern_level,
        });
        Vec::from_iter(bound).join("/")
    }
}
