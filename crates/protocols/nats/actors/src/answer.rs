//! Reads what a worker's answer does to its actor's state and reminders.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use subjects::headers::{self, REMIND, SET_STATE};
use subjects::service::MS_MAX;

use crate::limits::{REMINDER_NAME_BYTES_MAX, REMINDERS_MAX, STATE_BYTES_MAX};
use crate::store::{Reminder, StoredActor};

/// Why a call or a worker's answer is not accepted, as the caller is told.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refusal {
    /// A status code as in HTTP.
    pub code: u16,
    pub text: &'static str,
}

impl Refusal {
    pub(crate) const fn new(code: u16, text: &'static str) -> Refusal {
        Refusal { code, text }
    }
}

pub(crate) fn encode_state(state: &[u8]) -> String {
    STANDARD.encode(state)
}

/// Whether an answer changes anything that only a durable actor has.
pub(crate) fn needs_storage(block: &[u8]) -> bool {
    [SET_STATE, REMIND].iter().any(|it| headers::values(block, it).next().is_some())
}

/// Applies the state and reminder headers in a worker's answer to `stored`. New reminders will call `subject`.
pub(crate) fn apply(
    stored: &mut StoredActor,
    block: &[u8],
    subject: &str,
    wall_ms: i64,
) -> Result<(), Refusal> {
    match headers::values(block, SET_STATE).last() {
        None => {}
        Some(b"-" | b"") => stored.state = None,
        Some(text) => {
            let state = STANDARD.decode(text).or_else(|_| STANDARD_NO_PAD.decode(text));
            let state = state
                .map_err(|_| Refusal::new(500, "The worker's Walser-Set-State is not base64."))?;
            require(
                state.len() <= STATE_BYTES_MAX,
                Refusal::new(507, "An actor's state has at most 64 KiB."),
            )?;
            stored.state = Some(state.into());
        }
    }
    for item in headers::values(block, REMIND).flat_map(|it| it.split(|it| *it == b',')) {
        const FORM: Refusal = Refusal::new(
            500,
            "The worker's Walser-Remind is not 'NAME MILLISECONDS' or 'NAME -', with a name of at most 64 bytes.",
        );

        let item = str::from_utf8(item).ok().and_then(|it| it.trim().split_once(' '));
        let (name, when) =
            item.filter(|(name, _)| name.len() <= REMINDER_NAME_BYTES_MAX).ok_or(FORM)?;
        stored.reminders.retain(|it| it.name != name);
        if when.trim() != "-" {
            let ms = when.trim().parse::<u64>().ok().filter(|it| *it <= MS_MAX).ok_or(FORM)?;
            require(
                stored.reminders.len() < REMINDERS_MAX,
                Refusal::new(507, "An actor has at most 32 reminders."),
            )?;

            let due_ms = wall_ms.saturating_add_unsigned(ms);
            stored.reminders.push(Reminder {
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
