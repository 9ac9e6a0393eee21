//! The limits of the AMQP that are no settings.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `RabbitMQ: …`, or its line with `// internal`.

use std::time::Duration;

/// Total timeout for the TLS handshake, authentication and opening the connection.
/// RabbitMQ: 5 s for TLS, then 10 s.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(30);
/// Size of a frame before authentication. A bearer token must fit.
/// RabbitMQ: 8 KiB.
pub(crate) const HANDSHAKE_FRAME_BYTES_MAX: usize = 32 << 10;

/// Channels of a connection, or sessions in AMQP 1.0.
/// RabbitMQ: 2,047 channels, or 64 sessions.
pub(crate) const CHANNELS_MAX: u16 = 2_047;
/// Responses of `/management` that wait for credit on one AMQP 1.0 connection.
pub(crate) const MANAGEMENT_BYTES_MAX: usize = 512 << 10; // internal
/// Size of a frame.
/// RabbitMQ: 128 KiB.
pub(crate) const FRAME_BYTES_MAX: u32 = 128 << 10;
/// The heartbeat timeout that the node proposes.
/// RabbitMQ: 60 s.
pub(crate) const HEARTBEAT_SECONDS: u16 = 60;

/// Total announced size of the partly received messages on one connection.
/// RabbitMQ: none found.
pub(crate) const INCOMPLETE_BYTES_MAX: usize = 64 << 20;

/// How long a connection that ends waits for its messages and acknowledgements to be stored. It covers a failover.
pub(crate) const CLOSING_TIME: Duration = Duration::from_secs(40); // internal

/// Links of an AMQP 1.0 session.
/// RabbitMQ: 256.
pub(crate) const LINKS_MAX: u32 = 1_000;
/// Link credit in AMQP 1.0: the messages that a sender can send ahead on one link.
/// RabbitMQ: 170.
pub(crate) const LINK_CREDIT: u32 = 2_048;
/// Total size of the sections before the body of an AMQP 1.0 message. They must fit into an AMQP 0-9-1 frame.
/// RabbitMQ: 16 MiB with the body.
pub(crate) const SECTIONS_BYTES_MAX: usize = 64 << 10;
/// Open transactions of an AMQP 1.0 session.
/// RabbitMQ: has no transactions in AMQP 1.0.
pub(crate) const TRANSACTIONS_MAX: usize = 16;

/// Total words in a message's routing key, `CC` and `BCC`. Each word costs a search of the bindings.
/// RabbitMQ: none found.
pub(crate) const ROUTING_WORDS_MAX: usize = 256;
/// Total size of a message's properties. They must fit into one frame together with the dead-letter headers.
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
/// How often a node shows the leaders of its consumers' queues that it is alive. A consumer that cannot leave a fetch waiting does so itself.
pub(crate) const CONSUMER_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10); // internal
/// A consumer loses its messages after so long without a sign of life.
pub(crate) const MEMBER_SILENCE_MAX: Duration = Duration::from_secs(30); // internal
/// How long a new leader waits for consumers to claim the messages that they have.
pub(crate) const CLAIM_WAIT: Duration = Duration::from_millis(500); // internal
/// How long a new leader waits for the consumers of an auto-delete queue, before it deletes the queue.
pub(crate) const CONSUMERS_WAIT: Duration = Duration::from_secs(30); // internal

/// How long a node that stops waits for consumers without acknowledgements to read what their sockets have.
pub(crate) const LAST_READS_WAIT: Duration = Duration::from_secs(5); // internal
/// Consumers on a channel.
/// RabbitMQ: no limit.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 10_000;
/// Total size of the direct reply-to messages that wait for one consumer.
/// RabbitMQ: none found.
pub(crate) const REPLIES_BYTES_MAX: usize = 8 << 20;
