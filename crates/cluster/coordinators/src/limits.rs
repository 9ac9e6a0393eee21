//! Every limit of the group coordinator, with its reason. Limits that are settings in Kafka are the
//! defaults of `GroupConfig`; the others are fixed.

use std::time::Duration;

/// The shortest session timeout. Kafka's default: with a shorter one, a single lost heartbeat or a
/// pause of the client removes the member and causes a rebalance.
pub const SESSION_TIMEOUT_MIN: Duration = Duration::from_secs(6);

/// The longest session timeout. Kafka's default: nobody reads the partitions of a dead member until its
/// session ends.
pub const SESSION_TIMEOUT_MAX: Duration = Duration::from_secs(30 * 60);

/// How long the first rebalance of an empty group waits for more members. Kafka's default: members
/// that start together get one rebalance instead of one each.
pub const INITIAL_REBALANCE_DELAY: Duration = Duration::from_secs(3);

/// Members of a classic consumer group, unless `group.max.size` is set. The response to the group leader and the group's stored record
/// must each fit into one frame.
/// Kafka: no limit.
pub const GROUP_SIZE_MAX: u32 = 1_000;

/// Pending members of a group: ids that were given out and have not joined. They expire with their
/// session timeout. Without a limit, a client that joins in a loop fills the memory.
pub const PENDING_MEMBERS_MAX: usize = 1_000;

/// Protocols (assignors) that a group member can offer. Clients offer one to three.
/// Kafka: none found.
pub const PROTOCOLS_PER_MEMBER_MAX: usize = 64;

/// Total protocol metadata of all members of a group. The group leader receives all of it in one response, and part of it is stored in
/// one record.
/// Kafka: none found.
pub const GROUP_METADATA_BYTES_MAX: usize = 8 << 20;

/// The records of one commit, or one group record, in bytes: Kafka's default for `message.max.bytes`
/// less the batch header.
pub const RECORDS_BYTES_MAX: usize = 1_048_588 - 1_024;

/// Length of the metadata string of a committed offset. Kafka's default.
pub const OFFSET_METADATA_MAX: u32 = 4_096;

/// How long the offsets of an empty group are kept. Kafka's default, a week.
pub const OFFSETS_RETENTION: Duration = Duration::from_secs(7 * 24 * 3_600);

/// How often a group's offsets are checked for expiry. Kafka's default.
pub const OFFSETS_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// How long the join of a new member may be parked. Kafka's fixed value: a new member sends no
/// heartbeats while its join waits.
pub const NEW_MEMBER_JOIN_TIMEOUT: Duration = Duration::from_secs(300);

/// Groups in one coordinator shard. This many empty groups use about 100 MB.
/// Kafka: none found.
pub const GROUPS_PER_SHARD_MAX: usize = 100_000;

/// Committed offsets in one coordinator shard. They use about 150 MB without offset metadata.
/// Kafka: none found.
pub const OFFSETS_PER_SHARD_MAX: usize = 1_000_000;

/// The shortest time before a rebalance that no member has joined is checked again. A member may ask
/// for a rebalance timeout of zero.
pub const JOIN_RETRY_MIN: Duration = Duration::from_secs(1);

/// The shortest interval between two expiry checks of a group's offsets.
pub const OFFSETS_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Members of a consumer group, share group or streams group, regardless of its settings. They use about 200 MB.
/// Kafka: no limit, and 200 in a share group.
pub const MANAGED_SIZE_MAX: usize = 100_000;

/// An id in a managed group, in bytes. The keys of its records repeat the ids.
pub const ID_BYTES_MAX: usize = 1_024;

/// Total size of the encoded subscriptions of a consumer group, share group or streams group. This is enough for 5,000 members with 200
/// topics each.
/// Kafka: none found.
pub const PROFILES_BYTES_MAX: usize = 32 << 20;

/// Distinct regular expressions that a group subscribes to. Each is matched against every topic. Most groups have one.
/// Kafka: none found.
pub const REGEXES_PER_GROUP_MAX: usize = 64;

/// Length of a subscription's regular expression. This is enough to list 100 topics.
/// Kafka: none found.
pub const REGEX_BYTES_MAX: usize = 4_096;

/// A compiled regular expression. Its size bounds the work for each character of a name.
pub const REGEX_PROGRAM_BYTES_MAX: usize = 192 << 10;

/// The heartbeat interval of a member that is about to get work. With the usual 5 s, a partition that
/// its owner has given up would have no reader for that long.
pub const WAITING_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The least time between two runs of an assignor, for each 100 members. Without it, an assignment
/// interval of 0 makes the start of a large group quadratic.
pub const ASSIGNMENT_PAUSE_PER_100_MEMBERS: Duration = Duration::from_millis(10);

/// Passes of the uniform assignor over unequal subscriptions. Every pass leaves a valid assignment.
pub const BALANCE_PASSES_MAX: usize = 16;

/// Members that the sticky assignor compares for one task, which keeps its work linear in the tasks.
pub const TASK_CANDIDATES_MAX: usize = 64;

/// Tasks of a streams group. All tasks must fit into the record of one member.
/// Kafka: none found.
pub const TASKS_MAX: usize = 50_000;

/// A member keeps its equal share of this many task offsets. They are only hints for the assignor.
pub const TASK_OFFSETS_PER_GROUP: usize = 4 * TASKS_MAX;

/// Units that a heartbeat may report: more than the record of a member can hold.
pub const OWNED_UNITS_MAX: usize = 100_000;

/// Topics in a streams topology. The broker looks them up after each metadata change.
/// Kafka: none found.
pub const TOPOLOGY_TOPICS_MAX: usize = 10_000;

/// The time between two attempts to create the internal topics of a streams group.
pub const TOPIC_CREATION_INTERVAL: Duration = Duration::from_secs(2);

/// Partitions of a topic in the record of a share group. No record can list more, so it is damaged.
pub const SHARE_PARTITIONS_MAX: i32 = 1 << 20;

/// Members of a group of classic clients. Each member requests the whole member list whenever the list changes.
/// RocketMQ: none found.
pub const MEMBER_LIST_MEMBERS_MAX: usize = 1_000;

/// The filters of one member of a member list, which share a record, and those of all members, which share an answer.
pub const MEMBER_FILTER_BYTES_MAX: usize = 128 << 10;
/// See [`MEMBER_FILTER_BYTES_MAX`].
pub const MEMBER_LIST_FILTER_BYTES_MAX: usize = 4 << 20;

/// Queue locks of a group of classic clients.
/// RocketMQ: none found.
pub const MEMBER_LIST_LOCKS_MAX: usize = 10_000;
