//! Decides which checks are overdue, and how long each will take. Does no I/O.

use std::time::Duration;

use super::record::Runs;

/// The guess for a check that has no passed run on record.
const UNKNOWN_MINUTES: u64 = 10;
/// The guesses for checks that take longer than that.
const LONG_MINUTES: [(&str, u64); 7] = [
    ("chaos", 65),
    ("contract", 30),
    ("contract-hour", 65),
    ("fuzz", 45),
    ("mirror-faults", 25),
    ("package", 20),
    ("portable", 20),
];

/// The checks that have not passed on the current code: those without a record first, then the
/// oldest run first.
///
/// A failed check waits for its turn like any other. Otherwise it could keep the rest from ever
/// running.
pub(super) fn overdue<'a>(
    checks: &[&'a str],
    runs: &Runs,
    is_current: impl Fn(&str) -> bool,
) -> Vec<&'a str> {
    let mut due = checks.to_vec();
    due.retain(|&name| {
        !runs
            .get(name)
            .is_some_and(|run| run.passed && is_current(&run.commit))
    });
    due.sort_by_key(|&name| runs.get(name).map(|run| &run.ended_at));
    due
}

/// How long a check will probably take. A run that failed may have ended early.
pub(super) fn expected_duration(name: &str, runs: &Runs) -> Duration {
    let long_check = LONG_MINUTES
        .iter()
        .find(|(long_check, _)| *long_check == name);
    let default_seconds = 60 * long_check.map_or(UNKNOWN_MINUTES, |(_, minutes)| *minutes);

    Duration::from_secs(match runs.get(name) {
        Some(run) if run.passed => run.seconds,
        Some(run) => run.seconds.max(default_seconds),
        None => default_seconds,
    })
}

#[cfg(test)]
mod tests;
