//! Typed settings of the balancer and of the throttles on replication.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::balance_keys::RACK_AWARE;
use crate::list;
use crate::reader::SettingsReader;

/// The settings in [`BALANCE_KEYS`](crate::balance_keys::BALANCE_KEYS).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BalanceConfig {
    /// `balance.enable`.
    pub is_enabled: bool,
    /// `balance.dead.node.ms`; `None` means never.
    pub dead_after: Option<Duration>,
    /// `balance.disk.max.percent`.
    pub full_percent: u64,
    /// The bytes per second that this node sends to throttled replicas.
    pub send_rate: u64,
    /// The bytes per second that the throttled replicas on this node receive.
    pub receive_rate: u64,
    /// `replica.selector.class`.
    pub reads_from_followers: bool,
}

impl BalanceConfig {
    /// Reads the settings for balancing. Kafka's throttled rates, where set, override
    /// `balance.bytes.per.second`.
    pub(crate) fn read(reader: SettingsReader<'_>) -> BalanceConfig {
        let rate = |name: &str| match reader.settings.explicit(name) {
            [] => reader.parsed("balance.bytes.per.second"),
            _ => reader.parsed::<u64>(name).max(1),
        };
        BalanceConfig {
            is_enabled: reader.boolean("balance.enable"),
            dead_after: u64::try_from(reader.parsed::<i64>("balance.dead.node.ms"))
                .ok()
                .map(Duration::from_millis),
            full_percent: reader.parsed("balance.disk.max.percent"),
            send_rate: rate("leader.replication.throttled.rate"),
            receive_rate: rate("follower.replication.throttled.rate"),
            reads_from_followers: reader.text("replica.selector.class").as_deref()
                == Some(RACK_AWARE),
        }
    }
}

/// A list of throttled replicas: `*` for all, or items of the form `PARTITION:NODE`, such as `0:1`.
/// Other items are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ThrottledReplicas {
    has_all: bool,
    listed: BTreeSet<(i32, i32)>,
}

impl ThrottledReplicas {
    /// Parses the value of `leader.replication.throttled.replicas` or its follower counterpart: `*`
    /// or a list of `PARTITION:NODE`.
    pub(crate) fn parse(list: &str) -> ThrottledReplicas {
        let parse_replica = |item: &str| {
            let (partition, node) = item.split_once(':')?;
            partition.trim().parse().ok().zip(node.trim().parse().ok())
        };
        ThrottledReplicas {
            has_all: list::items(list).any(|item| item == "*"),
            listed: list::items(list).filter_map(parse_replica).collect(),
        }
    }

    /// Whether the list includes the replica of `partition` on `node`.
    #[must_use]
    pub fn contains(&self, partition: i32, node: i32) -> bool {
        self.has_all || self.listed.contains(&(partition, node))
    }
}
