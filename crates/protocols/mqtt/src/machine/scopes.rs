//! Groups retained messages into scopes, each of which may take only a part of their memory.
//!
//! A record does not name its user. So a message counts for the narrowest ACL on MQTT topics that
//! lets somebody write it, and for each user apart if that ACL has `%u`. Without such an ACL, it
//! counts for its topic.
//!
//! Counting goes in steps, in the order of the MQTT topics. Meanwhile, a message below
//! `Recount::next` counts under the new patterns, and any other under the old ones. So a scope that
//! changes can seem smaller than it is until the count has passed it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use broker::access::{Action, Policy, Resource, ResourceKind};
use gateway::PartitionId;
use names::FilterTrie;

/// The bytes of each scope.
#[derive(Debug)]
pub(super) struct Scopes {
    policy: Arc<Policy>,
    /// The patterns by their filters, which have `+` for each placeholder. During a recount, it has
    /// both the old and the new ones.
    by_filter: FilterTrie<BTreeSet<String>>,
    /// No hash map, because that would rehash all scopes in one step when it grows.
    bytes: BTreeMap<String, usize>,
    recount: Option<Recount>,
}

/// A count that is under way.
#[derive(Debug, Default)]
struct Recount {
    /// The messages from this MQTT topic on have not been visited.
    next: String,
    /// What is left to visit, in descending order. No two overlap.
    ranges: Vec<NameRange>,
    /// The messages that have not been visited count for no scope yet.
    is_first: bool,
    added_patterns: BTreeSet<String>,
    removed_patterns: BTreeSet<String>,
}

impl Recount {
    fn has_passed(&self, mqtt_topic: &str) -> bool {
        mqtt_topic < self.next.as_str()
    }

    /// Whether a pattern is no scope for this MQTT topic at present.
    fn hides(&self, pattern: &str, mqtt_topic: &str) -> bool {
        if self.has_passed(mqtt_topic) {
            self.removed_patterns.contains(pattern)
        } else {
            self.added_patterns.contains(pattern)
        }
    }
}

/// MQTT topics that are neighbours in their order.
#[derive(Debug)]
enum NameRange {
    Exact(String),
    Prefix(String),
}

impl NameRange {
    fn start(&self) -> &str {
        match self {
            NameRange::Exact(start) | NameRange::Prefix(start) => start,
        }
    }

    fn contains(&self, mqtt_topic: &str) -> bool {
        match self {
            NameRange::Exact(name) => mqtt_topic == name.as_str(),
            NameRange::Prefix(prefix) => mqtt_topic.starts_with(prefix.as_str()),
        }
    }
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

/// The MQTT topics that the changed patterns can match, in descending order.
fn affected_ranges(changes: &[PatternChange]) -> Vec<NameRange> {
    let mut ranges = Vec::new();
    for prefix in affected_prefixes(changes) {
        if let Some(name) = prefix.strip_suffix('/') {
            ranges.push(NameRange::Exact(name.to_owned()));
        }
        ranges.push(NameRange::Prefix(prefix));
    }
    ranges.sort_unstable_by(|one, other| other.start().cmp(one.start()));
    ranges
}

impl Scopes {
    /// Builds the quota scopes for retained messages, one for each ACL pattern that allows writing.
    /// [`Scopes::advance`] counts the messages that exist already.
    pub fn new(policy: Arc<Policy>) -> Scopes {
        let changes = pattern_changes(&Policy::default(), &policy);
        let mut scopes = Scopes {
            policy,
            by_filter: FilterTrie::default(),
            bytes: BTreeMap::new(),
            recount: Some(Recount {
                ranges: vec![NameRange::Prefix(String::new())],
                is_first: true,
                ..Recount::default()
            }),
        };
        for change in changes {
            scopes.insert_pattern(change.pattern);
        }
        scopes
    }

    pub fn is_counting(&self) -> bool {
        self.recount.is_some()
    }

    /// The bytes that are counted for the scope of this message.
    pub fn bytes_in_scope_of(&self, mqtt_topic: &str, partition: PartitionId) -> usize {
        let scope = self.scope_of(mqtt_topic, partition);
        self.bytes.get(&scope).copied().unwrap_or(0)
    }

    pub fn add(&mut self, mqtt_topic: &str, usage: &Usage) {
        if self.is_counted(mqtt_topic) {
            let scope = self.scope_of(mqtt_topic, usage.partition);
            *self.bytes.entry(scope).or_default() += usage.bytes;
        }
    }

