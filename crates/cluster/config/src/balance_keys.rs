//! The settings of the balancer, of slow nodes, of throttles between nodes, and of reads from
//! followers.

use super::key::ConfigKey;
use super::key::ValidValues::{Any, OneOf, Range};
use super::key::ValueType::{Boolean, Int, Long, String as Text};

const NO_BALANCER: &str = "Kafka moves replicas only when an operator reassigns them";
const NO_DEMOTION: &str =
    "Kafka only removes a slow follower from the ISR, after replica.lag.time.max.ms";
const NO_LIMIT: &str = "9223372036854775807";
const BY_DEFAULT: &str = "In Kafka, it covers only the listed replicas, and also counts records that producers add during the move";
pub(crate) const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
const LEADER_ONLY: &str = "org.apache.kafka.common.replica.LeaderSelector";

#[rustfmt::skip]
pub(crate) const BALANCE_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("balance.bytes.per.second", Long, Some("52428800"), Range(1, i64::MAX), "The throttle for replica moves: the rate at which a node sends, and at which it receives, existing records for new replicas. Records that producers add during the move do not count against it.").live().not_in_kafka(NO_BALANCER),
    ConfigKey::broker("balance.dead.node.ms", Long, Some("900000"), Range(-1, i64::MAX), "How long a node may be down before its replicas are rebuilt on other nodes. -1 means that they are never rebuilt.").live().not_in_kafka(NO_BALANCER),
    ConfigKey::broker("balance.disk.max.percent", Int, Some("85"), Range(10, 100), "How full a disk may be before its replicas move to nodes with room.").live().not_in_kafka(NO_BALANCER),
    ConfigKey::broker("balance.enable", Boolean, Some("true"), Any, "Whether the cluster moves replicas automatically: to new nodes, and away from dead nodes and full disks. Moves that an operator requests run regardless.").live().high().not_in_kafka(NO_BALANCER),
    ConfigKey::broker("crash.recovery.wait.ms", Long, Some("-1"), Range(-1, i64::MAX), "After all in-sync replicas have crashed, how long the first replica that returns waits for a second replica, or -1 for no limit. After this time it leads as in an unclean election, which loses records if its disk was rolled back. With a limit, all in-sync replicas sync each record before its acknowledgement, whatever sync.replicas says.").live().not_in_kafka("Kafka does not count a replica as complete after a crash"),
    ConfigKey::broker("follower.replication.throttled.rate", Long, Some(NO_LIMIT), Range(0, i64::MAX), "If set, overrides the throttle balance.bytes.per.second for the data that this node receives.").live().low().differs(BY_DEFAULT),
    ConfigKey::broker("leader.replication.throttled.rate", Long, Some(NO_LIMIT), Range(0, i64::MAX), "If set, overrides the throttle balance.bytes.per.second for the data that this node sends.").live().low().differs(BY_DEFAULT),
    ConfigKey::broker("log.check.reads.enable", Boolean, Some("true"), Any, "Has no effect: the broker always checks the records that it reads from the disk. The key is accepted so that older configurations still load.").live().not_in_kafka("Kafka serves records without checking them"),
    ConfigKey::broker("replica.selector.class", Text, Some(RACK_AWARE), OneOf(&[RACK_AWARE, LEADER_ONLY, ""]), "Whether a consumer with client.rack reads from a follower in that rack, or always from the leader. Empty means from the leader.").live().differs("Kafka's default is the leader, and it loads other classes too"),
    ConfigKey::broker("slow.node.delay.ms", Long, Some("40"), Range(0, i64::MAX), "A node is demoted as slow if its round trips take this long or its timers are this late, and the delay is also five times that of the other nodes. 0 disables this check.").live().not_in_kafka(NO_DEMOTION),
    ConfigKey::broker("slow.node.stall.ms", Long, Some("1000"), Range(0, i64::MAX), "A disk counts as hung if it does not respond for this long. The other nodes take over 1.5 seconds later. A node is demoted if one read takes 30 times as long. 0 disables these checks.").live().not_in_kafka(NO_DEMOTION),
    ConfigKey::broker("slow.node.sync.ms", Long, Some("20"), Range(0, i64::MAX), "A node is demoted as slow if its disk syncs take this long, and also five times as long as the syncs of the other nodes. 0 disables this check.").live().not_in_kafka(NO_DEMOTION),
];
