//! The limits of the relay, with their reasons.

use std::time::Duration;

/// The rows of one round. More would only lengthen it.
pub(crate) const ROUND_ROWS_MAX: usize = 4_000;
/// The bytes of one round and of one batch, unless a single row has more. A topic takes 1 MiB by default.
pub(crate) const ROUND_BYTES_MAX: i64 = 900_000;
/// What a record needs beside the columns of its row.
pub(crate) const ROW_OVERHEAD_BYTES: i64 = 80;
/// A larger row is refused unread. A broker closes the connection instead of answering a request that is far too large.
pub(crate) const ROW_BYTES_MAX: i64 = 30 << 20;
/// Kafka's limit on the name of a topic.
pub(crate) const TOPIC_BYTES_MAX: usize = 249;
/// PostgreSQL cuts a longer name without an error.
pub(crate) const NAME_BYTES_MAX: usize = 63;
/// The status stops counting here, so that it still answers after a long outage.
pub(crate) const COUNTED_ROWS_MAX: usize = 1_000_000;
/// The missing topics that are remembered. Each row can name another.
pub(crate) const MISSING_TOPICS_MAX: usize = 10_000;
/// The topics with waiting rows that one attempt tries again.
pub(crate) const RETRIED_TOPICS_MAX: usize = 100;

/// The least pause between two attempts with the rows that wait for their topics.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The longest wait for a connection, and for a statement of the relay.
pub(crate) const DATABASE_WAIT: Duration = Duration::from_secs(30);
/// PostgreSQL ends the session of a relay that is silent for so long, so that another can take over.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The relay queries the database at this interval, so that its session lasts while it waits for the broker.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(2);
/// A relay that does not work tries so often to take over.
pub(crate) const STANDBY_PAUSE: Duration = Duration::from_millis(250);
/// After so long without an answer of the broker, the relay lets another try.
pub(crate) const BROKER_WAIT: Duration = Duration::from_secs(30);
/// A node may not know a new topic for so long.
pub(crate) const NEW_TOPIC_WAIT: Duration = Duration::from_secs(5);
/// The shortest and the longest pause after a failure.
pub(crate) const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(2));
/// A migration can drop the trigger with its table. The relay warns of that so often.
pub(crate) const WARNING_PAUSE: Duration = Duration::from_secs(60);
/// A relay that is asked to stop has so long to finish its round.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(5);
/// The longest time for one request for the metrics.
pub(crate) const SCRAPE_WAIT: Duration = Duration::from_secs(5);
