//! Selects records. The language has no loops or functions, so the cost of a record is linear in its size.

mod parse;
pub(crate) mod tree;

use std::cmp::Ordering;

use self::tree::{Field, Filter, Test};
use super::decoding::{Decoded, Decoder};
use super::record::{Record, RecordView};
use crate::error::Result;

/// A filter, and the schemas that make records readable for it.
pub(crate) struct Selector {
    pub filter: Filter,
    pub decoder: Box<dyn Decoder>,
}

impl Selector {
    /// The record, if it matches. It has to run on a worker.
    pub fn select(&self, view: &RecordView<'_>) -> Option<Record> {
        if !self.filter.reads_decoded() && !self.filter.matches(view, &Decoded::default()) {
            return None;
        }
        let decoded = self.decoder.decode((view.key, view.value, view.headers));
        self.filter.matches(view, &decoded).then(|| view.to_record(decoded))
    }
}

impl Filter {
    /// Builds the filter that requires all three parameters of a request: an exact key, a text anywhere, and an expression.
    pub fn new(
        key: Option<String>,
        contains: Option<&str>,
        expression: Option<&str>,
    ) -> Result<Filter> {
        let key =
            key.map(|key| Filter::Test(Field::Key(Vec::new()), Test::Text(Ordering::is_eq, key)));
        let contains =
            contains.filter(|it| !it.is_empty()).map(|it| Filter::Anywhere(it.to_lowercase()));
        let expression =
            expression.filter(|it| !it.trim().is_empty()).map(parse::parse).transpose()?;
        Ok(Filter::All([key, contains, expression].into_iter().flatten().collect()))
    }
}

#[cfg(test)]
mod tests;
