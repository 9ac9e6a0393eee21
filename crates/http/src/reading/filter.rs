//! Selects records. The language has no loops or functions, so the cost of a record is linear in
//! its size.

mod parse;
pub(crate) mod tree;

use std::cmp::Ordering;

use self::tree::{Field, Filter, Predicate};
use super::decoding::{DecodedRecord, Decoder};
use super::record::{Record, RecordView};
use crate::error::Result;

/// A filter, and the schemas that make records readable for it.
pub(crate) struct DecodingFilter {
    pub filter: Filter,
    pub decoder: Box<dyn Decoder>,
}

impl DecodingFilter {
    /// The record in its JSON form, if it matches. It may wait for the schema registry, so it has
    /// to run on a blocking thread.
    pub fn select(&self, view: &RecordView<'_>) -> Option<Record> {
        // A filter that does not depend on schemas can reject a record before it is decoded.
        if !self.filter.depends_on_schema() && !self.filter.matches(view, &DecodedRecord::default())
        {
            return None;
        }
        let decoded = self.decoder.decode((view.key, view.value, view.headers));
        self.filter
            .matches(view, &decoded)
            .then(|| view.to_record(decoded))
    }
}

impl Filter {
    /// Builds the filter that requires all three parameters of a request: an exact key, a text
    /// anywhere, and an expression.
    pub fn new(
        key: Option<String>,
        contains: Option<&str>,
        expression: Option<&str>,
    ) -> Result<Filter> {
        // An empty JSON path stands for all bytes of the key.
        let key = key.map(|key| {
            Filter::Test(
                Field::Key(Vec::new()),
                Predicate::Text(Ordering::is_eq, key),
            )
        });
        let contains = contains
            .filter(|text| !text.is_empty())
            .map(|text| Filter::Anywhere(text.to_lowercase()));
        let expression = expression
            .filter(|text| !text.trim().is_empty())
            .map(parse::parse_filter)
            .transpose()?;
        Ok(Filter::All(
            [key, contains, expression].into_iter().flatten().collect(),
        ))
    }
}

#[cfg(test)]
mod tests;