    pub fn remove(&mut self, mqtt_topic: &str, usage: &Usage) {
        if !self.is_counted(mqtt_topic) {
            return;
        }
        let scope = self.scope_of(mqtt_topic, usage.partition);
        match self.bytes.get_mut(&scope) {
            Some(bytes) if *bytes > usage.bytes => *bytes -= usage.bytes,
            _ => _ = self.bytes.remove(&scope),
        }
    }

    fn is_counted(&self, mqtt_topic: &str) -> bool {
        self.recount
            .as_ref()
            .is_none_or(|recount| !recount.is_first || recount.has_passed(mqtt_topic))
    }

    /// Brings the counts closer to `policy`, and looks at no more than `names_max` of `messages`.
    /// After the first count, it looks only at those that a changed pattern can match.
    ///
    /// A newer policy waits for the end of the count that is under way.
    pub fn advance<M>(
        &mut self,
        policy: &Arc<Policy>,
        messages: &BTreeMap<Box<str>, M>,
        names_max: usize,
        usage_of: impl Fn(&str, &M) -> Option<Usage>,
    ) {
        self.begin_recount_if_changed(policy);
        for _ in 0..names_max {
            let Some(recount) = &self.recount else {
                return;
            };
            let from_next = (Bound::Included(recount.next.as_str()), Bound::Unbounded);
            match (
                messages.range::<str, _>(from_next).next(),
                recount.ranges.last(),
            ) {
                (Some((mqtt_topic, message)), Some(range)) if range.contains(mqtt_topic) => {
                    let usage = usage_of(mqtt_topic, message);
                    self.pass_message(mqtt_topic, usage.as_ref());
                }
                _ => {
                    self.finish_range();
                    self.begin_recount_if_changed(policy);
                }
            }
        }
    }

    /// Switches to `policy`, unless a count is under way.
    fn begin_recount_if_changed(&mut self, policy: &Arc<Policy>) {
        if self.is_counting() || Arc::ptr_eq(&self.policy, policy) {
            return;
        }
        let previous = std::mem::replace(&mut self.policy, policy.clone());
        let changes = pattern_changes(&previous, policy);
        let ranges = affected_ranges(&changes);
        let Some(next) = ranges.last().map(|range| range.start().to_owned()) else {
            return;
        };

        let mut recount = Recount {
            next,
            ranges,
            ..Recount::default()
        };
        for PatternChange { pattern, is_scope } in changes {
            if is_scope {
                self.insert_pattern(pattern.clone());
                recount.added_patterns.insert(pattern);
            } else {
                recount.removed_patterns.insert(pattern);
            }
        }
        self.recount = Some(recount);
    }

    /// Moves the count past a message, and that message from its old scope to its new one.
    fn pass_message(&mut self, mqtt_topic: &str, usage: Option<&Usage>) {
        if let Some(usage) = usage {
            self.remove(mqtt_topic, usage);
        }
        if let Some(recount) = &mut self.recount {
            // The first text that sorts after this one.
            recount.next = [mqtt_topic, "\0"].concat();
        }
        if let Some(usage) = usage {
            self.add(mqtt_topic, usage);
        }
    }

    /// Moves the count to its next range, or ends it after the last.
    fn finish_range(&mut self) {
        let Some(mut recount) = self.recount.take() else {
            return;
        };
        recount.ranges.pop();
        if let Some(range) = recount.ranges.last() {
            range.start().clone_into(&mut recount.next);
            self.recount = Some(recount);
            return;
        }

        for pattern in &recount.removed_patterns {
            self.by_filter.update(&filter_of(pattern), |slot| {
                slot.get_or_insert_default().remove(pattern);
                slot.take_if(|patterns| patterns.is_empty());
            });
        }
    }

    fn insert_pattern(&mut self, pattern: String) {
        self.by_filter.update(&filter_of(&pattern), |slot| {
            slot.get_or_insert_default().insert(pattern);
        });
    }

    /// The quota scope of a retained message: the narrowest ACL pattern that matches its MQTT
    /// topic, with the user placeholder `%u` filled in, or else the id of its Kafka topic.
    fn scope_of(&self, mqtt_topic: &str, partition: PartitionId) -> String {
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
        if let Some(recount) = &self.recount {
            matching.retain(|pattern: &&String| !recount.hides(pattern, mqtt_topic));
        }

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
