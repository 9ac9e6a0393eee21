//! Types and parsers for argument values.

use std::str::FromStr;

use clap::ValueEnum;
use client::{Isolation, RecordHeader};
use jiff::{SignedDuration, Timestamp, civil, tz::TimeZone};
use records::Codec;

use crate::units;

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// For people.
    #[default]
    #[value(aliases = ["text", "TABLE"])]
    Table,
    /// For programs.
    #[value(alias = "JSON")]
    Json,
}

/// Parses the name of a compression codec, ignoring case.
pub(crate) fn parse_codec(text: &str) -> Result<Codec, String> {
    text.trim()
        .to_lowercase()
        .parse()
        .map_err(|error: records::CodecError| error.to_string())
}

/// Replaces the escapes `\t`, `\r`, `\0`, `\\` and the one for a line feed in a command-line
/// argument, such as a key separator. Fails for any other escape.
pub(crate) fn unescape(text: &str) -> Result<String, String> {
    // A single backslash is not an escape.
    if text == "\\" {
        return Ok(text.to_owned());
    }

    let mut unescaped = String::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            unescaped.push(character);
            continue;
        }
        unescaped.push(match characters.next() {
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('0') => '\0',
            Some('\\') => '\\',
            Some(other) => {
                return Err(format!(
                    "'\\{other}' is not understood; write \\t for a tab and \\\\ for a backslash"
                ));
            }
            None => return Err("for a backslash at the end write \\\\".to_owned()),
        });
    }
    Ok(unescaped)
}

/// Parses the text between the key and the value in a line of input. It cannot contain a line feed.
pub(crate) fn parse_line_separator(text: &str) -> Result<String, String> {
    match unescape(text)? {
        text if text.contains('\n') => {
            Err("a line ends there, so it cannot separate key and value".to_owned())
        }
        text => Ok(text),
    }
}

/// A setting that the user gives as `KEY=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfigAssignment {
    pub(crate) key: String,
    pub(crate) value: String,
    /// The original text, if it was a duration or size with a unit.
    pub(crate) original_value: Option<String>,
}

impl FromStr for ConfigAssignment {
    type Err = String;

    /// Parses `KEY=VALUE`. A value with a unit, such as `7d`, becomes the plain number that the
    /// setting takes, and the original text is kept for display.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.trim().is_empty() => {
                let key = key.trim().to_owned();
                let value = value.trim().to_owned();
                Ok(match convert_to_setting_unit(&key, &value)? {
                    Some(converted) => ConfigAssignment {
                        key,
                        value: converted,
                        original_value: Some(value),
                    },
                    None => ConfigAssignment {
                        key,
                        value,
                        original_value: None,
                    },
                })
            }
            _ => Err("a setting is given as KEY=VALUE".to_owned()),
        }
    }
}

/// Converts a value with a unit, such as `7d` or `1GiB`, to the milliseconds or bytes that the
/// setting `key` takes. Returns `None` if there is nothing to convert.
fn convert_to_setting_unit(key: &str, value: &str) -> Result<Option<String>, String> {
    let number = if key.ends_with(".ms") {
        units::parse_duration(value).and_then(|duration| i64::try_from(duration.as_millis()).ok())
    } else if key.ends_with(".bytes") {
        units::parse_bytes(value).transpose()?
    } else {
        None
    };
    Ok(number.map(|number| number.to_string()))
}

/// A position in a partition, as the user gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// The log start offset.
    Start,
    /// The log end offset.
    End,
    /// An offset.
    Offset(i64),
    /// The first record with at least this timestamp.
    Time(Timestamp),
    /// The first record of at most this age.
    Age(SignedDuration),
}

impl FromStr for Position {
    type Err = String;

    /// Parses a position in a partition: `start`, `end`, a Unix time after `@`, an offset, a date
    /// or time, or an age such as `15m`.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        match text.to_lowercase().as_str() {
            "start" | "beginning" | "earliest" => return Ok(Position::Start),
            "end" | "latest" => return Ok(Position::End),
            _ => {}
        }

        if let Some(Ok(unix_time)) = text.strip_prefix('@').map(str::parse) {
            let time = forms::time::from_seconds_or_ms(unix_time).map(Timestamp::from_millisecond);
            return time
                .and_then(Result::ok)
                .map(Position::Time)
                .ok_or_else(|| {
                    format!(
                        "{unix_time} is not a recent time in seconds or milliseconds since 1970"
                    )
                });
        }

        match text.parse::<i64>() {
            Ok(_) if text.starts_with('+') => {
                return Err(
                    "only 'group seek' takes a distance; write an offset without +".to_owned(),
                );
            }
            Ok(offset @ 0..) => return Ok(Position::Offset(offset)),
            Ok(_) => return Err("an offset is 0 or more".to_owned()),
            Err(_) => {}
        }

        let text = text.strip_prefix('@').unwrap_or(text);
        if let Ok(time) = text.parse::<Timestamp>() {
            return Ok(Position::Time(time));
        }

        let local_time = text.parse::<civil::DateTime>().ok();
        let midnight = || text.parse::<civil::Date>().ok().map(civil::DateTime::from);
        if let Some(local_time) = local_time.or_else(midnight) {
            return local_time
                .to_zoned_datetime(local_time_zone()?)
                .map(|zoned| Position::Time(zoned.timestamp()))
                .map_err(|error| error.to_string());
        }

        if text.starts_with('+') {
            return Err("an age counts back from now; write it without +".to_owned());
        }

        match units::parse_duration(text.trim_end_matches("ago")) {
            Some(age) if !age.is_negative() => Ok(Position::Age(age)),
            _ => Err(
                "give start, end, an offset, a time (2026-01-31T12:00:00Z, local without zone, or \
                 @1769860800 in seconds since 1970) or how long ago (15m, 2h30m, 7d)"
                    .to_owned(),
            ),
        }
    }
}

