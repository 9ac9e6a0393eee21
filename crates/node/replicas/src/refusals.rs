//! Logs and counts each time that a client meets a limit or is too old. A flood of them must not
//! fill the disk with log lines.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use activity::drops::DropDetails;
use env::clock::Deadline;
use parking_lot::Mutex;

/// The most distinct lines that each protocol logs in one period.
const LOG_LINES_PER_PERIOD_MAX: usize = 16;
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// A client id is truncated to this length in the log.
const CLIENT_ID_BYTES_MAX: usize = 256;

/// The reason under which [`activity::drops`] keeps the requests of Kafka clients that are too old.
pub const OUTDATED_CLIENT_REASON: &str = "outdated";
/// What the log and health advise for such a client.
pub const OUTDATED_CLIENT_ADVICE: &str = "Upgrade the client, or set its protocol version to Kafka 2.1.0 or later: \
    kafka_version in Telegraf's consumer, Config.Version in Sarama.";

static LIMIT_HITS_BY_PROTOCOL: Mutex<BTreeMap<&str, LimitHits>> = Mutex::new(BTreeMap::new());
static OUTDATED_CLIENT_LOG_LIMITER: Mutex<LogLimiter> = Mutex::new(LogLimiter {
    logged: Vec::new(),
    period_end: None,
});

#[derive(Default)]
struct LimitHits {
    count: u64,
    log_limiter: LogLimiter,
}

/// What was logged in the current period.
#[derive(Default)]
struct LogLimiter {
    logged: Vec<String>,
    period_end: Option<Deadline>,
}

impl LogLimiter {
    /// Rate-limits log lines: returns true if `subject` was not logged in the current period, and
    /// that has had few lines. The subject then counts as logged.
    fn should_log(&mut self, subject: &str) -> bool {
        if self.period_end.is_none_or(Deadline::has_passed) {
            self.logged.clear();
            self.period_end = Some(Deadline::after(LOG_PERIOD));
        }

        let is_allowed = self.logged.len() < LOG_LINES_PER_PERIOD_MAX
            && self.logged.iter().all(|logged| logged != subject);
        if is_allowed {
            self.logged.push(subject.to_owned());
        }
        is_allowed
    }
}

/// Counts that a client has hit a limit, and logs it unless that was done recently. `limit` is the
/// text that names the limit.
#[cold]
pub fn record_limit_hit(protocol: &'static str, limit: &dyn Display) {
    let limit = limit.to_string();
    activity::drops::record(protocol, "limit", 1, DropDetails::detail(&limit));
    let mut hits_by_protocol = LIMIT_HITS_BY_PROTOCOL.lock();
    let LimitHits { count, log_limiter } = hits_by_protocol.entry(protocol).or_default();
    *count += 1;
    if log_limiter.should_log(&limit) {
        // Do not hold the lock while logging.
        drop(hits_by_protocol);
        tracing::warn!(protocol, limit, "a client has met a limit");
    }
}

/// Counts that a client has hit a limit, for a caller that writes its own log line.
pub fn count_limit_hit(protocol: &'static str, limit: &str) {
    activity::drops::record(protocol, "limit", 1, DropDetails::detail(limit));
    LIMIT_HITS_BY_PROTOCOL
        .lock()
        .entry(protocol)
        .or_default()
        .count += 1;
}

/// Counts a Kafka request whose version is no longer served, and logs it unless that was done
/// recently. `request` names the API and its version.
#[cold]
pub fn record_outdated_client(peer: SocketAddr, client_id: &str, request: &str) {
    activity::drops::record(
        "kafka",
        OUTDATED_CLIENT_REASON,
        1,
        DropDetails::detail(request),
    );

    let client_id = &client_id[..client_id.floor_char_boundary(CLIENT_ID_BYTES_MAX)];
    // Such a client connects again and again, each time from another port.
    let subject = format!("{} {client_id} {request}", peer.ip());
    if OUTDATED_CLIENT_LOG_LIMITER.lock().should_log(&subject) {
        tracing::warn!(%peer, client_id, what = request, fix = OUTDATED_CLIENT_ADVICE, "connection closed: the client is too old");
    }
}

/// How often clients have hit a limit, for each protocol in which that has happened.
#[must_use]
pub fn limit_hit_counts() -> Vec<(&'static str, u64)> {
    LIMIT_HITS_BY_PROTOCOL
        .lock()
        .iter()
        .map(|(protocol, hits)| (*protocol, hits.count))
        .collect()
}
