//! The parameters `columns` and `sort`. Both name fields, with dots between the levels.

use std::cmp::Ordering;

use serde_json::{Value as Json, json};

fn field_at_path<'a>(entry: &'a Json, path: &str) -> &'a Json {
    path.split('.').fold(entry, |value, name| &value[name])
}

/// Keeps only the fields that `columns` lists, in an entry or in each entry of a list. `columns`
/// has dotted paths, separated by commas. If it is empty, all fields stay.
pub(super) fn select_columns(value: Json, columns: &str) -> Json {
    match value {
        _ if columns.is_empty() => value,
        Json::Array(entries) => entries
            .into_iter()
            .map(|entry| select_columns(entry, columns))
            .collect(),
        entry => {
            let mut selected = json!({});
            for path in columns.split(',').map(str::trim) {
                let value = field_at_path(&entry, path);
                if !value.is_null() {
                    *path
                        .split('.')
                        .fold(&mut selected, |parent, name| &mut parent[name]) = value.clone();
                }
            }
            selected
        }
    }
}

/// Sorts entries by the field at a dotted path. Entries without the field come first.
pub(super) fn sort_by_field(entries: &mut [Json], path: &str) {
    entries
        .sort_by(|one, other| compare_json(field_at_path(one, path), field_at_path(other, path)));
}

/// Orders JSON values by number, then by string, then by boolean. A missing value comes first.
fn compare_json(one: &Json, other: &Json) -> Ordering {
    let number = |value: &Json| value.as_f64().unwrap_or(f64::NEG_INFINITY);
    number(one)
        .total_cmp(&number(other))
        .then_with(|| one.as_str().cmp(&other.as_str()))
        .then_with(|| one.as_bool().cmp(&other.as_bool()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_keep_their_levels_and_invent_nothing() {
        let queue =
            json!({ "name": "a", "vhost": "/", "stats": { "ack": 1, "details": { "rate": 2 } } });

        let kept = select_columns(
            json!([queue]),
            "name, stats.details.rate,name.x,missing.too,",
        );

        assert_eq!(
            kept,
            json!([{ "name": "a", "stats": { "details": { "rate": 2 } } }])
        );
    }

    #[test]
    fn numbers_are_sorted_as_numbers() {
        let mut queues = [json!({ "n": 10 }), json!({ "n": 9.5 }), json!({})];

        sort_by_field(&mut queues, "n");

        assert_eq!(queues, [json!({}), json!({ "n": 9.5 }), json!({ "n": 10 })]);
    }
}
