//! Reads what a worker's answer does to its actor's state and reminders.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use subjects::headers::{self, REMIND, SET_STATE};
use subjects::service::MS_MAX;

use crate::limits::{REMINDER_NAME_BYTES_MAX, REMINDERS_MAX, STATE_BYTES_MAX};
use crate::store::{Kept, Reminder};

/// Why an answer is not accepted: a code and a reason for the caller.
pub(crate) type Refusal = (u16, &'static str);

pub(crate) fn encode_state(state: &[u8]) -> String {
    STANDARD.encode(state)
}

/// Whether an answer changes anything that only a durable actor has.
pub(crate) fn needs_storage(block: &[u8]) -> bool {
    [SET_STATE, REMIND].iter().any(|it| headers::values(block, it).next().is_some())
}

/// Applies the headers of an answer to a call on `subject`.
pub(crate) fn apply(
    kept: &mut Kept,
    block: &[u8],
    subject: &str,
    wall_ms: i64,
) -> Result<(), Refusal> {
    match headers::values(block, SET_STATE).last() {
        None => {}
        Some(b"-" | b"") => kept.state = None,
        Some(text) => {
            let state = STANDARD.decode(text).or_else(|_| STANDARD_NO_PAD.decode(text));
            let state = state.map_err(|_| (500, "The worker's Walser-Set-State is not base64."))?;
            require(state.len() <= STATE_BYTES_MAX, (507, "An actor's state has at most 64 KiB."))?;
            kept.state = Some(state.into());
        }
    }
    for item in headers::values(block, REMIND).flat_map(|it| it.split(|it| *it == b',')) {
        const FORM: Refusal = (
            500,
            "The worker's Walser-Remind is not 'NAME MILLISECONDS' or 'NAME -', with a name of at most 64 bytes.",
        );

        let item = str::from_utf8(item).ok().and_then(|it| it.trim().split_once(' '));
        let (name, when) = item.filter(|it| it.0.len() <= REMINDER_NAME_BYTES_MAX).ok_or(FORM)?;
        kept.reminders.retain(|it| it.name != name);
        if when.trim() != "-" {
            let ms = when.trim().parse::<u64>().ok().filter(|it| *it <= MS_MAX).ok_or(FORM)?;
            require(
                kept.reminders.len() < REMINDERS_MAX,
                (507, "An actor has at most 32 reminders."),
            )?;

            let due_ms = wall_ms.saturating_add_unsigned(ms);
            kept.reminders.push(Reminder {
                name: name.to_owned(),
                subject: subject.to_owned(),
                due_ms,
            });
        }
    }
    Ok(())
}

pub(crate) fn require(holds: bool, otherwise: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(otherwise) }
}
