//! Matches the headers of a message with the bindings of a headers exchange.
//!
//! A binding is listed under *terms*, of which each matching message has at least one. A term is a
//! hash of a header's name, with or without its value. So a message tries only the bindings that
//! share a term with it, and a collision costs only time.

use std::sync::Arc;

use fields::{Table, Value};
use records::crc::crc32c_parts;
use shared_map::SharedMap;

use super::model::{Binding, Name, parse_table};

type Term = u32;

/// The term that every message has.
const EVERY_MESSAGE: Term = 0;

/// The most terms of one binding, which bounds the index. Every message tries a binding that would
/// need more.
const TERMS_MAX: usize = 16;

/// The search for a binding's rarest term counts only so many bindings for each.
const COUNTED_BINDINGS_MAX: usize = 32;

/// The bindings of the headers exchanges, by their terms.
#[derive(Clone, Debug, Default)]
pub(super) struct HeaderIndex(SharedMap<(Term, Arc<Binding>), ()>);

/// The order of arrival decides which terms list a binding, but not where a message goes.
impl PartialEq for HeaderIndex {
    fn eq(&self, _: &HeaderIndex) -> bool {
        true
    }
}

impl HeaderIndex {
    /// Adds a binding that the index does not have.
    pub(super) fn insert(&mut self, binding: &Arc<Binding>) {
        let conditions = Conditions::of(binding);
        let terms = match conditions.quantifier {
            // Any one condition would do. The rarest keeps the lists short if all bindings share
            // another, such as the type of the message.
            Quantifier::All => {
                let rarest = conditions.terms().min_by_key(|term| {
                    let listed = self.listed_under(*term, &binding.source);
                    listed.take(COUNTED_BINDINGS_MAX).count()
                });
                vec![rarest.unwrap_or(EVERY_MESSAGE)]
            }
            Quantifier::Any if conditions.terms().count() > TERMS_MAX => vec![EVERY_MESSAGE],
            Quantifier::Any => conditions.terms().collect(),
        };
        for term in terms {
            self.0.insert((term, binding.clone()), ());
        }
    }

    /// Removes a binding, if the index has it.
    pub(super) fn remove(&mut self, binding: &Arc<Binding>) {
        for term in Conditions::of(binding).terms().chain([EVERY_MESSAGE]) {
            self.0.remove(&(term, binding.clone()));
        }
    }

    /// The bindings of the exchange `source` that may match these headers, sorted.
    pub(super) fn candidates<'a>(
        &'a self,
        source: &'a Name,
        headers: Table<'_>,
    ) -> Vec<&'a Binding> {
        let mut terms = vec![EVERY_MESSAGE];
        for (name, value) in headers {
            terms.extend([term_of(name, Value::Void), term_of(name, value)]);
        }
        terms.sort_unstable();
        terms.dedup();

        let listed = terms
            .into_iter()
            .flat_map(|term| self.listed_under(term, source));
        let mut bindings = Vec::from_iter(listed);
        bindings.sort_unstable();
        bindings.dedup();
        bindings
    }

    fn listed_under<'a>(
        &'a self,
        term: Term,
        source: &'a Name,
    ) -> impl Iterator<Item = &'a Binding> {
        self.0
            .iter_from(&|(other, binding)| (*other, &binding.source) < (term, source))
            .map(|(key, ())| key)
            .take_while(move |(other, binding)| *other == term && binding.source == *source)
            .map(|(_, binding)| &**binding)
    }
}

/// The term of a header or a condition. Equal values get the same term, whatever their encoding.
/// For the rarer types, only the name counts.
fn term_of(name: &[u8], value: Value<'_>) -> Term {
    match value {
        Value::Text(bytes) | Value::Bytes(bytes) => crc32c_parts(&[name, b"=", bytes]),
        Value::Integer(number, _) => crc32c_parts(&[name, b"=", &number.to_be_bytes()]),
        _ => crc32c_parts(&[name]),
    }
}

/// How many of a binding's conditions a message has to satisfy.
#[derive(Clone, Copy)]
enum Quantifier {
    All,
    Any,
}

/// What a binding at a headers exchange asks of a message.
#[derive(Clone, Copy)]
pub(super) struct Conditions<'a> {
    arguments: Table<'a>,
    quantifier: Quantifier,
    /// As in RabbitMQ, arguments that begin with `x-` count only in the modes `all-with-x` and
    /// `any-with-x`.
    includes_x: bool,
}

impl<'a> Conditions<'a> {
    pub(super) fn of(binding: &'a Binding) -> Conditions<'a> {
        let arguments = parse_table(&binding.arguments);
        let mode = arguments
            .get("x-match")
            .and_then(Value::as_text)
            .unwrap_or("all");
        Conditions {
            arguments,
            quantifier: if mode.starts_with("any") {
                Quantifier::Any
            } else {
                Quantifier::All
            },
            includes_x: mode.ends_with("-with-x"),
        }
    }

    /// Whether a message's headers match. A void argument asks only for the presence of a header.
    pub(super) fn are_met_by(self, headers: Table<'_>) -> bool {
        let is_satisfied = |(name, value): (&[u8], Value<'_>)| {
            { headers }.any(|(header, header_value)| {
                header == name && (value == Value::Void || value == header_value)
            })
        };
        match self.quantifier {
            Quantifier::All => self.pairs().all(is_satisfied),
            Quantifier::Any => self.pairs().any(is_satisfied),
        }
    }

    /// The name and the value of each condition.
    fn pairs(self) -> impl Iterator<Item = (&'a [u8], Value<'a>)> {
        self.arguments.filter(move |(name, _)| {
            *name != b"x-match" && (self.includes_x || !name.starts_with(b"x-"))
        })
    }

    fn terms(self) -> impl Iterator<Item = Term> {
        self.pairs().map(|(name, value)| term_of(name, value))
    }
}
