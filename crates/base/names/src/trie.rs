//! A map from filters to values, which finds all filters that select a name.
//!
//! Invariant: every node but the root has a value in it or below it.

use std::collections::HashMap;
use std::marker::PhantomData;

use crate::syntax::{MqttSyntax, TopicSyntax, split_first_level};

/// Values by filter. Callers pass only valid filters and names.
#[derive(Debug)]
pub struct FilterTrie<T, S = MqttSyntax> {
    /// The value of the filter that ends at this node.
    value: Option<T>,
    /// The value of the filter that continues from this node with `#`.
    multi_wildcard_value: Option<T>,
    /// The filters that go on with `+`.
    single_wildcard_child: Option<Box<FilterTrie<T, S>>>,
    children: Children<T, S>,
    syntax: PhantomData<S>,
}

/// The children of a node, by level. Most nodes have one child or none, and a table would take
/// several times their memory.
#[derive(Debug)]
enum Children<T, S> {
    None,
    One(Box<(Box<str>, FilterTrie<T, S>)>),
    Many(Box<ChildMap<T, S>>),
}

type ChildMap<T, S> = HashMap<Box<str>, Box<FilterTrie<T, S>>>;

impl<T, S: TopicSyntax> Default for FilterTrie<T, S> {
    fn default() -> FilterTrie<T, S> {
        FilterTrie {
            value: None,
            multi_wildcard_value: None,
            single_wildcard_child: None,
            children: Children::None,
            syntax: PhantomData,
        }
    }
}

impl<T, S: TopicSyntax> FilterTrie<T, S> {
    /// Whether it has no value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let has_no_value = self.value.is_none() && self.multi_wildcard_value.is_none();
        has_no_value
            && self.single_wildcard_child.is_none()
            && matches!(self.children, Children::None)
    }

    /// Calls `change` with the slot of a filter's value, so that it can read, add, change or remove
    /// the value. Returns its result.
    pub fn update<R>(&mut self, filter: &str, change: impl FnOnce(&mut Option<T>) -> R) -> R {
        self.update_below(Some(filter), change)
    }

    /// Walks down `path`, the levels of a topic filter that remain below this node, and calls
    /// `change` with the slot of that filter's value. Creates missing nodes, and removes those that
    /// end up empty.
    fn update_below<R>(
        &mut self,
        path: Option<&str>,
        change: impl FnOnce(&mut Option<T>) -> R,
    ) -> R {
        match path.map(split_first_level::<S>) {
            None => change(&mut self.value),
            Some((level, _)) if level == S::MULTI_LEVEL_WILDCARD => {
                change(&mut self.multi_wildcard_value)
            }
            Some((level, path)) if level == S::SINGLE_LEVEL_WILDCARD => {
                let result = self
                    .single_wildcard_child
                    .get_or_insert_default()
                    .update_below(path, change);
                self.single_wildcard_child.take_if(|child| child.is_empty());
                result
            }
            Some((level, path)) => {
                let Some(child) = self.children.get_mut(level) else {
                    let mut child = FilterTrie::default();
                    let result = child.update_below(path, change);
                    if !child.is_empty() {
                        self.children.insert(level, child);
                    }
                    return result;
                };

                let result = child.update_below(path, change);
                if child.is_empty() {
                    self.children.remove(level);
                }
                result
            }
        }
    }

    /// Calls `visit` with the value of each filter that selects a name.
    pub fn for_each_match<'a>(&'a self, name: &str, visit: &mut impl FnMut(&'a T)) {
        self.for_each_match_below(Some(name), S::hidden_levels(name), visit);
    }

    /// Calls `visit` with the value of each topic filter below this node that matches `path`, the
    /// remaining levels of a topic. Wildcards do not match the next `hidden_levels` levels, such as
    /// MQTT's leading `$SYS`.
    fn for_each_match_below<'a>(
        &'a self,
        path: Option<&str>,
        hidden_levels: usize,
        visit: &mut impl FnMut(&'a T),
    ) {
        let wildcards_match = hidden_levels == 0;
        if wildcards_match && (S::MULTI_LEVEL_MATCHES_PARENT || path.is_some()) {
            self.multi_wildcard_value.iter().for_each(&mut *visit);
        }

        let Some((level, path)) = path.map(split_first_level::<S>) else {
            return self.value.iter().for_each(visit);
        };

        let wildcard_child = if wildcards_match {
            self.single_wildcard_child.as_deref()
        } else {
            None
        };
        for child in wildcard_child.into_iter().chain(self.children.get(level)) {
            child.for_each_match_below(path, hidden_levels.saturating_sub(1), visit);
        }
    }

    /// The value stored under exactly this topic filter. Wildcards are looked up literally.
    #[must_use]
    pub fn get(&self, filter: &str) -> Option<&T> {
        let (level, path) = split_first_level::<S>(filter);
        let child = match level {
            _ if level == S::MULTI_LEVEL_WILDCARD => return self.multi_wildcard_value.as_ref(),
            _ if level == S::SINGLE_LEVEL_WILDCARD => self.single_wildcard_child.as_deref()?,
            _ => self.children.get(level)?,
        };
        path.map_or(child.value.as_ref(), |path| child.get(path))
    }

    /// Whether any of its topic filters may select a topic below `prefix`, or the topic before the
    /// prefix's final separator.
    #[must_use]
    pub fn overlaps_prefix(&self, prefix: &str) -> bool {
        let Some((level, prefix)) = prefix.split_once(char::from(S::SEPARATOR)) else {
            return !self.is_empty();
        };
        let mut children = self
            .single_wildcard_child
            .as_deref()
            .into_iter()
            .chain(self.children.get(level));
        self.multi_wildcard_value.is_some()
            || children.any(|child| Self::overlaps_prefix(child, prefix))
    }
}

impl<T, S: TopicSyntax> Children<T, S> {
    fn get(&self, level: &str) -> Option<&FilterTrie<T, S>> {
        match self {
            Children::None => None,
            Children::One(only) => (*only.0 == *level).then_some(&only.1),
            Children::Many(map) => map.get(level).map(|child| &**child),
        }
    }

    fn get_mut(&mut self, level: &str) -> Option<&mut FilterTrie<T, S>> {
        match self {
            Children::None => None,
            Children::One(only) => (*only.0 == *level).then_some(&mut only.1),
            Children::Many(map) => map.get_mut(level).map(|child| &mut **child),
        }
    }

    /// Adds a child for a topic level that has none. A single child is stored inline, and a second
    /// one creates the map.
    fn insert(&mut self, level: &str, child: FilterTrie<T, S>) {
        let mut map = match std::mem::replace(self, Children::None) {
            Children::None => return *self = Children::One(Box::new((level.into(), child))),
            Children::One(only) => Box::new(HashMap::from([(only.0, Box::new(only.1))])),
            Children::Many(map) => map,
        };
        map.insert(level.into(), Box::new(child));
        *self = Children::Many(map);
    }

    /// Removes a child that exists.
    fn remove(&mut self, level: &str) {
        match self {
            Children::Many(map) if map.len() > 1 => drop(map.remove(level)),
            _ => *self = Children::None,
        }
    }
}
