//! The limits of the gateway.

use std::time::Duration;

/// Headers of a record that are looked at. A Kafka producer can send any number.
pub const HEADERS_MAX: usize = 1_024;

/// The id of a client, a message or an attempt.
pub const ID_BYTES_MAX: usize = 256;

/// For a call without a deadline, or with a later one.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(30);

/// A filter runs for every record, and its parser recurses.
pub(crate) const FILTER_BYTES_MAX: usize = 64 << 10;
pub(crate) const FILTER_DEPTH_MAX: usize = 100;

/// Checks of a transaction until it is set aside.
pub(crate) const CHECKS_MAX: i16 = 15;

/// How long a transaction waits for a producer to ask. It holds back retention meanwhile.
pub(crate) const UNATTENDED_MS_MAX: i64 = 24 * 3_600_000;

/// Tasks and answers that wait for the connection to one node.
pub(crate) const RELAY_BYTES_MAX: usize = 64 << 20;

/// Trace events that wait for their append. Further ones are dropped.
pub(crate) const TRACE_EVENTS_MAX: usize = 16_384;

/// The time for one request to a node.
pub(crate) const NODE_WAIT: Duration = Duration::from_secs(15);

/// How long a request is repeated while leaders change.
pub(crate) const RETRY_WAIT: Duration = Duration::from_secs(8);

/// How long a leader waits for its followers, for a caller without a deadline.
pub(crate) const REPLICAS_WAIT: Duration = Duration::from_secs(10);

/// An append that takes so long counts as held if a disk of its partition has no room.
pub(crate) const HELD_AFTER: Duration = Duration::from_secs(1);
/// Batches on their way from one node to one partition. Each has a producer id, which the partition remembers.
pub(crate) const BATCHES_IN_FLIGHT_MAX: usize = 32;

/// How long news for the clients of another node may take.
pub(crate) const TELL_WAIT: Duration = Duration::from_secs(2);

/// A batch of a retry topic: the largest RocketMQ message, and twice that for records of other protocols.
pub(crate) const RETRY_BYTES_MAX: usize = 9 << 20;

/// The subscriptions of one session, and the bytes of their filters. Each save of the session writes them all.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 1_000;
pub(crate) const FILTERS_BYTES_MAX: usize = 256 << 10;
/// What waits in memory for one subscriber, which shares it with all others. Beyond it, the subscriber reads the log.
pub(crate) const INBOX_BYTES_MAX: usize = 8 << 20;
pub(crate) const INBOX_CHUNKS_MAX: usize = 1_024;
/// Subscribers of a node that read the log at the same time.
pub(crate) const CATCH_UP_READS_MAX: usize = 32;
/// The messages of one connection that are appended together, unless one is larger.
pub(crate) const PACKED_BYTES_MAX: usize = 512 << 10;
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

