//! Values that are lists with commas: their items, and additions and removals.

/// The items of a list value.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Adds the items of `more` that `list` does not have yet.
#[must_use]
pub fn list_append(list: &str, more: &str) -> String {
    let mut all: Vec<&str> = items(list).collect();
    for item in items(more) {
        if !all.contains(&item) {
            all.push(item);
        }
    }
    all.join(",")
}

/// Removes the items of `less` from `list`.
#[must_use]
pub fn list_subtract(list: &str, less: &str) -> String {
    let less: Vec<&str> = items(less).collect();
    items(list).filter(|item| !less.contains(item)).collect::<Vec<_>>().join(",")
}
