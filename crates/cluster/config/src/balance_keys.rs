//! The settings of the balancer, of slow nodes, of throttles between nodes, and of reads from followers.

use super::key::ConfigKey;
use super::key::Valid::{Any, OneOf, Range};
use super::key::ValueType::{Boolean, Int, Long, String as Text};

const NO_BALANCER: &str = "Kafka moves replicas only when a person tells it where";
const NO_DEMOTION: &str = "Kafka drops only a follower, after replica.lag.time.max.ms";
const NO_LIMIT: &str = "9223372036854775807";
const BY_DEFAULT: &str =
    "in Kafka it covers only listed replicas, and includes what producers add meanwhile";
pub(crate) const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
const LEADER_ONLY: &str = "org.apache.kafka.common.replica.LeaderSelector";

#[rustfmt::skip]
pub(crate) const BALANCE_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("balance.bytes.per.second", Long, Some("52428800"), Range(1, i64::MAX), "How fast a node sends, and how fast it receives, the old records of new replicas. What producers add meanwhile comes on top.").live().not_in_kafka(NO_BALANCER),
    ConfigKey::broker("balance.dead.node.ms", Long, Some("900000"), Range(-1, i64::MAX), "How long a node may be down before its replicas are rebuilt on other nodes. -1 means for ever.").live().not_in_kafka(NO_BALANCER),
    ConfigKey::broker("balance.disk.max.percent", Int, Some("85"), Range(10, 100), "How full a disk may be before its replicas move to nodes with room.").live().not_in_kafka(NO_BALANCER),
    ConfigKey::broker("balance.enable", Boolean, Some("true"), Any, "Whether the cluster moves replicas by itself: to new nodes, and away from dead and full ones. Moves that a person asks for happen anyway.").live().high().not_in_kafka(NO_BALANCER),
    ConfigKey::broker("crash.recovery.wait.ms", Long, Some("120000"), Range(0, i64::MAX), "After a crash of all in-sync replicas, how long the first that returns waits for a second. That protects records if its disk was rolled back to a snapshot.").live().not_in_kafka("Kafka does not count a replica as complete after a crash"),
    ConfigKey::broker("follower.replication.throttled.rate", Long, Some(NO_LIMIT), Range(0, i64::MAX), "If it is set, it replaces balance.bytes.per.second for what this node receives.").live().low().differs(BY_DEFAULT),
    ConfigKey::broker("leader.replication.throttled.rate", Long, Some(NO_LIMIT), Range(0, i64::MAX), "If it is set, it replaces balance.bytes.per.second for what this node sends.").live().low().differs(BY_DEFAULT),
    ConfigKey::broker("log.check.reads.enable", Boolean, Some("true"), Any, "Whether records of replicated partitions that are older than a second are checked before they are served. Damage is then repaired before a consumer sees it. Delayed records are always checked.").live().not_in_kafka("Kafka serves what is in the file"),
    ConfigKey::broker("replica.selector.class", Text, Some(RACK_AWARE), OneOf(&[RACK_AWARE, LEADER_ONLY, ""]), "Whether a consumer with client.rack reads from a follower in that rack, or always from the leader. Empty means from the leader.").live().differs("Kafka's default is the leader, and it loads other classes too"),
    ConfigKey::broker("slow.node.delay.ms", Long, Some("40"), Range(0, i64::MAX), "A node is demoted if its round trips take this long, or its timers are this late, and that is five times the figure of the other nodes. 0 means never.").live().not_in_kafka(NO_DEMOTION),
    ConfigKey::broker("slow.node.stall.ms", Long, Some("1000"), Range(0, i64::MAX), "A disk counts as hung if it does not answer for this long. The other nodes take over 1.5 seconds later. 0 means never.").live().not_in_kafka(NO_DEMOTION),
    ConfigKey::broker("slow.node.sync.ms", Long, Some("20"), Range(0, i64::MAX), "A node is demoted if its syncs take this long, and five times as long as those of the other nodes. 0 means never.").live().not_in_kafka(NO_DEMOTION),
];
