//! Small types and functions that the files of this module share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config::{GroupSettings, QueueSettings};
use coordinators::queue::anchored;
use env::clock::{Deadline, Timer};
use metadata::TopicId;
use uuid::Uuid;

use crate::drops::ConsumerKind;
use crate::requests::PartitionOffsets;

/// How often a subscription stores new leases, and checks for a reset that its node was not told
/// of. It ends after `IDLE_SWEEPS_MAX` such periods without a request.
pub(super) const SWEEP_PERIOD: Duration = Duration::from_secs(10);
pub(super) const IDLE_SWEEPS_MAX: u32 = 6;

/// How consumers take records. The settings of their group have different defaults for each style.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConsumerStyle {
    /// They fetch whole batches, as in Kafka's share groups.
    Batches,
    /// They lease single records, as in RocketMQ.
    Leases,
    /// The caller delivers by itself, and no settings apply.
    Direct,
}

impl ConsumerStyle {
    pub(super) fn settings(self, group: &GroupSettings) -> &QueueSettings {
        match self {
            ConsumerStyle::Batches => &group.queue,
            ConsumerStyle::Leases | ConsumerStyle::Direct => &group.leases,
        }
    }
}

/// What this node knew about a topic when it was deleted.
#[derive(Debug)]
pub(super) struct DeletedTopic {
    pub(super) id: TopicId,
    pub(super) name: Arc<str>,
    /// The offsets of each non-empty partition that this node led.
    pub(super) log_ranges: Vec<PartitionOffsets>,
    /// How many records waited, by the name and the partition of each queue.
    pub(super) backlogs: BTreeMap<(Arc<str>, i32), i64>,
}

/// The kind of consumer that the queue `name` serves, for the counts of dropped messages. The queue
/// must not be one of AMQP.
pub(super) fn consumer_kind_of(name: &str) -> ConsumerKind {
    // Only the name of a shared subscription's queue contains a start offset then.
    if anchored::start_offset_of(name).is_some() {
        ConsumerKind::Share
    } else {
        ConsumerKind::Group
    }
}

pub(super) async fn sleep_until(deadline: Deadline) {
    let mut timer = Timer::at(deadline);
    std::future::poll_fn(|context| timer.poll(context)).await;
}

pub(super) fn topic_id(bytes: [u8; 16]) -> TopicId {
    TopicId(Uuid::from_bytes(bytes))
}
