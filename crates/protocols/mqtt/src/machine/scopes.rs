//! Groups retained messages into scopes, each of which may take only a part of their memory.
//!
//! A record does not name its user. So a message counts for the narrowest ACL on MQTT topics that
//! lets somebody write it, and for each user apart if that ACL has `%u`. Without such an ACL, it
//! counts for its topic.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::access::share::UsageByOwner;
use broker::access::{Action, Policy};
use gateway::PartitionId;
use names::FilterTrie;

/// The bytes of each scope.
#[derive(Debug)]
pub(super) struct Scopes {
    policy: Arc<Policy>,
    patterns: BTreeSet<String>,
    /// The patterns by their filters, which have `+` for each placeholder.
    by_filter: FilterTrie<Vec<String>>,
    pub bytes: UsageByOwner,
}

/// The MQTT topic patterns of all ACLs that allow writing.
fn write_patterns(policy: &Policy) -> BTreeSet<String> {
    let write_acls = policy.acls().iter().filter(|acl| {
        acl.allows && !acl.is_prefix && matches!(acl.action, Action::Write | Action::All)
    });
    write_acls
        .filter_map(|acl| acl.mqtt_filter())
        .filter(|pattern| names::is_valid_filter(pattern))
        .map(str::to_owned)
        .collect()
}

impl Scopes {
    /// Builds the quota scopes for retained messages, one for each ACL pattern that allows writing,
    /// with no bytes counted yet. `%u` (user) and `%c` (client id) match any level.
    pub fn new(policy: Arc<Policy>) -> Scopes {
        let patterns = write_patterns(&policy);
        let mut by_filter = FilterTrie::<Vec<String>>::default();
        for pattern in &patterns {
            let levels = pattern.split('/').map(|level| {
                if matches!(level, "%u" | "%c") {
                    "+"
                } else {
                    level
                }
            });
            let filter = Vec::from_iter(levels).join("/");
            by_filter.update(&filter, |patterns| {
                patterns.get_or_insert_default().push(pattern.clone());
            });
        }
        Scopes {
            policy,
            patterns,
            by_filter,
            bytes: UsageByOwner::default(),
        }
    }

    /// Switches to a newer policy. Returns false if that one defines other scopes, so that the
    /// bytes have to be counted again.
    pub fn update_policy(&mut self, policy: &Arc<Policy>) -> bool {
        let previous = std::mem::replace(&mut self.policy, policy.clone());
        std::ptr::eq(previous.acls(), policy.acls()) || write_patterns(policy) == self.patterns
    }

    /// The quota scope of a retained message: the narrowest ACL pattern that matches its MQTT
    /// topic, with the user placeholder `%u` filled in, or else the id of its Kafka topic.
    pub fn scope_of(&self, mqtt_topic: &str, partition: PartitionId) -> String {
        // A client chooses its id, so `%c` narrows nothing.
        let narrowness = |pattern: &&String| {
            let levels = || pattern.split('/');
            let fixed_levels = levels()
                .filter(|level| !matches!(*level, "+" | "#" | "%c"))
                .count();
            let non_user_levels = levels().filter(|level| *level != "%u").count();
            (fixed_levels, non_user_levels)
        };
        let mut matching = Vec::new();
        self.by_filter
            .for_each_match(mqtt_topic, &mut |patterns| matching.extend(patterns));

        let Some(pattern) = matching.into_iter().max_by_key(narrowness) else {
            // The leading `#` keeps this apart from all patterns, because no filter goes on after
            // `#`.
            return format!("#{:x}", u128::from_be_bytes(partition.topic));
        };

        let mut levels = mqtt_topic.split('/');
        let resolved_levels = pattern.split('/').map(|pattern_level| match levels.next() {
            Some(user) if pattern_level == "%u" => user,
            _ => pattern_level,
        });
        Vec::from_iter(resolved_levels).join("/")
    }
}
