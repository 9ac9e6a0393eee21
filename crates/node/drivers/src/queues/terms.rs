//! Small terms that the files of this module share.

use std::time::Duration;

use config::{GroupSettings, QueueSettings};
use coordinators::queue::anchored;
use env::clock::{Deadline, Timer};
use metadata::TopicId;
use uuid::Uuid;

use crate::drops::Reader;

/// How often a subscription stores new leases, and looks for a reset that its node was not told of. It ends after so many periods
/// without a request.
pub(super) const SWEEP_PERIOD: Duration = Duration::from_secs(10);
pub(super) const IDLE_SWEEPS_MAX: u32 = 6;

/// How consumers take records. The settings of their group have other defaults for each style.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Batches,
    Leases,
    /// The caller delivers by itself, and no settings apply.
    Direct,
}

impl Style {
    pub(super) fn settings(self, group: &GroupSettings) -> &QueueSettings {
        match self {
            Style::Batches => &group.queue,
            Style::Leases | Style::Direct => &group.leases,
        }
    }
}

/// Who reads the queue with this name. `is_direct` tells that it belongs to AMQP.
pub(super) fn reader_of(name: &str, is_direct: bool) -> Reader {
    match anchored::start_of(name) {
        _ if is_direct => Reader::Queue,
        Some(_) => Reader::Share,
        None => Reader::Group,
    }
}

pub(super) async fn sleep_until(deadline: Deadline) {
    let mut timer = Timer::at(deadline);
    std::future::poll_fn(|context| timer.poll(context)).await;
}

pub(super) fn topic_id(bytes: [u8; 16]) -> TopicId {
    TopicId(Uuid::from_bytes(bytes))
}