/// The machine's time zone, or UTC if it has none. Fails if `TZ` names a zone that the machine does
/// not know.
fn local_time_zone() -> Result<TimeZone, String> {
    TimeZone::try_system().or_else(|_| match std::env::var("TZ") {
        Ok(name) if !["", "UTC", "Etc/UTC"].contains(&&*name) => Err(format!(
            "this machine does not know the zone TZ={name}; add an offset such as +08:00"
        )),
        _ => Ok(TimeZone::UTC),
    })
}

impl Position {
    /// Converts a time or an age to a Unix timestamp in milliseconds. Returns `None` for the
    /// positions that are offsets.
    pub(crate) fn timestamp_ms(self, now_ms: i64) -> Option<i64> {
        match self {
            Position::Time(time) => Some(time.as_millisecond()),
            Position::Age(ago) => {
                Some(now_ms.saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)))
            }
            Position::Start | Position::End | Position::Offset(_) => None,
        }
    }
}

/// Where `group seek` moves the offsets of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeekTarget {
    /// To a position.
    Absolute(Position),
    /// Forward or back by this many offsets from the committed offset.
    Relative(i64),
}

impl FromStr for SeekTarget {
    type Err = String;

    /// Parses a signed distance such as `+1` or `-100`, or else a position.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().parse() {
            Ok(distance) if text.trim().starts_with(['+', '-']) => {
                Ok(SeekTarget::Relative(distance))
            }
            _ => text.parse().map(SeekTarget::Absolute),
        }
    }
}

/// Parses a record header: `NAME=VALUE` as in kcat, or `NAME:VALUE` as in rpk.
pub(crate) fn parse_header(text: &str) -> Result<RecordHeader, String> {
    let (name, value) = text
        .split_once(['=', ':'])
        .ok_or("a header is given as NAME=VALUE")?;
    Ok(RecordHeader {
        name: name.to_owned(),
        value: Some(value.to_owned().into()),
    })
}

/// Parses a header like [`parse_header`], and returns its name and value as text.
pub(crate) fn parse_text_header(text: &str) -> Result<(String, String), String> {
    let RecordHeader { name, value } = parse_header(text)?;
    Ok((
        name,
        String::from_utf8_lossy(&value.unwrap_or_default()).into_owned(),
    ))
}

/// Parses an isolation level by Kafka's name.
pub(crate) fn parse_isolation_level(text: &str) -> Result<Isolation, String> {
    match text.trim().to_lowercase().replace('-', "_").as_str() {
        "read_committed" => Ok(Isolation::ReadCommitted),
        "read_uncommitted" => Ok(Isolation::ReadUncommitted),
        _ => Err("give read_committed or read_uncommitted".to_owned()),
    }
}

/// A topic, or one partition of it: `TOPIC` or `TOPIC:PARTITION`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicSelector {
    pub(crate) topic: String,
    pub(crate) partition: Option<i32>,
}

impl FromStr for TopicSelector {
    type Err = String;

    /// Parses `TOPIC` or `TOPIC:PARTITION`.
    fn from_str(text: &str) -> Result<Self, String> {
        // A topic's name has no colon.
        match text.split_once(':') {
            None => Ok(TopicSelector {
                topic: text.to_owned(),
                partition: None,
            }),
            Some((topic, partition)) => match partition.parse::<u16>() {
                Ok(partition_index) => Ok(TopicSelector {
                    topic: topic.to_owned(),
                    partition: Some(partition_index.into()),
                }),
                Err(_) => Err(format!("'{partition}' is not the number of a partition")),
            },
        }
    }
}

/// Parses a user name, with or without the prefix `User:` of Kafka's tools.
pub(super) fn parse_user_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim().strip_prefix("User:").unwrap_or(text.trim());
    if name.is_empty() {
        Err("a user needs a name")
    } else {
        Ok(name.to_owned())
    }
}
