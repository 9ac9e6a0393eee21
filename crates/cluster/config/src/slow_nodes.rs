//! Typed settings for nodes that are slow, or late after a crash.

use std::time::Duration;

use metadata::Latencies;

use crate::reader::Reader;

/// When the cluster goes on without a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowNodeConfig {
    /// The settings `slow.node.*`.
    pub limits: Latencies,
    /// `crash.recovery.wait.ms`, unless that sets no limit.
    pub crash_recovery_wait: Option<Duration>,
}

impl SlowNodeConfig {
    pub(crate) fn read(read: Reader<'_>) -> SlowNodeConfig {
        let time = |name| Duration::from_millis(read.ms(name));
        SlowNodeConfig {
            limits: Latencies {
                stall: time("slow.node.stall.ms"),
                sync: time("slow.node.sync.ms"),
                timer: time("slow.node.delay.ms"),
                round_trip: time("slow.node.delay.ms"),
            },
            crash_recovery_wait: read
                .parsed::<i64>("crash.recovery.wait.ms")
                .try_into()
                .ok()
                .map(Duration::from_millis),
        }
    }
}
