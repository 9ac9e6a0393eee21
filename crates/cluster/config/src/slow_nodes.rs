//! Typed settings for nodes that are slow, or late after a crash.

use std::time::Duration;

use metadata::Latencies;

use crate::reader::SettingsReader;

/// A read hangs after so many times `slow.node.stall.ms`. Opening a log after a crash also counts
/// as a read, and can take some seconds.
const STALLS_PER_HUNG_READ: u32 = 30;

/// When the cluster goes on without a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowNodeConfig {
    /// The settings `slow.node.*`.
    pub limits: Latencies,
    /// `crash.recovery.wait.ms`, unless that sets no limit.
    pub crash_recovery_wait: Option<Duration>,
}

impl SlowNodeConfig {
    /// Reads the latencies above which a node counts as slow, and how long to wait for a replica
    /// after a crash. A negative wait means no limit.
    pub(crate) fn read(reader: SettingsReader<'_>) -> SlowNodeConfig {
        let time = |name| Duration::from_millis(reader.ms(name));
        SlowNodeConfig {
            limits: Latencies {
                stall: time("slow.node.stall.ms"),
                sync: time("slow.node.sync.ms"),
                timer: time("slow.node.delay.ms"),
                round_trip: time("slow.node.delay.ms"),
                read: time("slow.node.stall.ms").saturating_mul(STALLS_PER_HUNG_READ),
            },
            crash_recovery_wait: reader
                .parsed::<i64>("crash.recovery.wait.ms")
                .try_into()
                .ok()
                .map(Duration::from_millis),
        }
    }
}
