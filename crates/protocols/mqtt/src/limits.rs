//! The limits of the MQTT that are no settings.

use std::time::Duration;

/// For TLS, the WebSocket's request and CONNECT together.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// For the login and the session. It covers a failover.
pub(crate) const ADMISSION_TIME: Duration = Duration::from_secs(40);
/// A stranger can make the node hold this much.
pub(crate) const CONNECT_BYTES_MAX: usize = 128 << 10;
/// Each record has the id of its publisher.
pub(crate) const CLIENT_ID_BYTES_MAX: usize = 1_024;
/// The user properties of a packet. Each becomes a header.
pub(crate) const USER_PROPERTIES_MAX: usize = 1_000;
/// The topic aliases of a client. Each can hold 64 KiB.
pub(crate) const ALIASES_MAX: u16 = 32;
/// What a client is told that it may send ahead. One that sends more is slowed down, and not refused.
pub(crate) const RECEIVE_MAX: u16 = 1_024;

/// Reads in a row, after which other connections get their turn.
pub(crate) const READS_MAX: usize = 8;
/// A packet that holds memory of the budget has to arrive within this time.
pub(crate) const PACKET_TIME: Duration = Duration::from_secs(120);
/// A connection reads no further while its requests take this much memory.
pub(crate) const INTAKE_BYTES_MAX: usize = 2 << 20;

/// A connection takes no further message while so much is unsent.
pub(crate) const DELIVERY_BYTES_MAX: usize = 64 << 10;
/// It reads no further while so many answers are unsent.
pub(crate) const ANSWER_BYTES_MAX: usize = 512 << 10;
/// A subscriber that takes nothing for so long keeps only its cursors.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(2);

/// If its node dies, a session repeats the QoS 1 messages of about this time.
pub(crate) const SAVE_PERIOD: Duration = Duration::from_secs(1);
/// How long a connection goes on reading after a takeover, if its client keeps sending.
pub(crate) const TAKEOVER_READ_TIME: Duration = Duration::from_millis(500);
/// How long an evicted connection goes on storing what has arrived.
pub(crate) const EVICTED_TIME: Duration = Duration::from_secs(2);
/// How long a node that stops waits for its sessions to be stored.
pub(crate) const STOP_TIME: Duration = Duration::from_secs(10);
/// A node that cannot serve for so many seconds sends its clients away.
pub(crate) const OBSTACLE_SECONDS_MAX: u32 = 8;

/// Wills and other chores that a node works on at the same time. A lost node can leave very many.
pub(crate) const CHORES_MAX: usize = 512;
/// How often a node looks for new rules, partitions, lost nodes and due wills.
pub(crate) const PATROL_PERIOD: Duration = Duration::from_millis(250);
/// A message of a shared subscription goes to another member so long after its node has died.
pub(crate) const SHARED_LEASE: Duration = Duration::from_secs(15);
/// A message that waits for one member of a share is offered again after this time, in case its node has died or has missed
/// the return of that member.
pub(crate) const SHARED_KEPT_TIME: Duration = Duration::from_secs(60);
/// How long a lease waits for a message.
pub(crate) const SHARED_WAIT: Duration = Duration::from_secs(2);

/// The copies of one message for the queues of `amq.topic`. They are in memory together, and with QoS 2 in a save of the session.
pub(crate) const COPIES_BYTES_MAX: usize = 16 << 20;

/// The bytes of a session's subscriptions. Each change of them writes them all.
pub(crate) const FILTERS_BYTES_MAX: usize = 12 << 20;
/// So many subscriptions of a session count against no share.
pub(crate) const SUBSCRIPTIONS_FREE: usize = 1_000;
/// The memory of the sessions with more subscriptions, or with longer filters, in one shard. Users have shares of it.
pub(crate) const LARGE_SESSIONS_BYTES_MAX: usize = 128 << 20;
/// What waits in memory for one subscriber, which shares it with all others. Beyond it, the subscriber reads the log.
pub(crate) const INBOX_BYTES_MAX: usize = 8 << 20;
pub(crate) const INBOX_CHUNKS_MAX: usize = 1_024;

/// The default of `mqtt.max.packet.bytes`. It fits the default limit of topics.
pub(crate) const USUAL_PACKET_BYTES_MAX: u32 = 1 << 20;

/// The `max.message.bytes` with which a topic takes packets of this size. A record adds the client id and other headers.
#[must_use]
pub fn batch_bytes_for(packet_bytes: u32) -> u32 {
    packet_bytes.saturating_add(64 << 10)
}
