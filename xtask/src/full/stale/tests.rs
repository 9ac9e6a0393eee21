//! The order of overdue checks, and their expected durations.

use super::*;
use crate::full::checks;
use crate::full::record::Run;

fn runs() -> Runs {
    let rows = [
        ("current", true, "now", "2026-01-01"),
        ("failed", false, "now", "2026-03-01"),
        ("recent", true, "before", "2026-02-01"),
        ("old", true, "before", "2025-12-01"),
    ];
    Runs::from(rows.map(|(name, passed, commit, ended)| {
        (
            name.into(),
            Run {
                passed,
                commit: commit.into(),
                ended_at: ended.into(),
                seconds: 5,
            },
        )
    }))
}

#[test]
fn the_longest_wait_comes_first() {
    let checks = ["current", "failed", "recent", "old", "never"];
    let due = overdue(&checks, &runs(), |commit| commit == "now");
    assert_eq!(due, ["never", "old", "recent", "failed"]);
}

#[test]
fn only_a_passed_run_shortens_the_guess() {
    let seconds =
        ["old", "failed", "never", "chaos"].map(|name| expected_duration(name, &runs()).as_secs());
    assert_eq!(seconds, [5, 600, 600, 3_900]);
}

#[test]
fn each_long_check_exists() {
    for (name, _) in LONG_MINUTES {
        checks::find_by_name(name).unwrap();
    }
}
