//! Groups retained messages into scopes, each of which may take only a part of their memory.
//!
//! A record does not name its user. So a message counts for the narrowest ACL on MQTT topics that
//! lets somebody write it, and for each user apart if that ACL has `%u`. Without such an ACL, it
//! counts for its topic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use broker::access::share::UsageByOwner;
use broker::access::{Action, Policy, Resource, ResourceKind};
use gateway::PartitionId;
use names::FilterTrie;

/// The bytes of each scope.
#[derive(Debug)]
pub(super) struct Scopes {
    policy: Arc<Policy>,
    /// The patterns by their filters, which have `+` for each placeholder.
    by_filter: FilterTrie<BTreeSet<String>>,
    pub bytes: UsageByOwner,
}

/// What the scopes need to know of a retained message.
pub(super) struct Usage {
    pub partition: PartitionId,
    pub bytes: usize,
}

/// An MQTT topic pattern that has become a scope, or is none any more.
struct PatternChange {
    pattern: String,
    is_scope: bool,
}

/// Whether an ACL with exactly this pattern lets somebody write.
fn allows_writing(policy: &Policy, pattern: Resource<'_>) -> bool {
    let mut acls = policy.acls().with_literal_pattern(pattern);
    acls.any(|acl| acl.allows && matches!(acl.action, Action::Write | Action::All))
}

/// The scopes that only one of two policies has.
fn pattern_changes(earlier: &Policy, later: &Policy) -> Vec<PatternChange> {
    let acls = later.acls();
    let mut changes = Vec::new();
    for name in acls.literal_patterns_changed_since(earlier.acls(), ResourceKind::Topic) {
        let resource = Resource::topic(&name);
        let is_scope = allows_writing(later, resource);
        if let Some(pattern) = resource.mqtt_filter()
            && names::is_valid_filter(pattern)
            && is_scope != allows_writing(earlier, resource)
        {
            let pattern = pattern.to_owned();
            changes.push(PatternChange { pattern, is_scope });
        }
    }
    changes
}

/// The filter of a pattern. `%u` (user) and `%c` (client id) match any level.
fn filter_of(pattern: &str) -> String {
    let levels = pattern.split('/').map(|level| match level {
        "%u" | "%c" => "+",
        _ => level,
    });
    Vec::from_iter(levels).join("/")
}

/// Beginnings of the MQTT topics that the changed patterns can match, each empty or with a
/// slash at its end. None begins with another.
fn affected_prefixes(changes: &[PatternChange]) -> Vec<String> {
    let literal_levels = |change: &PatternChange| {
        let levels = change.pattern.split('/');
        let literal = levels.take_while(|level| !matches!(*level, "+" | "#" | "%u" | "%c"));
        String::from_iter(literal.flat_map(|level| [level, "/"]))
    };
    let mut prefixes = Vec::from_iter(changes.iter().map(literal_levels));
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(&**earlier));
    prefixes
}

impl Scopes {
    /// Builds the quota scopes for retained messages, one for each ACL pattern that allows writing,
    /// with no bytes counted yet.
    pub fn new(policy: Arc<Policy>) -> Scopes {
        let changes = pattern_changes(&Policy::default(), &policy);
        let mut scopes = Scopes {
            policy,
            by_filter: FilterTrie::default(),
            bytes: UsageByOwner::default(),
        };
        scopes.apply(changes);
        scopes
    }

    pub fn add(&mut self, mqtt_topic: &str, usage: &Usage) {
        let scope = self.scope_of(mqtt_topic, usage.partition);
        self.bytes.add(Some(&scope), usage.bytes);
    }

    pub fn remove(&mut self, mqtt_topic: &str, usage: &Usage) {
        let scope = self.scope_of(mqtt_topic, usage.partition);
        self.bytes.remove(Some(&scope), usage.bytes);
    }

    /// Switches to a newer policy. Of `messages`, which are all counted, it looks only at those
    /// that a changed pattern can match.
    pub fn update_policy<M>(
        &mut self,
        policy: &Arc<Policy>,
        messages: &BTreeMap<Box<str>, M>,
        usage_of: impl Fn(&str, &M) -> Option<Usage>,
    ) {
        let previous = std::mem::replace(&mut self.policy, policy.clone());
        let changes = pattern_changes(&previous, policy);

        let mut affected = Vec::new();
        for prefix in affected_prefixes(&changes) {
            let from_prefix = (Bound::Included(prefix.as_str()), Bound::Unbounded);
            let below = messages
                .range::<str, _>(from_prefix)
                .take_while(|(mqtt_topic, _)| mqtt_topic.starts_with(&prefix));
            let exact = prefix
                .strip_suffix('/')
                .and_then(|name| messages.get_key_value(name));
            for (mqtt_topic, message) in exact.into_iter().chain(below) {
                affected.extend(usage_of(mqtt_topic, message).map(|usage| (mqtt_topic, usage)));
            }
        }

        for (mqtt_topic, usage) in &affected {
            self.remove(mqtt_topic, usage);
        }
        self.apply(changes);
        for (mqtt_topic, usage) in &affected {
            self.add(mqtt_topic, usage);
        }
    }

    fn apply(&mut self, changes: Vec<PatternChange>) {
        for PatternChange { pattern, is_scope } in changes {
            self.by_filter.update(&filter_of(&pattern), |slot| {
                let patterns = slot.get_or_insert_default();
                if is_scope {
                    patterns.insert(pattern);
                } else {
                    patterns.remove(&pattern);
                }
                slot.take_if(|patterns| patterns.is_empty());
            });
        }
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

        // The text breaks a tie, so that a scope does not depend on the order of the changes.
        let narrowest = matching
            .into_iter()
            .max_by_key(|pattern| (narrowness(pattern), *pattern));
        let Some(pattern) = narrowest else {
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

#[cfg(test)]
mod tests;
