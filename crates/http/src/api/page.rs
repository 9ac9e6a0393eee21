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
    /// Builds the page of up to `requested_limit` items (100 by default) from `offset` on. Calls
    /// `to_row` only for those items. The page also says when the cluster's `stats` were collected,
    /// and which nodes are missing from them.
    pub fn build<I>(
        stats: &Survey,
        all_items: &[I],
        offset: usize,
        requested_limit: Option<usize>,
        to_row: impl Fn(&I) -> T,
    ) -> Result<Page<T>> {
        let items = all_items
            .iter()
            .skip(offset)
            .take(page_limit(requested_limit, 100)?)
            .map(to_row)
            .collect();
        Ok(Page {
            items,
            total: all_items.len(),
            as_of: stats.time_ms,
            missing_nodes: stats.missing_nodes.clone(),
        })
    }
}

/// The length of a page: `requested`, or else `default`. Fails if it is 0 or too large.
pub fn page_limit(requested: Option<usize>, default: usize) -> Result<usize> {
    match requested.unwrap_or(default) {
        limit @ 1..=PAGE_MAX => Ok(limit),
        _ => Err(invalid(format!("The limit must be 1 to {PAGE_MAX}."))),
    }
}

/// Returns a predicate for whether a name contains `text`, ignoring case.
pub(crate) fn name_matcher(text: &str) -> impl Fn(&str) -> bool {
    let text = text.to_lowercase();
    move |name| text.is_empty() || name.to_lowercase().contains(&text)
}

/// A field name, and how to compare two items by it.
type SortField<T> = (&'static str, fn(&T, &T) -> Ordering);

/// Sorts by the one of `fields` that `sort_by` names: `FIELD`, or `-FIELD` for backwards. The
/// default is `name`. Equal items keep their order.
pub(crate) fn sort<T>(
    items: &mut [T],
    sort_by: Option<&str>,
    fields: &[SortField<T>],
) -> Result<()> {
    let sort_by = sort_by.unwrap_or("name");
    let Some((_, compare)) = fields
        .iter()
        .find(|(name, _)| *name == sort_by.trim_start_matches('-'))
    else {
        let names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
        return Err(invalid(format!("Sort by one of {}.", names.join(", "))));
    };
    let is_reversed = sort_by.starts_with('-');
    items.sort_by(|a, b| {
        if is_reversed {
            compare(b, a)
        } else {
            compare(a, b)
        }
    });
    Ok(())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}List")]
#[expect(missing_docs, reason = "a comment would enter the OpenAPI document")]
pub struct All<T> {
    pub items: Vec<T>,
}
