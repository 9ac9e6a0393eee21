//! Reads the backlog of one reader at the leader of its partition, within a budget.

use broker::queues::{InFlightSnapshot, InFlightState};
use broker::read::Isolation;
use gateway::{Result, incomplete_response, unavailable};
use records::Offset;
use records::delivery::QueueId;

use crate::inspector::Inspector;
use crate::limits::{PEEKED_BYTES_MAX, RUNS_MAX, SCAN_BYTES_MAX};
use crate::protocol::{Progress, ReaderProgress, ScanResult, Unsettled};

/// Each read counts as at least this many bytes, so that a log with only transaction markers ends
/// the scan too.
const BYTES_PER_READ_MIN: usize = 4096;

/// Counts the waiting and in-flight messages of a reader (a group, queue or session) in a partition
/// that this node leads, and returns the first `message_limit` of them.
///
/// Reads until it has that many, or to the end if the limit is 0, but at most `SCAN_BYTES_MAX`.
/// Unread offsets count as waiting.
#[env::boxed]
pub(crate) async fn scan_backlog(
    inspector: &Inspector,
    progress: &ReaderProgress,
    message_limit: usize,
) -> Result<ScanResult> {
    let partition = inspector
        .leader_partition(progress.partition)
        .ok_or_else(|| unavailable("the partition has another leader"))?;
    let record_filter = inspector
        .protocols
        .read()
        .iter()
        .find_map(|protocol| protocol.record_filter(progress));
    let unsettled = unsettled_offsets(inspector, progress).await?;
    let mut from = unsettled.start().max(partition.log_start());
    let end = partition.last_stable_offset();

    let mut result = ScanResult::default();
    let mut bytes_read = 0;
    while from < end
        && bytes_read < SCAN_BYTES_MAX
        && (message_limit == 0 || result.messages.len() < message_limit)
    {
        let window = inspector
            .internal_client
            .replicas
            .read_entries(&partition, from, Isolation::Committed)
            .await?;
        for entry in &window.entries {
            let record = entry.record();
            let record_state = unsettled.delivery_state(entry.offset).filter(|_| {
                record_filter
                    .as_ref()
                    .is_none_or(|matches| matches(&record))
            });
            let Some((state, delivery_count)) = record_state else {
                continue;
            };
            let is_in_flight = matches!(state, InFlightState::Held(_));
            if is_in_flight {
                result.in_flight += 1;
            } else {
                result.waiting += 1;
            }
            result.oldest_timestamp.get_or_insert(entry.timestamp.0);

            if result.messages.len() < message_limit {
                let to_preview = |field: &[u8]| {
                    String::from_utf8_lossy(&field[..field.len().min(PEEKED_BYTES_MAX)])
                        .into_owned()
                };
                result.messages.push(Unsettled {
                    kind: progress.reader.backlog.kind.clone(),
                    topic: progress.reader.backlog.topic.clone(),
                    partition: progress.partition.number,
                    offset: entry.offset.0,
                    time: entry.timestamp.0,
                    held: is_in_flight,
                    attempt: Some(delivery_count).filter(|count| *count > 0),
                    key: record.key.map(to_preview),
                    value: record.value.map(to_preview),
                });
            }
        }

        // Skip the settled offsets between two runs of open ones.
        let next = window.offsets.end.max(from.next());
        let next_run = unsettled
            .in_flight
            .partition_point(|(offsets, ..)| offsets.end <= next);
        let next_open = unsettled
            .in_flight
            .get(next_run)
            .map_or(unsettled.end, |(offsets, ..)| offsets.start);
        from = next.max(next_open);
        bytes_read += window.retained_bytes.max(BYTES_PER_READ_MIN);
        tokio::task::consume_budget().await;
    }

    result.waiting += (end - from).max(0);
    // The queue's list of open runs is truncated at `RUNS_MAX`.
    result.is_estimate = from < end || unsettled.in_flight.len() == RUNS_MAX;
    Ok(result)
}

/// The offsets that a reader (a group, queue or session) has not settled in a partition. A queue
/// knows them itself. For a reader with a plain offset, they are those in flight, and all from that
/// offset on.
async fn unsettled_offsets(
    inspector: &Inspector,
    ReaderProgress {
        partition,
        progress,
        ..
    }: &ReaderProgress,
) -> Result<InFlightSnapshot> {
    match progress {
        Progress::Queue(name) => {
            let id = QueueId {
                topic: partition.topic,
                partition: partition.number,
            };
            inspector
                .internal_client
                .drivers
                .queues
                .describe_in_flight(name, id, Offset::ZERO, RUNS_MAX)
                .await?
                .ok_or_else(incomplete_response)
        }
        Progress::Cursor(end, in_flight) => {
            let in_flight =
                std::collections::BTreeSet::from_iter(in_flight.iter().copied().map(Offset));
            // Such a reader tracks neither delivery counts nor consumers.
            let open = in_flight
                .into_iter()
                .map(|offset| (offset..offset.next(), 0, InFlightState::Held("".into())));
            Ok(InFlightSnapshot {
                end: Offset(*end),
                in_flight: open.collect(),
            })
        }
    }
}
