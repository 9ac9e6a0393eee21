//! Which topics hold copies that the broker has made of other topics' messages, such as dead
//! letters and retries.
//!
//! A source is remembered by its name, until the topic with the copies is deleted.

use std::collections::BTreeSet;

use shared_map::SharedMap;

use crate::limits::COPY_SOURCES_MAX;

/// Stands for the sources that a topic has beyond [`COPY_SOURCES_MAX`]. No topic has this name.
pub(crate) const ANY_SOURCE: &str = "*";

/// The sources of each topic that holds copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopySources {
    sources: SharedMap<String, BTreeSet<String>>,
}

impl CopySources {
    /// Whether the read denials of `source` apply to `target` already.
    #[must_use]
    pub fn contains(&self, source: &str, target: &str) -> bool {
        let is_listed =
            |sources: &BTreeSet<String>| sources.contains(source) || sources.contains(ANY_SOURCE);
        source == target || self.sources.get(target).is_some_and(is_listed)
    }

    /// Whether a topic holds copies.
    #[must_use]
    pub fn has_target(&self, target: &str) -> bool {
        self.sources.contains_key(target)
    }

    /// Returns the topics whose messages the broker may have copied into `target`, for example as
    /// dead letters, directly or through other topics.
    #[must_use]
    pub fn sources_of(&self, target: &str) -> BTreeSet<&str> {
        let mut visited = BTreeSet::new();
        let mut unvisited = Vec::from_iter(self.sources.get(target));

        while let Some(sources) = unvisited.pop() {
            for source in sources {
                if visited.insert(source.as_str()) {
                    unvisited.extend(self.sources.get(source));
                }
            }
        }
        visited
    }

    /// Each topic that holds copies, with its direct sources.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        self.sources.iter()
    }

    /// Records that the broker copies messages from the topic `source` into the topic `target`. If
    /// `target` gets too many sources, they are all replaced with the wildcard [`ANY_SOURCE`],
    /// which bounds memory.
    pub(crate) fn insert(&mut self, source: &str, target: &str) {
        if self.contains(source, target) {
            return;
        }

        let sources = self.sources.get_or_insert_default(&target.to_owned());
        if source == ANY_SOURCE || sources.len() == COPY_SOURCES_MAX {
            *sources = BTreeSet::from([ANY_SOURCE.to_owned()]);
        } else {
            sources.insert(source.to_owned());
        }
    }

    /// Forgets a deleted topic that held copied messages. The topics that copied from it inherit
    /// its sources, because they may still hold those messages.
    pub(crate) fn remove(&mut self, target: &str) {
        let Some(sources) = self.sources.remove(target) else {
            return;
        };
        let downstream = self
            .sources
            .iter()
            .filter(|(_, topic_sources)| topic_sources.contains(target));

        for topic in Vec::from_iter(downstream.map(|(topic, _)| topic.clone())) {
            sources
                .iter()
                .for_each(|source| self.insert(source, &topic));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::COPY_SOURCES_MAX;
    use crate::{Acl, Action, Policy, PolicyChange, Resource};

    fn denied_pay() -> Policy {
        let mut policy = Policy::default();
        for (name, allows) in [("*", true), ("pay", false)] {
            let acl = Acl::allowing("User:eve", Action::All, Resource::topic(name));
            policy.apply(&PolicyChange::AddAcl(Acl { allows, ..acl }));
        }
        policy
    }

    fn copy(policy: &mut Policy, source: &str, target: &str) {
        policy.apply(&PolicyChange::AddCopy {
            source: source.to_owned(),
            target: target.to_owned(),
        });
    }

    /// Asks a policy that was rebuilt from a snapshot.
    fn may(policy: &Policy, action: Action, topic: &str) -> bool {
        let mut rebuilt = Policy::default();
        policy
            .to_changes()
            .for_each(|change| rebuilt.apply(&change));
        assert_eq!(rebuilt, *policy);

        let address = [0; 4].into();
        rebuilt
            .acls()
            .find_deciding("User:eve", address, action, Resource::topic(topic))
            .unwrap()
            .allows
    }

    #[test]
    fn a_read_denial_follows_copies_through_cycles_and_deleted_topics() {
        let mut policy = denied_pay();
        copy(&mut policy, "pay", "retry");
        copy(&mut policy, "retry", "dead");
        copy(&mut policy, "dead", "retry");
        copy(&mut policy, "news", "other");
        assert!(!may(&policy, Action::Read, "dead"));
        assert!(may(&policy, Action::Write, "dead"));
        assert!(may(&policy, Action::Read, "other"));

        policy.remove_copy_sources("retry");
        assert!(may(&policy, Action::Read, "retry"));
        assert!(!may(&policy, Action::Read, "dead"));
    }

    #[test]
    fn too_many_sources_do_not_open_a_topic() {
        let mut policy = denied_pay();
        (0..COPY_SOURCES_MAX).for_each(|number| copy(&mut policy, &number.to_string(), "dead"));
        assert!(may(&policy, Action::Read, "dead"));

        copy(&mut policy, "pay", "dead");
        assert!(!may(&policy, Action::Read, "dead"));
    }
}
