//! Logs and counts each time that a client meets a limit or is too old. A flood of them must not fill the disk with log lines.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use activity::drops::DropDetails;
use env::clock::Deadline;
use parking_lot::Mutex;

/// The most distinct refusals that each protocol logs in one period.
const LINES_MAX: usize = 16;
const PERIOD: Duration = Duration::from_secs(10);

/// A client id is truncated to this length in the log.
const CLIENT_ID_BYTES_MAX: usize = 256;

/// The reason under which [`activity::drops`] keeps the requests of Kafka clients that are too old.
pub const OUTDATED: &str = "outdated";
/// What the log and health advise for such a client.
pub const OUTDATED_CURE: &str = "Upgrade the client, or set its protocol version to Kafka 2.1.0 or later: \
    kafka_version in Telegraf's consumer, Config.Version in Sarama.";

static BY_PROTOCOL: Mutex<BTreeMap<&str, Refusals>> = Mutex::new(BTreeMap::new());
static OUTDATED_LINES: Mutex<LogLimiter> =
    Mutex::new(LogLimiter { logged: Vec::new(), period: None });

#[derive(Default)]
struct Refusals {
    count: u64,
    lines: LogLimiter,
}

/// What was logged in the current period.
#[derive(Default)]
struct LogLimiter {
    logged: Vec<String>,
    period: Option<Deadline>,
}

impl LogLimiter {
    /// Whether to log a line about `subject` now. If so, it counts as logged.
    fn admit(&mut self, subject: &str) -> bool {
        if self.period.is_none_or(Deadline::has_passed) {
            self.logged.clear();
            self.period = Some(Deadline::after(PERIOD));
        }

        let is_due = self.logged.len() < LINES_MAX && self.logged.iter().all(|it| it != subject);
        if is_due {
            self.logged.push(subject.to_owned());
        }
        is_due
    }
}

/// Counts that a client has hit a limit, and logs it unless that was done recently. `limit` is the text that names the limit.
#[cold]
pub fn note(protocol: &'static str, limit: &dyn Display) {
    let limit = limit.to_string();
    activity::drops::note(protocol, "limit", 1, DropDetails::detail(&limit));
    let mut all = BY_PROTOCOL.lock();
    let Refusals { count, lines } = all.entry(protocol).or_default();
    *count += 1;
    if lines.admit(&limit) {
        drop(all);
        tracing::warn!(protocol, limit, "a client has met a limit");
    }
}

/// Counts a refusal without logging it, for a caller that writes its own log line.
pub fn count(protocol: &'static str, limit: &str) {
    activity::drops::note(protocol, "limit", 1, DropDetails::detail(limit));
    BY_PROTOCOL.lock().entry(protocol).or_default().count += 1;
}

/// Notes a Kafka request whose version is no longer served. `what` names the request and its version.
#[cold]
pub fn note_outdated(peer: SocketAddr, client_id: &str, what: &str) {
    activity::drops::note("kafka", OUTDATED, 1, DropDetails::detail(what));

    let client_id = &client_id[..client_id.floor_char_boundary(CLIENT_ID_BYTES_MAX)];
    // Such a client connects again and again, each time from another port.
    let subject = format!("{} {client_id} {what}", peer.ip());
    if OUTDATED_LINES.lock().admit(&subject) {
        tracing::warn!(%peer, client_id, what, fix = OUTDATED_CURE, "connection closed: the client is too old");
    }
}

/// The count of each protocol that has any.
#[must_use]
pub fn totals() -> Vec<(&'static str, u64)> {
    BY_PROTOCOL.lock().iter().map(|(protocol, it)| (*protocol, it.count)).collect()
}
