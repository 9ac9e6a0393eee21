//! All limits of this crate, each with its reason.

use std::ops::RangeInclusive;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

/// The largest channel file. The most channels take a few kilobytes.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

/// The most channels. Each has its own queue and connections on every node.
pub(crate) const CHANNELS_MAX: usize = 64;

/// The longest name of a channel or an application, as for templates.
pub(crate) const NAME_BYTES_MAX: usize = 64;

/// Attempts at a time. Each takes a file descriptor.
pub(crate) const PARALLEL: RangeInclusive<usize> = 1..=1_024;

/// The time for one attempt. A new leader waits this long for an attempt of the old one.
pub(crate) const TIMEOUT: RangeInclusive<Duration> =
    Duration::from_millis(1)..=Duration::from_secs(600);

/// The most retries of one delivery. Each is a write to the log.
pub(crate) const RETRIES_MAX: usize = 100;

/// The pause before a retry. The bound keeps sums of times far from overflowing.
pub(crate) const PAUSE: RangeInclusive<Duration> = Duration::ZERO..=DAY.saturating_mul(30);

/// The longest `Retry-After` that counts. A server's mistake must not hold a delivery for good.
pub(crate) const RETRY_AFTER_MAX: Duration = DAY;

/// The longest result of an attempt. Each delivery keeps several in memory.
pub(crate) const RESULT_BYTES_MAX: usize = 200;

/// The most that an attempt reads of an HTTP body. WeChat's answers have a few hundred bytes.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 10;

/// How long an attempt waits for the rest of an exchange once it has its verdict.
pub(crate) const LINGER: Duration = Duration::from_millis(200);

/// How long an idle connection to a webhook stays usable. Many servers close one after five seconds.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(4);

/// The size of a webhook's key, from Standard Webhooks.
pub(crate) const KEY_BYTES: RangeInclusive<usize> = 24..=64;

/// The most keys of a webhook: the old and the new one.
pub(crate) const KEYS_MAX: usize = 2;

/// The longest life of a WeChat token, from WeChat's manual.
pub(crate) const TOKEN_LIFE_MAX: Duration = Duration::from_secs(7_200);

/// How long before its end a token is replaced. WeChat has the next one ready five minutes before.
pub(crate) const TOKEN_MARGIN: Duration = Duration::from_secs(60);

/// The longest mail address, from RFC 5321.
pub(crate) const ADDRESS_BYTES_MAX: usize = 254;

/// The longest base of links. With its token, the unsubscribe link has to fit into a header line of 998 bytes.
pub(crate) const BASE_URL_BYTES_MAX: usize = 256;
