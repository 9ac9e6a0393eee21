//! Lists: search, order and pages.

use std::cmp::Ordering;

use monitor::Survey;
use schemars::JsonSchema;
use serde::Serialize;

use crate::error::{Result, invalid};
use crate::limits::PAGE_MAX;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}List")]
#[expect(missing_docs, reason = "a comment would enter the OpenAPI document")]
pub struct List<T> {
    pub items: Vec<T>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(crate) struct Page<T> {
    items: Vec<T>,
    /// The number of items on all pages.
    total: usize,
    /// When the figures were collected.
    as_of: i64,
    /// Nodes that did not answer, so that the figures are incomplete.
    missing_nodes: Vec<i32>,
}

impl<T> Page<T> {
    /// Builds the page of up to `most` items from `offset` on. Calls `row` only for those items.
    pub fn of<I>(
        survey: &Survey,
        all: &[I],
        offset: usize,
        most: Option<usize>,
        row: impl Fn(&I) -> T,
    ) -> Result<Page<T>> {
        let items = all.iter().skip(offset).take(limit(most, 100)?).map(row).collect();
        Ok(Page {
            items,
            total: all.len(),
            as_of: survey.time_ms,
            missing_nodes: survey.missing.clone(),
        })
    }
}

/// The length of a page. Fails if the caller asks for too many.
pub fn limit(asked: Option<usize>, default: usize) -> Result<usize> {
    match asked.unwrap_or(default) {
        limit @ 1..=PAGE_MAX => Ok(limit),
        _ => Err(invalid(format!("The limit must be 1 to {PAGE_MAX}."))),
    }
}

/// Tells whether a name contains the text, in any case.
pub(crate) fn containing(text: &str) -> impl Fn(&str) -> bool {
    let text = text.to_lowercase();
    move |name| text.is_empty() || name.to_lowercase().contains(&text)
}

type Order<T> = (&'static str, fn(&T, &T) -> Ordering);

/// Sorts by `FIELD`, or backwards by `-FIELD`. Equal items keep their order.
pub(crate) fn sort<T>(items: &mut [T], by: Option<&str>, orders: &[Order<T>]) -> Result<()> {
    let by = by.unwrap_or("name");
    let Some((_, order)) = orders.iter().find(|it| it.0 == by.trim_start_matches('-')) else {
        let fields: Vec<_> = orders.iter().map(|it| it.0).collect();
        return Err(invalid(format!("Sort by one of {}.", fields.join(", "))));
    };
    let is_reversed = by.starts_with('-');
    items.sort_by(|a, b| if is_reversed { order(b, a) } else { order(a, b) });
    Ok(())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}List")]
#[expect(missing_docs, reason = "a comment would enter the OpenAPI document")]
pub struct All<T> {
    pub items: Vec<T>,
}
