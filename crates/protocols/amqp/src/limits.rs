//! The limits of the AMQP that are no settings.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `RabbitMQ: …`, or its line with `// internal`.

use std::time::Duration;

/// The time for TLS, the login and the opening together.
/// RabbitMQ: 5 s for TLS, then 10 s.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(30);
/// A frame before the login. A bearer token has to fit.
/// RabbitMQ: 8 KiB.
pub(crate) const HANDSHAKE_FRAME_BYTES_MAX: usize = 32 << 10;

/// The channels of a connection, or its sessions in AMQP 1.0.
/// RabbitMQ: 2,047 channels, or 64 sessions.
pub(crate) const CHANNELS_MAX: u16 = 2_047;
/// A frame.
/// RabbitMQ: 128 KiB.
pub(crate) const FRAME_BYTES_MAX: u32 = 128 << 10;
/// The heartbeat timeout that the node proposes.
/// RabbitMQ: 60 s.
pub(crate) const HEARTBEAT_SECONDS: u16 = 60;

/// The messages of a connection that have begun to arrive, by their announced sizes.
/// RabbitMQ: none found.
pub(crate) const INCOMPLETE_BYTES_MAX: usize = 64 << 20;

/// How long a connection that ends waits for its messages and acknowledgements to be stored. It covers a failover.
pub(crate) const CLOSING_TIME: Duration = Duration::from_secs(40); // internal

/// The links of a session in AMQP 1.0.
/// RabbitMQ: 256.
pub(crate) const LINKS_MAX: u32 = 1_000;
/// The messages that a sender of AMQP 1.0 may send ahead on a link.
/// RabbitMQ: 170.
pub(crate) const LINK_CREDIT: u32 = 2_048;
/// The sections before the body of an AMQP 1.0 message. A frame of AMQP 0-9-1 has to hold them.
/// RabbitMQ: 16 MiB with the body.
pub(crate) const SECTIONS_BYTES_MAX: usize = 64 << 10;
/// The open transactions of a session in AMQP 1.0.
/// RabbitMQ: has no transactions in AMQP 1.0.
pub(crate) const TRANSACTIONS_MAX: usize = 16;

/// The words in the routing key of a message and in `CC` and `BCC`. Each is a search among the bindings.
/// RabbitMQ: none found.
pub(crate) const ROUTING_WORDS_MAX: usize = 256;
/// The properties of a message. A frame has to hold them together with the headers of a dead letter.
/// RabbitMQ: one frame of 128 KiB.
pub(crate) const PROPERTIES_BYTES_MAX: usize = 120 << 10;
/// What a channel has routed and not stored yet. Routing more at once would hold other connections up.
pub(crate) const PUBLISHER_BYTES_MAX: usize = 1 << 20; // internal
/// A consumer that takes none of its messages for so long gives them back.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(2); // internal
/// The appends of one round that are under way at a time, and the bytes of their copies.
pub(crate) const ROUND_COPIES_MAX: usize = 1_024; // internal
pub(crate) const ROUND_COPIES_BYTES_MAX: usize = 8 << 20; // internal
/// A large commit gets one more second for so many bytes of copies, and for so many partitions, up to a limit.
pub(crate) const COMMIT_BYTES_PER_SECOND: usize = 4 << 20; // internal
pub(crate) const COMMIT_PARTITIONS_PER_SECOND: usize = 100; // internal
pub(crate) const COMMIT_TIMEOUT_MAX: Duration = Duration::from_secs(60); // internal
/// Each attempt of a commit that fails leaves aborted records in the log.
pub(crate) const COMMIT_ATTEMPTS_MAX: u32 = 4; // internal
/// The messages that wait at its own node for a consumer, from each partition.
pub(crate) const DELIVERY_WINDOW: u32 = 1_024; // internal
/// The queues that a channel stays attached to after it has fetched single messages from them.
pub(crate) const GETTERS_MAX: usize = 16; // internal
/// How long a consumer's node waits for messages before it asks again.
pub(crate) const TAKE_WAIT: Duration = Duration::from_secs(10); // internal
/// A consumer whose node has not asked for so long loses its messages.
pub(crate) const MEMBER_SILENCE_MAX: Duration = Duration::from_secs(30); // internal
/// How long a new leader waits for consumers to claim the messages that they have.
pub(crate) const CLAIM_WAIT: Duration = Duration::from_millis(500); // internal
/// How long a new leader waits for the consumers of an auto-delete queue, before it deletes the queue.
pub(crate) const CONSUMERS_WAIT: Duration = Duration::from_secs(30); // internal

/// How long a node that stops waits for consumers without acknowledgements to read what their sockets have.
pub(crate) const LAST_READS_WAIT: Duration = Duration::from_secs(5); // internal
/// The consumers of a channel.
/// RabbitMQ: no limit.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 10_000;
/// The direct replies that wait for one consumer.
/// RabbitMQ: none found.
pub(crate) const REPLIES_BYTES_MAX: usize = 8 << 20;
