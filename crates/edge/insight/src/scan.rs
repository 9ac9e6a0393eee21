//! Reads the backlog of one reader at the leader of its partition, within a budget.

use broker::queues::{OpenRecordState, QueueExcerpt};
use broker::read::Isolation;
use gateway::{Result, incomplete, unavailable};
use records::Offset;
use records::delivery::QueueId;

use crate::inspector::Inspector;
use crate::limits::{PEEKED_BYTES_MAX, RUNS_MAX, SCAN_BYTES_MAX};
use crate::protocol::{Pending, Progress, ScanResult, Unsettled};

/// Each read counts as at least this many bytes, so that a log with only transaction markers ends the scan too.
const WINDOW_BYTES_MIN: usize = 4096;

/// Counts the waiting and held messages of a reader in a partition that this node leads, and returns the first `count` of them.
///
/// Reads until it has `count` messages, or to the end if `count` is 0, but at most `SCAN_BYTES_MAX`. Unread offsets count as waiting.
#[env::boxed]
pub(crate) async fn scan(here: &Inspector, pending: &Pending, count: usize) -> Result<ScanResult> {
    let partition = here
        .led(pending.partition)
        .ok_or_else(|| unavailable("the partition has another leader"))?;
    let selector = here.protocols.read().iter().find_map(|it| it.selects(pending));
    let excerpt = excerpt(here, pending).await?;
    let mut from = excerpt.start().max(partition.log_start());
    let end = partition.last_stable();

    let mut scanned = ScanResult::default();
    let mut bytes = 0;
    while from < end && bytes < SCAN_BYTES_MAX && (count == 0 || scanned.first.len() < count) {
        let window =
            here.remote.replicas.read_entries(&partition, from, Isolation::Committed).await?;
        for entry in &window.entries {
            let record = entry.record();
            let open = excerpt
                .standing(entry.offset)
                .filter(|_| selector.as_ref().is_none_or(|it| it(&record)));
            let Some((standing, deliveries)) = open else { continue };
            let held = matches!(standing, OpenRecordState::Held(_));
            if held {
                scanned.held += 1;
            } else {
                scanned.waiting += 1;
            }
            scanned.oldest.get_or_insert(entry.timestamp.0);

            if scanned.first.len() < count {
                let text = |it: &[u8]| {
                    String::from_utf8_lossy(&it[..it.len().min(PEEKED_BYTES_MAX)]).into_owned()
                };
                scanned.first.push(Unsettled {
                    kind: pending.reader.backlog.kind.clone(),
                    topic: pending.reader.backlog.topic.clone(),
                    partition: pending.partition.number,
                    offset: entry.offset.0,
                    time: entry.timestamp.0,
                    held,
                    attempt: Some(deliveries).filter(|it| *it > 0),
                    key: record.key.map(text),
                    value: record.value.map(text),
                });
            }
        }

        // Skip the settled offsets between two runs of open ones.
        let next = window.offsets.end.max(from.next());
        let run = excerpt.open.get(excerpt.open.partition_point(|it| it.0.end <= next));
        from = next.max(run.map_or(excerpt.end, |it| it.0.start));
        bytes += window.bytes.max(WINDOW_BYTES_MIN);
        tokio::task::consume_budget().await;
    }

    scanned.waiting += (end - from).max(0);
    scanned.is_estimate = from < end || excerpt.open.len() == RUNS_MAX;
    Ok(scanned)
}

/// The offsets that a reader has not settled in a partition, from its queue or from its cursor.
async fn excerpt(
    here: &Inspector,
    Pending { partition, progress, .. }: &Pending,
) -> Result<QueueExcerpt> {
    match progress {
        Progress::Queue(name) => {
            let id = QueueId { topic: partition.topic, partition: partition.number };
            here.remote
                .drivers
                .queues
                .excerpt(name, id, Offset::ZERO, RUNS_MAX)
                .await?
                .ok_or_else(incomplete)
        }
        Progress::Cursor(end, held) => {
            let held = std::collections::BTreeSet::from_iter(held.iter().copied().map(Offset));
            let open =
                held.into_iter().map(|it| (it..it.next(), 0, OpenRecordState::Held("".into())));
            Ok(QueueExcerpt { end: Offset(*end), open: open.collect() })
        }
    }
}
