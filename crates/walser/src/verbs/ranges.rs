//! Turns the positions that a user has given into ranges of offsets.

use std::ops::Range;

use client::{Cluster, Isolation, OffsetSpec, TopicPartition};
pub(super) use client::{OffsetRanges, RangeReader};
use records::{Offset, Timestamp};

use crate::cli::Position;
use crate::failure::Failure;

/// Resolves `positions` to a range of offsets in each partition, clamped to its log start and end.
pub(super) async fn resolve_ranges(
    cluster: &Cluster,
    isolation: Isolation,
    topic_partitions: &[TopicPartition],
    positions: Range<Position>,
) -> Result<OffsetRanges, Failure> {
    let now_ms = cluster.env().clock.wall_ms();
    let to_spec = |position| match position {
        Position::Start => OffsetSpec::Earliest,
        Position::End => OffsetSpec::Latest,
        Position::Offset(offset) => OffsetSpec::Exact(Offset(offset)),
        time => OffsetSpec::At(Timestamp(time.timestamp_ms(now_ms).unwrap_or(0).max(0))),
    };
    let specs = to_spec(positions.start)..to_spec(positions.end);
    Ok(client::resolve_ranges(cluster, isolation, topic_partitions, specs).await?)
}