/// The headers of a record that become those of an AMQP message. One frame has to hold them.
pub(crate) const FOREIGN_HEADERS_BYTES_MAX: usize = 100 << 10;
/// The words in the routing key of a message and in `CC` and `BCC`. Each is a search among the bindings.
pub(crate) const ROUTING_WORDS_MAX: usize = 256;
/// The properties of a message. A frame has to hold them together with the headers of a dead letter.
pub(crate) const PROPERTIES_BYTES_MAX: usize = 120 << 10;
/// What a channel has routed and not stored yet. Routing more at once would hold other connections up.
pub(crate) const PUBLISHER_BYTES_MAX: usize = 1 << 20;
/// A consumer that takes none of its messages for so long gives them back.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(2);
/// The appends of one round that are under way at a time, and the bytes of their copies.
pub(crate) const ROUND_COPIES_MAX: usize = 1_024;
pub(crate) const ROUND_COPIES_BYTES_MAX: usize = 8 << 20;
/// The timeout of a commit's transaction in the log. If the client's node dies, the readers of its queues wait so long.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// A large commit gets one more second for so many bytes of copies, and for so many partitions, up to a limit.
pub(crate) const COMMIT_BYTES_PER_SECOND: usize = 4 << 20;
pub(crate) const COMMIT_PARTITIONS_PER_SECOND: usize = 100;
pub(crate) const COMMIT_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Each attempt of a commit that fails leaves aborted records in the log.
pub(crate) const COMMIT_ATTEMPTS_MAX: u32 = 4;
/// How long the answer to a commit waits for the markers. The outcome is certain without them.
pub(crate) const MARKERS_WAIT: Duration = Duration::from_secs(5);
/// How long a gateway keeps an idle transactional id. Its coordinator keeps it twice as long.
pub(crate) const SEAT_IDLE_MAX: Duration = Duration::from_secs(60);
/// The messages that wait at its own node for a consumer, from each partition.
pub(crate) const DELIVERY_WINDOW: u32 = 1_024;
/// What waits for a consumer at one node. One message may be larger.
pub(crate) const WAITING_DELIVERY_BYTES_MAX: usize = 256 << 10;
/// The queues that a channel stays attached to after it has fetched single messages from them.
pub(crate) const GETTERS_MAX: usize = 16;
/// How long a consumer's node waits for messages before it asks again.
pub(crate) const TAKE_WAIT: Duration = Duration::from_secs(10);
/// A consumer whose node has not asked for so long loses its messages.
pub(crate) const MEMBER_SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a new leader waits for consumers to claim the messages that they have.
pub(crate) const CLAIM_WAIT: Duration = Duration::from_millis(500);
/// How long a new leader waits for the consumers of an auto-delete queue, before it deletes the queue.
pub(crate) const CONSUMERS_WAIT: Duration = Duration::from_secs(30);
/// A node that cannot reach its cluster for so long sends its AMQP and STOMP clients away.
pub(crate) const OBSTACLE_TIME_MAX: Duration = Duration::from_secs(8);
/// How long a node that stops waits for consumers without acknowledgements to read what their sockets have.
pub(crate) const LAST_READS_WAIT: Duration = Duration::from_secs(5);
/// How long a declaration waits for a node to learn of it. One that takes longer is about to be fenced.
pub(crate) const SPREAD_WAIT: Duration = Duration::from_secs(5);

/// How often the nodes compare their interests in subjects.
pub(crate) const BEAT_PERIOD: Duration = Duration::from_secs(1);
/// How long a flush waits for another node.
pub(crate) const FLUSH_WAIT: Duration = Duration::from_secs(1);
/// The subscriptions to subjects of one node. One letter has to carry them all.
pub(crate) const SUBSCRIPTIONS_BYTES_MAX: usize = 32 << 20;
/// The members of a queue group with one filter at one node. Removing one moves the others.
pub(crate) const MEMBERS_MAX: usize = 10_000;
/// Subscribers share a larger payload instead of copying it.
pub(crate) const SHARED_PAYLOAD_BYTES: usize = 8 << 10;
/// A subscriber with more unsent bytes reads stored events from the log.
pub(crate) const BEHIND_BYTES: usize = 2 << 20;
/// What waits for a subscriber over HTTP before it is cut off.
pub(crate) const WATCH_BYTES_MAX: usize = 8 << 20;
/// What a publisher delivers before its subscribers get their turn.
pub(crate) const ROUND_BYTES_MAX: usize = 4 << 20;
/// Publishers are slowed down while so much waits for the connection to a node, by this pause after each read.
pub(crate) const CROWDED_LINK_BYTES: usize = 4 << 20;
pub(crate) const CROWDED_PAUSE: Duration = Duration::from_millis(5);
/// The stored events of one connection that wait for their append. Beyond it, the connection is not read.
pub(crate) const BACKLOG_BYTES_MAX: usize = 2 << 20;
/// The timers of a node for one user, and on a broker without a login.
pub(crate) const TIMERS_PER_USER_MAX: usize = 1_000;
pub(crate) const TIMERS_MAX: usize = 100_000;
/// The last value that a timer keeps for new subscribers.
pub(crate) const LAST_VALUE_BYTES_MAX: usize = 64 << 10;
/// The instances of services in one list, and how long they have to answer.
pub(crate) const INSTANCES_MAX: usize = 1_000;
pub(crate) const INSTANCES_WAIT: Duration = Duration::from_millis(300);

/// Threads that parse and compare schemas. Further calls wait.
#[cfg(feature = "registry")]
pub(crate) const PARSERS_MAX: usize = 2;

/// How long a producer or a search waits for the schema registry.
pub(crate) const REGISTRY_WAIT: Duration = Duration::from_secs(3);

/// Calls with a schema at a time. Each may hold 20 MiB of other schemas. Further ones wait.
#[cfg(feature = "registry")]
pub(crate) const SUBMISSIONS_MAX: usize = 8;
