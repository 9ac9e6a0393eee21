//! A map from filters to values, which finds all filters that select a name.
//!
//! Invariant: every node but the root has a value in it or below it.

use std::collections::HashMap;
use std::marker::PhantomData;

use crate::syntax::{Slashes, Syntax, split};

/// Values by filter. Callers pass only valid filters and names.
#[derive(Debug)]
pub struct Trie<T, S = Slashes> {
    /// The value of the filter that ends at this node.
    value: Option<T>,
    /// The value of the filter that continues from this node with `#`.
    rest: Option<T>,
    /// The filters that go on with `+`.
    any: Option<Box<Trie<T, S>>>,
    children: Children<T, S>,
    syntax: PhantomData<S>,
}

/// The children of a node, by level. Most nodes have one child or none, and a table would take several times their memory.
#[derive(Debug)]
enum Children<T, S> {
    None,
    One(Box<(Box<str>, Trie<T, S>)>),
    Many(Box<Table<T, S>>),
}

type Table<T, S> = HashMap<Box<str>, Box<Trie<T, S>>>;

impl<T, S: Syntax> Default for Trie<T, S> {
    fn default() -> Trie<T, S> {
        Trie { value: None, rest: None, any: None, children: Children::None, syntax: PhantomData }
    }
}

impl<T, S: Syntax> Trie<T, S> {
    /// Whether it has no value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let has_no_value = self.value.is_none() && self.rest.is_none();
        has_no_value && self.any.is_none() && matches!(self.children, Children::None)
    }

    /// Calls `change` with the slot of a filter's value, so that it can read, add, change or remove the value. Returns its result.
    pub fn update<R>(&mut self, filter: &str, change: impl FnOnce(&mut Option<T>) -> R) -> R {
        self.update_below(Some(filter), change)
    }

    /// Implements [`Trie::update`] for `path`, the levels that remain below this node. Removes nodes that become empty.
    fn update_below<R>(
        &mut self,
        path: Option<&str>,
        change: impl FnOnce(&mut Option<T>) -> R,
    ) -> R {
        match path.map(split::<S>) {
            None => change(&mut self.value),
            Some((level, _)) if level == S::REST => change(&mut self.rest),
            Some((level, path)) if level == S::ONE => {
                let result = self.any.get_or_insert_default().update_below(path, change);
                self.any.take_if(|it| it.is_empty());
                result
            }
            Some((level, path)) => {
                let Some(child) = self.children.get_mut(level) else {
                    let mut child = Trie::default();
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

    /// Calls `found` with the value of each filter that selects a name.
    pub fn select<'a>(&'a self, name: &str, found: &mut impl FnMut(&'a T)) {
        self.select_below(Some(name), S::hidden_levels(name), found);
    }

    /// Calls `found` with the value of each filter below this node that selects `path`, the remaining levels of a name. Wildcards do
    /// not match the next `hidden` levels.
    fn select_below<'a>(
        &'a self,
        path: Option<&str>,
        hidden: usize,
        found: &mut impl FnMut(&'a T),
    ) {
        let wildcards_match = hidden == 0;
        if wildcards_match && (S::REST_MAY_BE_EMPTY || path.is_some()) {
            self.rest.iter().for_each(&mut *found);
        }

        let Some((level, path)) = path.map(split::<S>) else {
            return self.value.iter().for_each(found);
        };

        let any = if wildcards_match { self.any.as_deref() } else { None };
        for child in any.into_iter().chain(self.children.get(level)) {
            child.select_below(path, hidden.saturating_sub(1), found);
        }
    }

    /// The value of a filter.
    #[must_use]
    pub fn get(&self, filter: &str) -> Option<&T> {
        let (level, path) = split::<S>(filter);
        let child = match level {
            _ if level == S::REST => return self.rest.as_ref(),
            _ if level == S::ONE => self.any.as_deref()?,
            _ => self.children.get(level)?,
        };
        path.map_or(child.value.as_ref(), |it| child.get(it))
    }

    /// Whether [`crate::reaches`] holds for any of its filters.
    #[must_use]
    pub fn reaches(&self, prefix: &str) -> bool {
        let Some((level, prefix)) = prefix.split_once(char::from(S::SEPARATOR)) else {
            return !self.is_empty();
        };
        let mut below = self.any.as_deref().into_iter().chain(self.children.get(level));
        self.rest.is_some() || below.any(|it| it.reaches(prefix))
    }
}

impl<T, S: Syntax> Children<T, S> {
    fn get(&self, level: &str) -> Option<&Trie<T, S>> {
        match self {
            Children::None => None,
            Children::One(only) => (*only.0 == *level).then_some(&only.1),
            Children::Many(all) => all.get(level).map(|it| &**it),
        }
    }

    fn get_mut(&mut self, level: &str) -> Option<&mut Trie<T, S>> {
        match self {
            Children::None => None,
            Children::One(only) => (*only.0 == *level).then_some(&mut only.1),
            Children::Many(all) => all.get_mut(level).map(|it| &mut **it),
        }
    }

    fn insert(&mut self, level: &str, child: Trie<T, S>) {
        let mut all = match std::mem::replace(self, Children::None) {
            Children::None => return *self = Children::One(Box::new((level.into(), child))),
            Children::One(only) => Box::new(HashMap::from([(only.0, Box::new(only.1))])),
            Children::Many(all) => all,
        };
        all.insert(level.into(), Box::new(child));
        *self = Children::Many(all);
    }

    /// Removes a child that exists.
    fn remove(&mut self, level: &str) {
        match self {
            Children::Many(all) if all.len() > 1 => drop(all.remove(level)),
            _ => *self = Children::None,
        }
    }
}
