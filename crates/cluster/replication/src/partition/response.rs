//! What a leader sends to a follower for one partition. [`super::leading`] reads it, and
//! [`super::session`] collects it.

use client::ReplicaPosition;
use log::LogSlice;
use records::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

/// What a follower gets of one partition.
#[derive(Debug)]
pub struct FollowerResponse {
    /// The fetch position that this responds to.
    pub position: ReplicaPosition,
    /// The batches from the follower's position on, or why there are none.
    pub outcome: Result<FollowerBatches, FollowerFetchError>,
}

/// Batches for a follower.
#[derive(Debug)]
pub struct FollowerBatches {
    /// Whole batches; may be empty.
    pub slice: LogSlice,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The first offset of the leader's log. If it is after the follower's position, the follower
    /// continues there.
    pub log_start: Offset,
    /// Set if the follower's log ends with records that the leader does not have: the leader's
    /// newest epoch that is not above the follower's last one, and its end.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// The leader sends the next batches without waiting for another position.
    pub streams_more: bool,
}

/// Why a follower gets no batches of a partition. Variants are encoded by their position, so new
/// ones go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowerFetchError {
    /// There is no such partition here, or not yet.
    UnknownPartition,
    /// This node does not lead the partition.
    NotLeader,
    /// The follower knows an older leader epoch.
    FencedEpoch,
    /// The follower knows a newer leader epoch.
    UnknownEpoch,
    /// The position is not in the leader's log.
    OutOfRange,
    /// The leader's log cannot be read.
    Storage,
}

/// The result of reading one partition for a follower.
#[derive(Debug)]
pub(crate) enum ReadOutcome {
    /// Records, or why there are none.
    Response(FollowerResponse),
    /// There is nothing to send now.
    Nothing,
    /// The follower has to wait for the throttle.
    Throttled,
    /// The next batch does not fit into this response.
    ResponseFull,
    /// Try again from a thread that may wait for the disk.
    WouldBlock,
}

/// The bytes that a follower may get of one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadLimit {
    /// The limit for all batches together.
    pub bytes_max: usize,
    /// The first batch may be larger.
    pub at_least_one: bool,
}
