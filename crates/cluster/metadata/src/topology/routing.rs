//! Finds the queues for a message.
//!
//! The bindings of an exchange are sorted by key, so they serve as a trie of patterns too.

use std::collections::BTreeSet;
use std::sync::Arc;

use fields::{Properties, Table, Value};
use records::crc::crc32c_parts;

use super::model::{Binding, DEFAULT_HOST, Exchange, Kind, Name, SHARED_EXCHANGE, Target, table};
use super::state::{Queue, Topology};

/// The parts of a message by which exchanges route it.
#[derive(Clone, Copy, Debug)]
pub struct Envelope<'a> {
    /// The routing key, and those in `CC` and `BCC`.
    pub keys: &'a [&'a str],
    /// Its properties, with the application's headers.
    pub properties: &'a Properties<'a>,
}

/// One step in the routing of a message.
#[derive(Clone, Copy, Debug)]
pub enum Hop<'a> {
    /// Along a binding that matches.
    Binding(&'a Binding),
    /// From the default exchange to the queue that a key names. That queue need not exist.
    Named(&'a str),
    /// From this exchange to its alternate exchange.
    Alternate(&'a Exchange),
}

impl Topology {
    /// The queues that get a message published to the exchange `first`, each once. A step that `admits` rejects is not taken.
    pub fn route<'a>(
        &'a self,
        first: &'a Exchange,
        message: Envelope<'_>,
        admits: &dyn Fn(Hop<'_>) -> bool,
    ) -> Vec<&'a Arc<Queue>> {
        let host = &*first.name.host;
        let mut queues = Vec::new();
        let mut seen = BTreeSet::new();
        let mut waiting = Vec::new();
        let mut next = Some(first);
        while let Some(exchange) = next {
            let mut has_matched = false;
            let mut visit = |name: &'a str| {
                if let Some(exchange) = self.exchange(host, name)
                    && name != &*first.name.local
                    && seen.insert(name)
                {
                    waiting.push(exchange);
                }
            };
            if exchange.name.local.is_empty() {
                let keys = message.keys.iter().filter(|key| admits(Hop::Named(key)));
                queues.extend(keys.filter_map(|key| self.queue(host, key)));
            }

            self.for_each_match(exchange, message, &mut |binding| {
                has_matched = true;
                match &binding.target {
                    _ if !admits(Hop::Binding(binding)) => {}
                    Target::Queue(name) => queues.extend(self.queue(host, name)),
                    Target::Exchange(name) => visit(name),
                }
            });

            if let Some(alternate) = exchange.alternate()
                && !has_matched
                && admits(Hop::Alternate(exchange))
            {
                visit(alternate);
            }
            next = waiting.pop().map(|it| &**it);
        }

        queues.sort_unstable_by_key(|it| it.topic);
        queues.dedup_by_key(|it| it.topic);
        queues
    }

    /// The queues that `amq.topic` of the default virtual host routes a message without properties to. Bindings with arguments,
    /// such as selectors, never match it.
    #[must_use]
    pub fn route_shared(&self, key: &str, admits: &dyn Fn(Hop<'_>) -> bool) -> Vec<&Arc<Queue>> {
        let keys = &[key];
        let properties = &Properties::default();
        match self.exchange(DEFAULT_HOST, SHARED_EXCHANGE) {
            Some(exchange) => {
                let has_arguments =
                    |hop: Hop<'_>| matches!(hop, Hop::Binding(it) if !it.arguments.is_empty());
                self.route(exchange, Envelope { keys, properties }, &|hop| {
                    !has_arguments(hop) && admits(hop)
                })
            }
            None => Vec::new(),
        }
    }

    /// Calls `found` for each binding of `exchange` that matches the message.
    fn for_each_match<'a>(
        &'a self,
        exchange: &'a Exchange,
        message: Envelope<'_>,
        found: &mut dyn FnMut(&'a Binding),
    ) {
        let all = || self.bindings_from(&exchange.name, "");
        match exchange.routing() {
            _ if exchange.name.local.is_empty() => {}
            Kind::Delayed => {}
            Kind::ConsistentHash => {
                let hash = hash_of(table(&exchange.arguments), message);
                let scored = all().map(|binding| (score(binding, hash), binding));
                if let Some((_, best)) = scored.max_by(|(one, _), (other, _)| one.total_cmp(other))
                {
                    found(best);
                }
            }
            Kind::Direct => {
                message
                    .keys
                    .iter()
                    .for_each(|key| self.for_each_with_key(&exchange.name, key, found));
            }
            Kind::Topic => message
                .keys
                .iter()
                .for_each(|key| self.for_each_matching_pattern(&exchange.name, key, found)),
            Kind::Fanout => all().for_each(|it| found(it)),
            Kind::Headers => all()
                .filter(|it| {
                    has_headers(
                        table(&it.arguments),
                        message.properties.headers.unwrap_or_default(),
                    )
                })
                .for_each(|it| found(it)),
        }
    }

    /// Calls `found` for each binding of the exchange `source` whose key is exactly `key`.
    fn for_each_with_key<'a>(
        &'a self,
        source: &'a Name,
        key: &str,
        found: &mut dyn FnMut(&'a Binding),
    ) {
        self.bindings_from(source, key).take_while(|it| *it.key == *key).for_each(|it| found(it));
    }

    /// Calls `found` for each binding of the exchange `source` whose pattern matches the routing key. In a pattern, `*` stands
    /// for one word and `#` for any number. The empty key has no word.
    fn for_each_matching_pattern<'a>(
        &'a self,
        source: &'a Name,
        key: &str,
        found: &mut dyn FnMut(&'a Binding),
    ) {
        let words: Vec<&str> = if key.is_empty() { Vec::new() } else { key.split('.').collect() };
        if words.is_empty() {
            self.for_each_with_key(source, "", found);
        }

        // A search through the sorted binding keys. Each entry is a prefix of longer patterns, with the ascending numbers of
        // words of the routing key that it can match.
        let mut open = vec![(String::new(), vec![0])];
        while let Some((mut pattern, counts)) = open.pop() {
            let mut nexts: Vec<&str> =
                counts.iter().filter_map(|it| words.get(*it).copied()).chain(["*", "#"]).collect();
            nexts.sort_unstable();
            nexts.dedup();

            let len = pattern.len();
            for next in nexts {
                pattern.replace_range(len.., next);
                if !self.has_key_with_prefix(source, &pattern) {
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
                    self.for_each_with_key(source, &pattern, found);
                }

                pattern.push('.');
                if !counts.is_empty() && self.has_key_with_prefix(source, &pattern) {
                    open.push((pattern.clone(), counts));
                }
            }
        }
    }

    /// Whether the exchange `source` has a binding whose key starts with `prefix`.
    fn has_key_with_prefix(&self, source: &Name, prefix: &str) -> bool {
        self.bindings_from(source, prefix).next().is_some_and(|it| it.key.starts_with(prefix))
    }
}

/// The hash of what the arguments of an exchange name: a header, a property, or else the routing key.
fn hash_of(arguments: Table<'_>, Envelope { keys, properties }: Envelope<'_>) -> u32 {
    let [header, property] =
        ["hash-header", "hash-property"].map(|it| arguments.get(it).and_then(Value::as_text));
    let bytes = match (header, property) {
        (Some(name), _) => properties.header(name).and_then(Value::plain),
        (_, Some("message_id")) => properties.message_id.map(Into::into),
        (_, Some("correlation_id")) => properties.correlation_id.map(Into::into),
        (_, Some(_)) => properties.timestamp.map(|it| it.to_be_bytes().to_vec().into()),
        _ => keys.first().map(|it| it.as_bytes().into()),
    };
    crc32c_parts(&[&bytes.unwrap_or_default()])
}

/// The score of a binding for a message with this hash, in rendezvous hashing: the highest score wins. So a binding that comes or
/// goes moves only its own part of the keys.
fn score(binding: &Binding, hash: u32) -> f64 {
    let (Target::Queue(name) | Target::Exchange(name)) = &binding.target;
    // The finalizer of SplitMix64, because a checksum alone would give all bindings related numbers.
    let mut bits = u64::from(crc32c_parts(&[name.as_bytes()])) << 32 | u64::from(hash);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    let fraction = (f64::from((bits >> 32) as u32) + 0.5) / (f64::from(u32::MAX) + 1.0);
    f64::from(weight_of(&binding.key).unwrap_or(0)) / -fraction.ln()
}

/// The weight of a binding at a consistent-hash exchange: its key, if that is a positive integer.
pub(super) fn weight_of(key: &str) -> Option<u32> {
    key.parse().ok().filter(|it| *it > 0)
}

/// Whether a message's `headers` match the `arguments` of a binding at a headers exchange: all of them or any, as `x-match` says.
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
