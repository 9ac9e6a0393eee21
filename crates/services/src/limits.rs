//! All limits of the library, each with its reason.

use std::time::Duration;

// Both sides of a connection.

/// The unsent bytes of a connection, as in the broker. A reader that falls further behind is cut off.
pub(crate) const PENDING_BYTES_MAX: usize = 64 << 20;
/// How long the other side may take no bytes, as in the broker.
pub(crate) const STALL: Duration = Duration::from_secs(10);
/// The room for one read. A buffer that has grown for a burst returns to about this size.
pub(crate) const BUFFER_BYTES: usize = 32 << 10;
/// A connection that was silent for this time gets a ping.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(10);
/// A connection ends after this many pings without any answer.
pub(crate) const PINGS_MAX: u8 = 2;

// The client.

/// How long a request waits, unless the program says otherwise.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// How long one server may take to accept a login, before the next one is tried.
pub(crate) const DIAL: Duration = Duration::from_secs(5);
/// The first pause before a repetition. It doubles each time.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause, which bounds how late a program notices that a server is back.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a call is repeated at most. The broker forgets its id after ten minutes.
pub(crate) const REPEATS: Duration = Duration::from_secs(300);
/// The addresses that a server can add to the client's list.
pub(crate) const DISCOVERED_MAX: usize = 256;
/// Senders wait while a connection has this many unsent bytes.
pub(crate) const UNSENT_BYTES_MAX: usize = 1 << 20;
/// A subject or a group. Two of them fit into a line of the protocol.
pub(crate) const SUBJECT_BYTES_MAX: usize = 2_000;
/// The largest message from a server. It may exceed the server's own limit by the headers that the server adds.
pub(crate) const RECEIVED_BYTES_MAX: usize = 65 << 20;
/// The unread messages of a subscription. Further ones are dropped, so that replies still get through.
pub(crate) const UNREAD_BYTES_MAX: usize = 64 << 20;
/// About what an unread message takes beside its bytes.
pub(crate) const ENTRY_BYTES: usize = 160;

// Workers.

/// The calls that a service runs at once. Further ones wait as unread messages.
pub(crate) const RUNNING_MAX: usize = 16_384;
/// How long a service that stops waits for its calls. The broker's default timeout ends them then anyway.
pub(crate) const DRAIN: Duration = Duration::from_secs(30);
/// How long a deactivation may take, because the actor's next activation waits for it.
pub(crate) const DEACTIVATION: Duration = Duration::from_secs(5);

// The hub. Its limits are the broker's defaults, so that a program can move to a broker.

/// A message with its headers.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The connections of other processes.
pub(crate) const CONNECTIONS_MAX: usize = 1_024;
/// The names of all subscriptions, and 64 bytes for each.
pub(crate) const SUBSCRIPTION_BYTES_MAX: usize = 32 << 20;
/// Actors without state, and the memory of all states.
pub(crate) const ACTORS: actors::Limits = actors::Limits {
    actors: 2_000_000,
    stored_bytes: 1 << 30,
    has_authentication: false,
};
/// The subjects with a timed push.
pub(crate) const TIMERS_MAX: usize = 100_000;
/// How long a worker may take for a timed push.
pub(crate) const TICK_MS_MAX: i64 = 30_000;
/// The largest push that is kept for new subscribers.
pub(crate) const LAST_VALUE_BYTES_MAX: usize = 64 << 10;
/// The ids of events that a topic remembers.
pub(crate) const EVENT_IDS_MAX: usize = 20_000;
