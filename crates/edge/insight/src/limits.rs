//! The limits of the views.

use std::time::Duration;

/// The end of the last page that a list has.
pub(crate) const ROWS_MAX: usize = 100_000;
/// The rankings of one listing that a node keeps for further pages. Each has up to [`ROWS_MAX`]
/// rows.
pub(crate) const RANKINGS_MAX: usize = 4;
/// The time for another node's answer. The view goes on without it.
pub(crate) const NODE_WAIT: Duration = Duration::from_secs(8);
/// The time for the answer of a partition's leader, which a node asks while it prepares its own answer.
pub(crate) const LEADER_WAIT: Duration = Duration::from_secs(3);
/// How long a scrape waits for the backlogs. They are counted on, for the next one.
pub(crate) const SCRAPE_WAIT: Duration = Duration::from_secs(1);
/// Meanwhile it reports the last count, up to this age.
pub(crate) const SCRAPED_AGE_MAX: Duration = Duration::from_mins(5);
/// A count of the backlogs is used for so many times as long as it took, up to [`COUNT_AGE_MAX`].
const COUNT_AGE_FACTOR: u32 = 10;
const COUNT_AGE_MAX: Duration = Duration::from_secs(10);
/// Health names a client that is too old for so long after its last attempt.
pub(crate) const OUTDATED_SHOWN_MS: i64 = 5 * 60_000;
/// The timestamps of oldest messages that a node remembers, so that it reads an idle log once.
pub(crate) const TIMES_MAX: usize = 100_000;
/// Groups, logs or topics that one view works on at a time.
pub(crate) const AT_ONCE: usize = 16;
/// The traffic of connections is measured for so long.
pub(crate) const RATE_TIME: Duration = Duration::from_millis(500);
/// The time of a trace for its search, and again for the dead letters.
pub(crate) const SEARCH_TIME: Duration = Duration::from_secs(10);
/// The newest matches that a trace follows.
pub(crate) const MATCHES_MAX: usize = 20;
/// The readers of one message that a node reports for each protocol.
pub(crate) const STANDINGS_MAX: usize = 200;
/// What a leader reads of one backlog, and how many runs of open records it looks at.
pub(crate) const SCAN_BYTES_MAX: usize = 16 << 20;
pub(crate) const RUNS_MAX: usize = 100_000;
/// The messages that a look at a backlog shows, and the bytes of each key and value.
pub(crate) const PEEKED_MAX: usize = 100;
pub(crate) const PEEKED_BYTES_MAX: usize = 1024;
/// The subscriptions of the command line at one node.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 256;
/// One ends if its command does not ask for so long. The messages that it holds then go to other consumers.
pub(crate) const SUBSCRIPTION_IDLE_MAX: Duration = Duration::from_secs(30);
/// How long one request waits for messages, and so how long a command may take to stop.
pub(crate) const RECEIVE_WAIT: Duration = Duration::from_secs(1);
/// The messages of a queue that a command holds at a time.
pub(crate) const RECEIVED_MAX: u32 = 100;

/// When a cached count or list expires, given when its work began and ended.
pub(crate) fn cache_expiry(started_at: Duration, finished_at: Duration) -> Duration {
    finished_at + COUNT_AGE_MAX.min((finished_at - started_at) * COUNT_AGE_FACTOR)
}

/// A transaction that is open for so long is worth a warning.
pub(crate) const TRANSACTION_AGE_MS: i64 = 10_000;
