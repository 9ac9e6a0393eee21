//! Checks the values of the types `time` and `date`. They stay text, so they need no zone.

/// The longest value: two moments with seconds, in Chinese, with spaces around the `~`.
const BYTES_MAX: usize = 64;
/// For a date without a year, which may be 29 February.
const LEAP_YEAR: u32 = 2000;

/// Whether a text is a date or time, or a range of two that `~` joins.
pub(crate) fn is_valid(text: &str, date: DatePart) -> bool {
    text.len() <= BYTES_MAX
        && match text.split_once(['~', '～']) {
            // The end of a range never needs a date.
            Some((from, to)) => {
                is_date_or_time(from.trim(), date) && is_date_or_time(to.trim(), DatePart::Optional)
            }
            None => is_date_or_time(text.trim(), date),
        }
}

/// Whether a time of day alone is enough.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DatePart {
    Required,
    Optional,
}

fn is_date_or_time(text: &str, date: DatePart) -> bool {
    match strip_date(text) {
        Some(rest) => rest.is_empty() || is_time_of_day(rest.trim_start_matches([' ', 'T'])),
        None => date == DatePart::Optional && is_time_of_day(text),
    }
}

/// Parses the date at the start of a text, such as `2026-10-01` or the Chinese `2026年10月1日`, and
/// returns what follows it. Returns `None` if there is no valid date. A date may lack its year or
/// its day.
fn strip_date(text: &str) -> Option<&str> {
    let (first, rest) = parse_leading_number(text, 4)?;
    let is_year = first >= 1000;
    let ascii_separator = ['-', '/', '.']
        .into_iter()
        .find(|separator| rest.starts_with(*separator));
    let (separators, day_suffix) =
        ascii_separator.map_or((['年', '月'], "日"), |separator| ([separator; 2], ""));
    let (year, (month, rest)) = if is_year {
        (
            first,
            parse_leading_number(rest.strip_prefix(separators[0])?, 2)?,
        )
    } else {
        // Without a year, 29 February has to be valid.
        (LEAP_YEAR, parse_leading_number(text, 2)?)
    };
    let Some((day, rest)) = rest
        .strip_prefix(separators[1])
        .and_then(|rest| parse_leading_number(rest, 2))
    else {
        let ends_after_month = rest == if ascii_separator.is_some() { "" } else { "月" };
        return (is_year && ends_after_month && (1..=12).contains(&month)).then_some("");
    };

    let days_in_month = match month {
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return None,
    };
    if (1..=days_in_month).contains(&day) {
        rest.strip_prefix(day_suffix)
    } else {
        None
    }
}

/// Whether a text is a time of day such as `15:01` or `15:01:30`.
fn is_time_of_day(text: &str) -> bool {
    let parts = Vec::from_iter(text.split(':'));
    let is_below = |part: &str, limit| {
        parse_leading_number(part, 2).is_some_and(|(value, rest)| value < limit && rest.is_empty())
    };
    match parts.split_first() {
        Some((hour, rest @ ([_] | [_, _]))) => {
            is_below(hour, 24)
                && rest
                    .iter()
                    .all(|part| part.len() == 2 && is_below(part, 60))
        }
        _ => false,
    }
}

/// The number at the start of a text, and the rest.
fn parse_leading_number(text: &str, digits_max: usize) -> Option<(u32, &str)> {
    let (digits, rest) =
        text.split_at_checked(text.bytes().take_while(u8::is_ascii_digit).count())?;
    if digits.len() > digits_max {
        return None;
    }
    Some((digits.parse().ok()?, rest))
}
