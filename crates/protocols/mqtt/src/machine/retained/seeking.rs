//! Tells a walk through sorted MQTT topics how far it may jump.

/// Takes a `name` that `filter` does not select. Returns a text that sorts after it, but not after
/// any later name that the filter selects. `None` if there can be no such name.
pub(super) fn next_possible_match(filter: &str, name: &str) -> Option<String> {
    // A leading wildcard selects no name that begins with `$`, and `%` is the next character.
    if name.starts_with('$') && filter.starts_with(['+', '#']) {
        return Some("%".to_owned());
    }

    // The beginning of `name` that fits the filter so far, with its final slash.
    let mut parent = "";
    // The beginning of `name` up to the end of the last level that a `+` has taken.
    let mut last_wildcard = None;
    let mut filter_levels = filter.split('/').peekable();
    while let Some(filter_level) = filter_levels.next() {
        let rest = &name[parent.len()..];
        let name_level = rest.split('/').next().unwrap_or_default();
        let has_more_levels = name_level.len() < rest.len();
        let level = if filter_level == "+" {
            name_level
        } else {
            filter_level
        };

        // A match is this level itself, or lies below it.
        if rest < level {
            return Some([parent, level].concat());
        }
        let level_end = parent.len() + name_level.len();
        if filter_level == "+" {
            last_wildcard = Some(&name[..level_end]);
        }
        if name_level == level && has_more_levels {
            parent = &name[..=level_end];
            continue;
        }

        if filter_level == "+" {
            // Other values, such as `a-1`, sort between `a` and `a/`. So nothing can be skipped.
            return Some([name, "\0"].concat());
        }
        let first_below = [parent, level, "/"].concat();
        if filter_levels.peek().is_some() && *name < *first_below {
            return Some(first_below);
        }
        break;
    }

    // Nothing more matches below that value of the `+`. `0` is the character after `/`.
    last_wildcard.map(|path| [path, "0"].concat())
}

#[cfg(test)]
mod tests {
    use super::next_possible_match;

    /// All texts of one to three of these levels, sorted.
    fn paths(levels: &[&str]) -> Vec<String> {
        let mut paths = Vec::new();
        for first in levels {
            paths.push((*first).to_owned());
            for second in levels {
                paths.push(format!("{first}/{second}"));
                paths.extend(
                    levels
                        .iter()
                        .map(|third| format!("{first}/{second}/{third}")),
                );
            }
        }
        paths.sort();
        paths
    }

    #[test]
    fn a_jump_leads_forward_and_passes_no_match() {
        // `-` sorts before the slash, and `0` right after it.
        let all_names = paths(&["", "$a", "a", "a-", "a0", "é"]);
        let filters = paths(&["", "$a", "a", "a-", "+", "#"]);
        for filter in filters
            .iter()
            .filter(|filter| names::is_valid_filter(filter))
        {
            let mut next_match = None::<&String>;
            for name in all_names.iter().rev() {
                if names::matches(filter, name) {
                    next_match = Some(name);
                    continue;
                }

                let is_right = match next_possible_match(filter, name) {
                    Some(target) => *name < target && next_match.is_none_or(|next| target <= *next),
                    None => next_match.is_none(),
                };
                assert!(is_right, "{filter:?} at {name:?}, before {next_match:?}");
            }
        }
    }
}
