//! What AMQP and STOMP count in this process.

use broker::activity::drops::{self, DropDetails};
use broker::queues::ConsumerKind;
use broker::topology::Name;
use monitor::metrics::{Metric, Samples, Scrape, counter, gauge};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use crate::naming::queue_topic_name;

/// Open AMQP connections.
pub(crate) static AMQP_CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
/// Open STOMP connections.
pub(crate) static STOMP_CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
/// Messages that clients published, and that are in their queues.
pub(crate) static PUBLISHED: AtomicU64 = AtomicU64::new(0);
/// Messages that were sent to consumers.
pub(crate) static DELIVERED: AtomicU64 = AtomicU64::new(0);
/// Messages that were sent to a dead-letter exchange.
pub(crate) static DEAD_LETTERS: AtomicU64 = AtomicU64::new(0);

static DROPPED: [AtomicU64; DropReason::ALL.len()] =
    [const { AtomicU64::new(0) }; DropReason::ALL.len()];

/// The detail that is recorded for a drop when a full queue rejects a new message.
pub(crate) const QUEUE_FULL_DETAIL: &str = "a full queue has refused it";

/// Why a message is gone without an acknowledgement or a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// No queue is bound for it.
    Unroutable,
    /// A consumer has rejected it.
    Rejected,
    /// Its time to live is over.
    Expired,
    /// Its queue was full.
    Full,
    /// It came back too often.
    DeliveryLimit,
}

impl DropReason {
    /// All reasons, with their labels.
    const ALL: [(DropReason, &str); 5] = [
        (DropReason::Unroutable, "unroutable"),
        (DropReason::Rejected, "rejected"),
        (DropReason::Expired, "expired"),
        (DropReason::Full, "maxlen"),
        (DropReason::DeliveryLimit, "delivery_limit"),
    ];

    /// Counts a number of messages as dropped for this reason.
    pub(crate) fn record_drops(self, message_count: usize, details: DropDetails<'_>) {
        if message_count > 0 {
            drops::record(
                "amqp",
                DropReason::ALL[self as usize].1,
                message_count as u64,
                details,
            );
            DROPPED[self as usize].fetch_add(message_count as u64, Relaxed);
        }
    }

    /// Counts a number of messages that the full queue with this name has rejected.
    pub(crate) fn record_rejected_by_full_queue(
        message_count: usize,
        Name { host: vhost, local }: &Name,
    ) {
        if message_count > 0 {
            let topic = queue_topic_name(vhost, local);
            DropReason::Full.record_drops(
                message_count,
                DropDetails {
                    topic: Some(&topic),
                    ..DropDetails::detail(QUEUE_FULL_DETAIL)
                },
            );
        }
    }

    fn total(self) -> u64 {
        DROPPED[self as usize].load(Relaxed)
    }
}

/// The rows for the table of metrics.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    gauge("walser_amqp_connections", "Open AMQP connections.", |_, out| out.add_unlabeled(AMQP_CONNECTIONS.load(Relaxed))),
    gauge("walser_stomp_connections", "Open STOMP connections.", |_, out| out.add_unlabeled(STOMP_CONNECTIONS.load(Relaxed))),
    counter("walser_amqp_published", "Messages that AMQP and STOMP clients published to queues.",
        |_, out| out.add_unlabeled(PUBLISHED.load(Relaxed))),
    counter("walser_amqp_delivered", "Messages sent to AMQP and STOMP consumers.", |_, out| out.add_unlabeled(DELIVERED.load(Relaxed))),
    counter("walser_amqp_dead_letters", "Messages that queues sent to a dead-letter exchange.",
        |_, out| out.add_unlabeled(DEAD_LETTERS.load(Relaxed))),
    counter("walser_amqp_dropped", "Messages that no queue took, or that a queue gave up without a dead letter.", write_dropped_samples)
        .panel("AMQP drops", "reason"),
];

fn write_dropped_samples(scrape: &Scrape, out: &mut Samples<'_>) {
    scrape.add_dropped_counts(out, ConsumerKind::Queue);
    for (reason, label) in DropReason::ALL {
        out.add(&[("reason", label)], reason.total());
    }
}
