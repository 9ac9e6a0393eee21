//! Finds the queues for a message.
//!
//! The bindings of an exchange are sorted by key, so they serve as a trie of patterns too.

use std::collections::BTreeSet;
use std::sync::Arc;

use fields::{Table, Value};

use super::model::{Binding, Exchange, Kind, Name, Target, table};
use super::state::{Queue, Topology};

/// What exchanges look at.
#[derive(Clone, Copy, Debug)]
pub struct Envelope<'a> {
    /// The routing key, and those in `CC` and `BCC`.
    pub keys: &'a [&'a str],
    /// The application's headers.
    pub headers: Table<'a>,
}

impl Topology {
    /// The queues that get a message, each once. `admits` has the last word on each binding.
    pub fn route<'a>(
        &'a self,
        first: &'a Exchange,
        message: Envelope<'_>,
        admits: &dyn Fn(&Binding) -> bool,
    ) -> Vec<&'a Arc<Queue>> {
        let (host, mut queues) = (&*first.name.host, Vec::new());
        let (mut seen, mut waiting, mut next) = (BTreeSet::new(), Vec::new(), Some(first));
        while let Some(exchange) = next {
            let mut has_matched = false;
            let mut visit = |name: &'a str| {
                waiting.extend(
                    self.exchange(host, name)
                        .filter(|_| name != &*first.name.local && seen.insert(name)),
                );
            };
            if exchange.name.local.is_empty() {
                queues.extend(message.keys.iter().filter_map(|key| self.queue(host, key)));
            }
            self.matching(exchange, message, &mut |binding| {
                has_matched = true;
                match &binding.target {
                    _ if !admits(binding) => {}
                    Target::Queue(name) => queues.extend(self.queue(host, name)),
                    Target::Exchange(name) => visit(name),
                }
            });
            exchange.alternate().filter(|_| !has_matched).into_iter().for_each(visit);
            next = waiting.pop().map(|it| &**it);
        }
        queues.sort_unstable_by_key(|it| it.topic);
        queues.dedup_by_key(|it| it.topic);
        queues
    }

    fn matching<'a>(
        &'a self,
        exchange: &'a Exchange,
        message: Envelope<'_>,
        found: &mut dyn FnMut(&'a Binding),
    ) {
        let all = || self.bindings_from(&exchange.name, "");
        match exchange.kind {
            _ if exchange.name.local.is_empty() => {}
            Kind::Direct => {
                message.keys.iter().for_each(|key| self.with_key(&exchange.name, key, found));
            }
            Kind::Topic => message
                .keys
                .iter()
                .for_each(|key| self.with_pattern_for(&exchange.name, key, found)),
            Kind::Fanout => all().for_each(|it| found(it)),
            Kind::Headers => all()
                .filter(|it| has_headers(table(&it.arguments), message.headers))
                .for_each(|it| found(it)),
        }
    }

    fn with_key<'a>(&'a self, source: &'a Name, key: &str, found: &mut dyn FnMut(&'a Binding)) {
        self.bindings_from(source, key).take_while(|it| *it.key == *key).for_each(|it| found(it));
    }

    /// In a pattern, `*` stands for one word and `#` for any number. The empty key has no word.
    fn with_pattern_for<'a>(
        &'a self,
        source: &'a Name,
        key: &str,
        found: &mut dyn FnMut(&'a Binding),
    ) {
        let words: Vec<&str> = key.split('.').filter(|_| !key.is_empty()).collect();
        if words.is_empty() {
            self.with_key(source, "", found);
        }
        // The beginnings of patterns that go on, each with the numbers of words that it can stand for, in order.
        let mut open = vec![(String::new(), vec![0])];
        while let Some((mut pattern, counts)) = open.pop() {
            let mut nexts: Vec<&str> =
                counts.iter().filter_map(|it| words.get(*it).copied()).chain(["*", "#"]).collect();
            nexts.sort_unstable();
            nexts.dedup();
            let len = pattern.len();
            for next in nexts {
                pattern.replace_range(len.., next);
                if !self.has_key_with(source, &pattern) {
                    continue;
                }
                let fits = |count: &&usize| {
                    words.get(**count).is_some_and(|it| next == "*" || next == *it)
                };
                let counts: Vec<usize> = match (next, counts.first()) {
                    ("#", Some(least)) => (*least..=words.len()).collect(),
                    _ => counts.iter().filter(fits).map(|it| it + 1).collect(),
                };
                if counts.last() == Some(&words.len()) {
                    self.with_key(source, &pattern, found);
                }
                pattern.push('.');
                if !counts.is_empty() && self.has_key_with(source, &pattern) {
                    open.push((pattern.clone(), counts));
                }
            }
        }
    }

    fn has_key_with(&self, source: &Name, prefix: &str) -> bool {
        self.bindings_from(source, prefix).next().is_some_and(|it| it.key.starts_with(prefix))
    }
}

/// A void argument asks only for the presence of a header.
fn has_headers(arguments: Table<'_>, headers: Table<'_>) -> bool {
    let mode = arguments.get("x-match").and_then(Value::as_text).unwrap_or("all");
    let mut wanted = arguments.filter(|(name, _)| {
        *name != b"x-match" && (mode.ends_with("-with-x") || !name.starts_with(b"x-"))
    });
    let is_there = |(name, value): (&[u8], Value<'_>)| {
        { headers }.any(|it| it.0 == name && (value == Value::Void || value == it.1))
    };
    if mode.starts_with("any") { wanted.any(is_there) } else { wanted.all(is_there) }
}
