//! What callers send, as JSON has it, and its checks. The comments become part of the OpenAPI
//! document.

use std::collections::BTreeMap;

use ledger::limits::DAY_MS;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use templates::{FieldError, check_line};

use crate::failure::{NotifyResult, invalid};

/// A user's id, an item, or an id at WeChat.
const ID_BYTES_MAX: usize = 128;
const PAGE_BYTES_MAX: usize = 1024;
/// More than a year, for yearly reminders.
const SCHEDULE_AHEAD_MS_MAX: i64 = 400 * DAY_MS;
/// Enough for all retries of a webhook.
const DEFAULT_TTL_MS: i64 = 2 * DAY_MS;

/// The values by the names of their fields. They stay raw JSON, so that a number keeps its digits.
pub type Data = BTreeMap<String, Box<RawValue>>;

/// Milliseconds since 1970, or a date with its zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(
    untagged,
    expecting = "a time must be whole milliseconds since 1970, or a date with its zone"
)]
pub enum Moment {
    /// Milliseconds since 1970.
    Ms(i64),
    /// Such as `2027-01-11T14:45:00+01:00`.
    Date(String),
}

/// A message for one user, or for all who have subscribed to an item.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "NewNotice")
)]
#[serde(deny_unknown_fields)]
pub struct Sending {
    /// The user's id. A broadcast has none.
    pub user: Option<String>,
    /// The template's name.
    pub template: String,
    /// The template's version. The default is the current one.
    pub version: Option<u32>,
    /// The item that the message is about.
    pub item: Option<String>,
    /// A value for each field: a text, a number or `{"value": ...}`.
    #[serde(default)]
    #[cfg_attr(
        feature = "http",
        schemars(with = "BTreeMap<String, serde_json::Value>")
    )]
    pub data: Data,
    /// What a tap opens: a path, or an http or https URL.
    pub page: Option<String>,
    /// When it is due. The default is now.
    pub at: Option<Moment>,
    /// When it is due, counted from now.
    pub delay_ms: Option<u64>,
    /// When the message expires and is no longer sent. The default is two days after it is due.
    pub expires_at: Option<Moment>,
    /// When it expires, counted from when it is due.
    pub expires_in_ms: Option<u64>,
    /// Replaces the template's channels.
    pub channels: Option<Vec<String>>,
}

/// The data for a preview.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "NoticeData")
)]
#[serde(deny_unknown_fields)]
#[cfg(feature = "http")]
pub struct Content {
    /// A value for each field.
    #[serde(default)]
    #[cfg_attr(
        feature = "http",
        schemars(with = "BTreeMap<String, serde_json::Value>")
    )]
    pub data: Data,
}

/// Which waiting messages to cancel.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "NoticeCancellation")
)]
#[serde(deny_unknown_fields)]
pub struct Cancel {
    /// Their template.
    pub template: String,
    /// Their item. The default is any.
    pub item: Option<String>,
    /// Their user.
    pub user: Option<String>,
    /// Required if `user` is omitted, so that omitting the user by mistake cancels nothing.
    #[serde(default)]
    pub all_users: bool,
}

/// A user's answers for up to three templates of one kind.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "PromptAnswers")
)]
#[serde(deny_unknown_fields)]
pub struct Prompted {
    /// The accepted templates.
    #[serde(default)]
    pub accept: Vec<String>,
    /// The rejected templates.
    #[serde(default)]
    pub reject: Vec<String>,
    /// What the user subscribes to.
    pub item: Option<String>,
    /// Whether to save the answers for later prompts.
    #[serde(default)]
    pub always: bool,
}

/// Where channels reach a user.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Contact {
    /// The email address.
    pub email: Option<String>,
    /// The id at WeChat. The default is the user's id.
    pub openid: Option<String>,
}

