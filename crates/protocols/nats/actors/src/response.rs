//! Applies a worker's response to its actor's state and reminders.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use subjects::headers::{self, REMIND, SET_STATE};
use subjects::service::MS_MAX;

use crate::limits::{REMINDER_NAME_BYTES_MAX, REMINDERS_MAX, STATE_BYTES_MAX};
use crate::store::{Reminder, StoredActor};

/// Why a call or a worker's response is not accepted, as the caller is told.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallError {
    /// A status code as in HTTP.
    pub code: u16,
    pub text: &'static str,
}

impl CallError {
    pub(crate) const fn new(code: u16, text: &'static str) -> CallError {
        CallError { code, text }
    }
}

pub(crate) fn encode_state(state: &[u8]) -> String {
    STANDARD.encode(state)
}

/// Whether the headers of a worker's response change anything that only a durable actor has.
pub(crate) fn needs_storage(response_headers: &[u8]) -> bool {
    [SET_STATE, REMIND]
        .iter()
        .any(|name| headers::values(response_headers, name).next().is_some())
}

/// Applies the headers of a worker's response to the stored actor. `Walser-Set-State` replaces its
/// state, and `Walser-Remind` sets reminders, which are stored timers that will call `subject`. In
/// both, `-` deletes.
pub(crate) fn apply_response_headers(
    stored: &mut StoredActor,
    response_headers: &[u8],
    subject: &str,
    wall_ms: i64,
) -> Result<(), CallError> {
    match headers::values(response_headers, SET_STATE).last() {
        None => {}
        Some(b"-" | b"") => stored.state = None,
        Some(text) => {
            let state = STANDARD
                .decode(text)
                .or_else(|_| STANDARD_NO_PAD.decode(text));
            let state = state
                .map_err(|_| CallError::new(500, "The worker's Walser-Set-State is not base64."))?;
            ensure(
                state.len() <= STATE_BYTES_MAX,
                CallError::new(507, "An actor's state has at most 64 KiB."),
            )?;
            stored.state = Some(state.into());
        }
    }
    for item in headers::values(response_headers, REMIND)
        .flat_map(|value| value.split(|byte| *byte == b','))
    {
        const MALFORMED_REMINDER: CallError = CallError::new(
            500,
            "The worker's Walser-Remind is not 'NAME MILLISECONDS' or 'NAME -', with a name of at most 64 bytes.",
        );

        let item = str::from_utf8(item)
            .ok()
            .and_then(|text| text.trim().split_once(' '));
        let (name, delay) = item
            .filter(|(name, _)| name.len() <= REMINDER_NAME_BYTES_MAX)
            .ok_or(MALFORMED_REMINDER)?;
        stored.reminders.retain(|reminder| reminder.name != name);
        if delay.trim() != "-" {
            let delay_ms = delay
                .trim()
                .parse::<u64>()
                .ok()
                .filter(|ms| *ms <= MS_MAX)
                .ok_or(MALFORMED_REMINDER)?;
            ensure(
                stored.reminders.len() < REMINDERS_MAX,
                CallError::new(507, "An actor has at most 32 reminders."),
            )?;

            let due_ms = wall_ms.saturating_add_unsigned(delay_ms);
            stored.reminders.push(Reminder {
                name: name.to_owned(),
                subject: subject.to_owned(),
                due_ms,
            });
        }
    }
    Ok(())
}

pub(crate) fn ensure(condition: bool, error: CallError) -> Result<(), CallError> {
    if condition { Ok(()) } else { Err(error) }
}
