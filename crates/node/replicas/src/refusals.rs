//! Logs and counts each time that a client meets a limit. A flood of them must not fill the disk with log lines.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use activity::drops::About;
use env::clock::Deadline;
use parking_lot::Mutex;

/// Each protocol logs so many different refusals in a period.
const LINES_MAX: usize = 16;
const PERIOD: Duration = Duration::from_secs(10);

static BY_PROTOCOL: Mutex<BTreeMap<&str, Refusals>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Refusals {
    count: u64,
    logged: Vec<String>,
    period: Option<Deadline>,
}

/// `limit` is the text that names the limit.
#[cold]
pub fn note(protocol: &'static str, limit: &dyn Display) {
    let limit = limit.to_string();
    activity::drops::note(protocol, "limit", 1, About::detail(&limit));
    let mut all = BY_PROTOCOL.lock();
    let Refusals { count, logged, period } = all.entry(protocol).or_default();
    *count += 1;
    if period.is_none_or(Deadline::has_passed) {
        (*logged, *period) = (Vec::new(), Some(Deadline::after(PERIOD)));
    }
    if logged.len() < LINES_MAX && !logged.contains(&limit) {
        logged.push(limit.clone());
        drop(all);
        tracing::warn!(protocol, limit, "a client has met a limit");
    }
}

/// The same for a refusal that has a log line of its own.
pub fn count(protocol: &'static str, limit: &str) {
    activity::drops::note(protocol, "limit", 1, About::detail(limit));
    BY_PROTOCOL.lock().entry(protocol).or_default().count += 1;
}

/// The count of each protocol that has any.
#[must_use]
pub fn totals() -> Vec<(&'static str, u64)> {
    BY_PROTOCOL.lock().iter().map(|(protocol, it)| (*protocol, it.count)).collect()
}