/// Fails unless `id` is usable as a user's id or an item: one short line that a URL can name.
/// `what` names it in the error.
pub(crate) fn check_id(what: &str, id: &str) -> NotifyResult<()> {
    check_line(what, id, usize::MAX).map_err(invalid)?;
    match id {
        // A URL cannot name them, so nobody could export or erase such a user.
        "." | ".." => Err(invalid(format_args!("{what} must not be '{id}'."))),
        _ if id.len() > ID_BYTES_MAX => Err(invalid(format_args!(
            "{what} has more than {ID_BYTES_MAX} bytes."
        ))),
        _ => Ok(()),
    }
}

pub(crate) fn check_item(item: Option<&String>) -> NotifyResult<()> {
    item.map_or(Ok(()), |item| check_id("The item", item))
}

/// Fails unless `page` is a path or an http or https URL. It must not run a script where an inbox
/// shows it as a link.
pub(crate) fn check_page(page: &str) -> NotifyResult<()> {
    check_line("The page", page, usize::MAX).map_err(invalid)?;
    let scheme = page
        .split(['/', '?', '#'])
        .next()
        .and_then(|prefix| prefix.split_once(':'))
        .map(|(scheme, _)| scheme.to_ascii_lowercase());
    match scheme.as_deref() {
        _ if page.len() > PAGE_BYTES_MAX => Err(invalid(format_args!(
            "The page has more than {PAGE_BYTES_MAX} bytes."
        ))),
        // A browser would take these for another host.
        None if page.trim_start().replace('\\', "/").starts_with("//") => {
            Err(invalid("A path must not begin with two slashes."))
        }
        None | Some("http" | "https") => Ok(()),
        Some(_) => Err(invalid("The page must be a path, or an http or https URL.")),
    }
}

/// Converts the values of a message to texts. Each must be a text, a number or `{"value": ...}`.
pub(crate) fn values_as_text(data: &Data) -> Result<BTreeMap<String, String>, FieldError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Wrapped<'a> {
        #[serde(borrow)]
        value: &'a RawValue,
    }

    let text = |json: &str| {
        let json = if json.starts_with('{') {
            serde_json::from_str::<Wrapped<'_>>(json).ok()?.value.get()
        } else {
            json
        };
        if json.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
            Some(json.to_owned())
        } else {
            serde_json::from_str(json).ok()
        }
    };

    let bad_field = |name| {
        FieldError::for_field(
            name,
            r#"Its value must be a text, a number or {"value": ...}."#,
        )
    };
    data.iter()
        .map(|(name, value)| {
            Ok((
                name.clone(),
                text(value.get()).ok_or_else(|| bad_field(name))?,
            ))
        })
        .collect()
}

/// Resolves a time that a request gives either as an absolute `moment`, or as `after_ms` after
/// `base`, to milliseconds since 1970. `None` if it gives neither. `names` names the two fields for
/// an error.
fn resolve_time(
    names: &str,
    moment: Option<&Moment>,
    after_ms: Option<u64>,
    base: i64,
) -> NotifyResult<Option<i64>> {
    match (moment, after_ms) {
        (Some(_), Some(_)) => Err(invalid(format_args!("Give only one of {names}."))),
        (Some(Moment::Ms(ms)), None) => forms::time::check_plausible_ms(*ms)
            .map(Some)
            .map_err(invalid),
        (Some(Moment::Date(text)), None) => {
            let ms = match text.trim().parse() {
                Ok(ms) => forms::time::check_plausible_ms(ms),
                Err(_) => forms::time::parse_record_date(text),
            };
            ms.map(Some).map_err(invalid)
        }
        (None, after_ms) => Ok(after_ms.map(|delay_ms| base.saturating_add_unsigned(delay_ms))),
    }
}

