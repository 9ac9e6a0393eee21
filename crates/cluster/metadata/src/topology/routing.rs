//! Finds the queues for a message.
//!
//! The bindings of an exchange are sorted by key, so they serve as a trie of patterns too.

use std::collections::BTreeSet;
use std::sync::Arc;

use fields::{Properties, Table, Value};
use records::crc::crc32c_parts;

use super::header_index::Conditions;
use super::model::{
    Binding, DEFAULT_HOST, Exchange, ExchangeType, Name, SHARED_EXCHANGE, Target, parse_table,
};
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
    /// The AMQP queues that get a message published to the exchange `first`, each once. Follows
    /// exchange-to-exchange bindings and alternate exchanges, but no step that `is_allowed`
    /// rejects.
    pub fn route<'a>(
        &'a self,
        first: &'a Exchange,
        message: Envelope<'_>,
        is_allowed: &dyn Fn(Hop<'_>) -> bool,
    ) -> Vec<&'a Arc<Queue>> {
        let host = &*first.name.host;
        let mut queues = Vec::new();
        let mut visited = BTreeSet::new();
        let mut pending = Vec::new();
        let mut next = Some(first);
        while let Some(exchange) = next {
            let mut has_matched = false;
            let mut visit = |name: &'a str| {
                if let Some(exchange) = self.exchange(host, name)
                    && name != &*first.name.local
                    && visited.insert(name)
                {
                    pending.push(exchange);
                }
            };
            // The default exchange routes to the queue that each key names.
            if exchange.name.local.is_empty() {
                let keys = message
                    .keys
                    .iter()
                    .filter(|key| is_allowed(Hop::Named(key)));
                queues.extend(keys.filter_map(|key| self.queue(host, key)));
            }

            self.for_each_match(exchange, message, &mut |binding| {
                has_matched = true;
                match &binding.target {
                    _ if !is_allowed(Hop::Binding(binding)) => {}
                    Target::Queue(name) => queues.extend(self.queue(host, name)),
                    Target::Exchange(name) => visit(name),
                }
            });

            if let Some(alternate) = exchange.alternate()
                && !has_matched
                && is_allowed(Hop::Alternate(exchange))
            {
                visit(alternate);
            }
            next = pending.pop().map(|exchange| &**exchange);
        }

        queues.sort_unstable_by_key(|queue| queue.topic);
        queues.dedup_by_key(|queue| queue.topic);
        queues
    }

    /// The queues that get a message with the routing key `key` and no properties, if it is
    /// published to `amq.topic` in the default virtual host. MQTT shares that exchange with AMQP.
    ///
    /// Bindings with arguments, such as selectors, never match. No step is followed that
    /// `is_allowed` rejects.
    #[must_use]
    pub fn route_shared(
        &self,
        key: &str,
        is_allowed: &dyn Fn(Hop<'_>) -> bool,
    ) -> Vec<&Arc<Queue>> {
        let keys = &[key];
        let properties = &Properties::default();
        match self.exchange(DEFAULT_HOST, SHARED_EXCHANGE) {
            Some(exchange) => {
                let has_arguments = |hop: Hop<'_>| matches!(hop, Hop::Binding(binding) if !binding.arguments.is_empty());
                self.route(exchange, Envelope { keys, properties }, &|hop| {
                    !has_arguments(hop) && is_allowed(hop)
                })
            }
            None => Vec::new(),
        }
    }

    /// Calls `on_match` for each binding of the AMQP `exchange` that matches the message.
    fn for_each_match<'a>(
        &'a self,
        exchange: &'a Exchange,
        message: Envelope<'_>,
        on_match: &mut dyn FnMut(&'a Binding),
    ) {
        let bindings = || self.bindings_from(&exchange.name, "");
        match exchange.routing_type() {
            // The default exchange has no bindings.
            _ if exchange.name.local.is_empty() => {}
            // Only an exchange without a valid `x-delayed-type` has this routing type.
            ExchangeType::Delayed => {}
            ExchangeType::ConsistentHash => {
                let hash = routing_hash(parse_table(&exchange.arguments), message);
                let scored = bindings().map(|binding| (rendezvous_score(binding, hash), binding));
                if let Some((_, best)) = scored.max_by(|(one, _), (other, _)| one.total_cmp(other))
                {
                    on_match(best);
                }
            }
            ExchangeType::Direct => {
                message
                    .keys
                    .iter()
                    .for_each(|key| self.for_each_with_key(&exchange.name, key, on_match));
            }
            ExchangeType::Topic => message
                .keys
                .iter()
                .for_each(|key| self.for_each_matching_pattern(&exchange.name, key, on_match)),
            ExchangeType::Fanout => bindings().for_each(|binding| on_match(binding)),
            ExchangeType::Headers => {
                let headers = message.properties.headers.unwrap_or_default();
                for binding in self.by_header.candidates(&exchange.name, headers) {
                    if Conditions::of(binding).are_met_by(headers) {
                        on_match(binding);
                    }
                }
            }
        }
    }

    /// Calls `on_match` for each binding of the exchange `source` whose key is exactly `key`.
    fn for_each_with_key<'a>(
        &'a self,
        source: &'a Name,
        key: &str,
        on_match: &mut dyn FnMut(&'a Binding),
    ) {
        self.bindings_from(source, key)
            .take_while(|binding| *binding.key == *key)
            .for_each(|binding| on_match(binding));
    }

    /// Calls `on_match` for each binding of the AMQP topic exchange `source` whose pattern matches
    /// the routing key. In a pattern, `*` stands for one word and `#` for any number. The empty key
    /// has no word.
    fn for_each_matching_pattern<'a>(
        &'a self,
        source: &'a Name,
        key: &str,
        on_match: &mut dyn FnMut(&'a Binding),
    ) {
        let words: Vec<&str> = if key.is_empty() {
            Vec::new()
        } else {
            key.split('.').collect()
        };
        if words.is_empty() {
            self.for_each_with_key(source, "", on_match);
        }

        // A search through the sorted binding keys. Each entry is a prefix of longer patterns, with
        // the ascending numbers of words of the routing key that it can match.
        let mut pending = vec![(String::new(), vec![0])];
        while let Some((mut pattern, matched_counts)) = pending.pop() {
            let mut next_words: Vec<&str> = matched_counts
                .iter()
                .filter_map(|count| words.get(*count).copied())
                .chain(["*", "#"])
                .collect();
            next_words.sort_unstable();
            next_words.dedup();

            let len = pattern.len();
            for next_word in next_words {
                pattern.replace_range(len.., next_word);
                if !self.has_key_with_prefix(source, &pattern) {
                    continue;
                }

                let fits = |count: &&usize| {
                    words
                        .get(**count)
                        .is_some_and(|word| next_word == "*" || next_word == *word)
                };
                let matched_counts: Vec<usize> = match (next_word, matched_counts.first()) {
                    ("#", Some(fewest)) => (*fewest..=words.len()).collect(),
                    _ => matched_counts
                        .iter()
                        .filter(fits)
                        .map(|count| count + 1)
                        .collect(),
                };
                if matched_counts.last() == Some(&words.len()) {
                    self.for_each_with_key(source, &pattern, on_match);
                }

                pattern.push('.');
                if !matched_counts.is_empty() && self.has_key_with_prefix(source, &pattern) {
                    pending.push((pattern.clone(), matched_counts));
                }
            }
        }
    }

    /// Whether the exchange `source` has a binding whose key starts with `prefix`.
    fn has_key_with_prefix(&self, source: &Name, prefix: &str) -> bool {
        self.bindings_from(source, prefix)
            .next()
            .is_some_and(|binding| binding.key.starts_with(prefix))
    }
}

