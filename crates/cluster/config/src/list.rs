//! Values that are lists with commas: their items, and additions and removals.

/// The items of a list value.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Adds the items of `additions` that the comma-separated `list` does not have yet.
#[must_use]
pub fn list_append(list: &str, additions: &str) -> String {
    let mut merged: Vec<&str> = items(list).collect();
    for item in items(additions) {
        if !merged.contains(&item) {
            merged.push(item);
        }
    }
    merged.join(",")
}

/// Removes the items of `removals` from the comma-separated `list`.
#[must_use]
pub fn list_subtract(list: &str, removals: &str) -> String {
    let removals: Vec<&str> = items(removals).collect();
    items(list)
        .filter(|item| !removals.contains(item))
        .collect::<Vec<_>>()
        .join(",")
}
