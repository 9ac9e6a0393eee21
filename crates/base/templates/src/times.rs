//! Checks the values of the types `time` and `date`. They stay text, so they need no zone.

/// The longest value: two moments with seconds, in Chinese, with spaces around the `~`.
const BYTES_MAX: usize = 64;
/// For a date without a year, which may be 29 February.
const LEAP_YEAR: u32 = 2000;

/// Whether a text is a moment, or two that `~` joins. Only the first one `needs_date`.
pub(crate) fn is_valid(text: &str, needs_date: bool) -> bool {
    text.len() <= BYTES_MAX
        && match text.split_once(['~', '～']) {
            Some((from, to)) => is_moment(from.trim(), needs_date) && is_moment(to.trim(), false),
            None => is_moment(text.trim(), needs_date),
        }
}

fn is_moment(text: &str, needs_date: bool) -> bool {
    match after_date(text) {
        Some(rest) => rest.is_empty() || is_clock(rest.trim_start_matches([' ', 'T'])),
        None => !needs_date && is_clock(text),
    }
}

/// Parses the date at the start of a text, and returns what follows it. `None` if there is no valid date. A date may lack its year or
/// its day.
fn after_date(text: &str) -> Option<&str> {
    let (first, rest) = number(text, 4)?;
    let is_year = first >= 1000;
    let plain = ['-', '/', '.'].into_iter().find(|it| rest.starts_with(*it));
    let (marks, end) = plain.map_or((['年', '月'], "日"), |it| ([it; 2], ""));
    let (year, (month, rest)) = if is_year {
        (first, number(rest.strip_prefix(marks[0])?, 2)?)
    } else {
        (LEAP_YEAR, number(text, 2)?)
    };
    let Some((day, rest)) = rest.strip_prefix(marks[1]).and_then(|it| number(it, 2)) else {
        let is_whole = rest == if plain.is_some() { "" } else { "月" };
        return (is_year && is_whole && (1..=12).contains(&month)).then_some("");
    };

    let days = match month {
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return None,
    };
    if (1..=days).contains(&day) { rest.strip_prefix(end) } else { None }
}

/// Whether a text is a time of day such as `15:01` or `15:01:30`.
fn is_clock(text: &str) -> bool {
    let parts = Vec::from_iter(text.split(':'));
    let is_below =
        |part: &str, limit| number(part, 2).is_some_and(|(it, rest)| it < limit && rest.is_empty());
    match parts.split_first() {
        Some((hour, rest @ ([_] | [_, _]))) => {
            is_below(hour, 24) && rest.iter().all(|it| it.len() == 2 && is_below(it, 60))
        }
        _ => false,
    }
}

/// The number at the start of a text, and the rest.
fn number(text: &str, digits_max: usize) -> Option<(u32, &str)> {
    let (digits, rest) =
        text.split_at_checked(text.bytes().take_while(u8::is_ascii_digit).count())?;
    if digits.len() > digits_max {
        return None;
    }
    Some((digits.parse().ok()?, rest))
}