impl Sending {
    /// When the message is due, and when it expires, in milliseconds since 1970. Fails if it would
    /// expire before then or has expired, or if a time is too far ahead.
    pub(crate) fn due_and_expiry(&self, now: i64) -> NotifyResult<(i64, i64)> {
        let due =
            resolve_time("at and delay_ms", self.at.as_ref(), self.delay_ms, now)?.unwrap_or(now);
        let expires = resolve_time(
            "expires_at and expires_in_ms",
            self.expires_at.as_ref(),
            self.expires_in_ms,
            due,
        )?;
        match expires.unwrap_or(due.saturating_add(DEFAULT_TTL_MS)) {
            _ if due > now + SCHEDULE_AHEAD_MS_MAX => {
                Err(invalid("A message is due within 400 days."))
            }
            expires if expires <= due => Err(invalid("The message would expire before it is due.")),
            expires if expires <= now => Err(invalid(
                "The message has expired already: its times lie in the past.",
            )),
            expires if expires > due + SCHEDULE_AHEAD_MS_MAX => Err(invalid(
                "A message expires within 400 days after it is due.",
            )),
            expires => Ok((due, expires)),
        }
    }

    /// A hash of this request to send a notification. It tells a retry from another request that
    /// reuses the idempotency key. `data` is the request's values as text.
    ///
    /// It hashes the times as they were given, and leaves out the template's version, so that a
    /// later retry has the same hash.
    pub(crate) fn fingerprint(&self, data: &BTreeMap<String, String>) -> [u8; 8] {
        let Sending {
            user: _,
            version: _,
            data: _,
            template,
            item,
            page,
            at,
            delay_ms,
            expires_at,
            expires_in_ms,
            channels,
        } = self;
        let content = (
            template,
            item,
            data,
            page,
            at,
            delay_ms,
            expires_at,
            expires_in_ms,
            channels,
        );
        ledger::digest(&[&serde_json::to_vec(&content).unwrap_or_default()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_cannot_name_a_script() {
        for page in ["pages/a?at=15:00", "/a:b", "HTTPS://school.test/a", "#a:b"] {
            assert!(check_page(page).is_ok(), "{page}");
        }
        for page in [
            "javascript:a()",
            " JavaScript:a()",
            "java\tscript:a()",
            "data:text/html,a",
            "",
            "//a.test",
            "/\\a.test",
        ] {
            assert!(check_page(page).is_err(), "{page}");
        }
    }

    #[test]
    fn a_number_keeps_its_digits() {
        let read = |json: &str| {
            values_as_text(&serde_json::from_str(&format!(r#"{{"a": {json} }}"#)).unwrap())
                .ok()?
                .remove("a")
        };
        for (json, text) in [
            ("12.50", "12.50"),
            (
                r#"{"value": 420000123420261227123456789}"#,
                "420000123420261227123456789",
            ),
            (r#""\u00e4""#, "ä"),
        ] {
            assert_eq!(read(json).as_deref(), Some(text));
        }
        assert_eq!(
            ["null", "[1]", r#"{"value": {"value": 1}}"#].map(read),
            [None, None, None]
        );
    }

    #[test]
    fn times_in_another_unit_or_without_a_zone_are_refused() {
        const NOW: i64 = 1_800_000_000_000;
        let times = |rest: &str| {
            let sending: Sending =
                serde_json::from_str(&format!(r#"{{"template": "t", {rest}}}"#)).unwrap();
            sending
                .due_and_expiry(NOW)
                .ok()
                .map(|(due, expires)| (due - NOW, expires - NOW))
        };
        assert_eq!(times(r#""delay_ms": 5, "expires_in_ms": 7"#), Some((5, 12)));
        assert_eq!(
            times(r#""at": "2027-01-15T09:00:01+01:00""#),
            Some((1000, 1000 + DEFAULT_TTL_MS))
        );

        for rest in [
            r#""at": 1800000000"#,
            r#""at": "2027-01-15T09:00""#,
            r#""at": 0"#,
            r#""delay_ms": 18446744073709551615"#,
            r#""expires_in_ms": 0"#,
        ] {
            assert_eq!(times(rest), None, "{rest}");
        }
    }
}