/// The hash by which a consistent-hash exchange routes a message: of the header or property that
/// its `arguments` name, or else of the routing key.
fn routing_hash(arguments: Table<'_>, Envelope { keys, properties }: Envelope<'_>) -> u32 {
    let [header, property] =
        ["hash-header", "hash-property"].map(|key| arguments.get(key).and_then(Value::as_text));
    let bytes = match (header, property) {
        (Some(name), _) => properties.header(name).and_then(Value::to_untyped_bytes),
        (_, Some("message_id")) => properties.message_id.map(Into::into),
        (_, Some("correlation_id")) => properties.correlation_id.map(Into::into),
        (_, Some(_)) => properties
            .timestamp
            .map(|timestamp| timestamp.to_be_bytes().to_vec().into()),
        _ => keys.first().map(|key| key.as_bytes().into()),
    };
    crc32c_parts(&[&bytes.unwrap_or_default()])
}

/// The score of a binding for a message with this hash, in rendezvous hashing: the highest score
/// wins. So a binding that comes or goes moves only its own part of the keys.
fn rendezvous_score(binding: &Binding, hash: u32) -> f64 {
    let (Target::Queue(name) | Target::Exchange(name)) = &binding.target;
    // The finalizer of SplitMix64, because a checksum alone would give all bindings related
    // numbers.
    let mut bits = u64::from(crc32c_parts(&[name.as_bytes()])) << 32 | u64::from(hash);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    // A number between 0 and 1, both excluded. The formula below makes a binding's chance to win
    // proportional to its weight.
    let fraction = (f64::from((bits >> 32) as u32) + 0.5) / (f64::from(u32::MAX) + 1.0);
    f64::from(weight_of(&binding.key).unwrap_or(0)) / -fraction.ln()
}

/// The weight of a binding at a consistent-hash exchange: its key, if that is a positive integer.
pub(super) fn weight_of(key: &str) -> Option<u32> {
    key.parse().ok().filter(|weight| *weight > 0)
}
