//! The limits and the pace of mirrors, each with its reason.

use std::time::Duration;

/// The name of a source is part of a path.
pub(crate) const NAME_BYTES_MAX: usize = 64;
/// Patterns of one kind. Each topic and group of the source is compared with all.
pub(crate) const PATTERNS_MAX: usize = 1_000;
/// The longest pattern.
pub(crate) const PATTERN_BYTES_MAX: usize = 255;
/// The size of one answer from one node of the source. A link with 100 ms of delay carries ten in a second.
pub(crate) const FETCH_BYTES_MAX: i32 = 16 << 20;
/// Its size while no partition is far behind, so that all take turns often.
pub(crate) const FETCH_BYTES_MIN: i32 = 64 << 10;
/// How long the source waits for records. A partition that is new to a fetch waits as long.
pub(crate) const FETCH_WAIT: Duration = Duration::from_millis(300);
/// A partition without records for so long joins the fetch of the quiet ones. Each move can cost a `FETCH_WAIT`, so it is rare.
pub(crate) const QUIET_AFTER: Duration = Duration::from_secs(10);
/// A connection without fetches gets a request so often. Firewalls silently drop idle ones after a few minutes.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Partitions, topics or groups about which the source is asked at the same time.
pub(crate) const ASKED_AT_ONCE: usize = 32;
/// Steps of partitions in one operation on the metadata.
pub(crate) const STEPS_AT_ONCE: usize = 1_000;
/// The pause after a failure.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A node of the source can be behind with its metadata. So a partition stops only if it has not fitted for so long.
pub(crate) const DOUBT: Duration = Duration::from_secs(3);
/// A promotion waits until the source's end has stood still for so long.
pub(crate) const STILL: Duration = Duration::from_secs(1);
/// The least pause between two looks at the source's topics, groups and rules.
pub(crate) const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// The least pause between two looks at the source's settings and schemas, which need more requests.
pub(crate) const SLOW_ROUND_PAUSE: Duration = Duration::from_secs(5);
/// A command waits so long for the source.
pub(crate) const SOURCE_WAIT: Duration = Duration::from_secs(15);
/// A node of this cluster has so long to report its keys. The ACLs of the same round wait for that.
pub(crate) const KEYS_WAIT: Duration = Duration::from_secs(3);
/// A mirror copies no revocation once the cluster has so many. The rest of the list stays free for the cluster's own.
pub(crate) const REVOKED_KEYS_MAX: usize = broker::access::limits::REVOKED_KEYS_MAX / 5 * 4;
/// A copy follows a trim of Kafka Streams so much later, when the offsets of its group have followed.
pub(crate) const TRIM_DELAY: Duration = Duration::from_secs(30);
/// A partition counts as waiting once a fetch has had no answer for so long.
pub(crate) const SILENCE_MS: i64 = 5_000;
/// The checklist of a promotion has so long. A command waits 90 s for a node.
pub(crate) const CHECKLIST_WAIT: Duration = Duration::from_secs(60);
/// The bytes of both clusters that one step of the check for deletions reads.
pub(crate) const CHECKED_BYTES_MAX: i32 = 8 << 20;
/// That check gives up once it has to remember keys of this size.
pub(crate) const SUSPECT_BYTES_MAX: usize = 64 << 20;
/// It also gives up at a batch that unpacks to more.
pub(crate) const UNPACKED_BYTES_MAX: usize = 128 << 20;
/// The source's clock may be ahead by a tenth of a topic's retention, but at most by this.
pub(crate) const CLOCK_SKEW_MS_MAX: u64 = 60_000;
