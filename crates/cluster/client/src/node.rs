//! Requests that the nodes of a cluster send each other.
//!
//! Messages of the metadata quorum travel in Kafka's Envelope, as bytes that only nodes understand.
//! Followers read from leaders over a stream. During an upgrade from a release without streams, they use Fetch like
//! consumers, but give their node id.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use env::Net;
use env::net::Stream;
use records::{LeaderEpoch, Offset};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use uuid::Uuid;
use wire::messages::envelope::{EnvelopeRequest, EnvelopeResponse};
use wire::messages::fetch::{
    FetchPartition, FetchRequest, FetchTopic, FetchableTopicResponse, ForgottenTopic,
    PartitionData, ReplicaState,
};
use wire::{ErrorCode, Records, frame};

use crate::connection::Connection;
use crate::connection::io::connect;
use crate::error::ClientError;

/// The version that every node speaks. Nodes do not offer Envelope to clients, so it is not negotiated.
const ENVELOPE_VERSION: i16 = 0;

/// The version of Fetch between nodes: topics by id, and the follower's broker epoch.
const FETCH_VERSION: i16 = 17;

/// A fetch of a follower. Like a consumer's session (KIP-227), it names only what changed since the
/// last fetch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaFetch {
    /// The follower.
    pub node: i32,
    /// The follower's broker epoch.
    pub node_epoch: i64,
    /// 0 starts a new session.
    pub session_id: i32,
    /// 0 starts a new session. After that, 1, 2 and so on.
    pub session_epoch: i32,
    /// How long the leader may wait for records.
    pub wait: Duration,
    /// Soft limit for the response.
    pub bytes_max: i32,
    /// Partitions that are new in the session, or have another position.
    pub positions: Vec<ReplicaPosition>,
    /// Partitions that leave the session.
    pub forgotten: Vec<(Uuid, i32)>,
}

/// Where a follower is in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaPosition {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The leader epoch that the follower knows.
    pub leader_epoch: LeaderEpoch,
    /// Everything before this offset is in the follower's log, on stable storage if the topic is synced.
    pub offset: Offset,
    /// The epoch of the follower's last record; [`LeaderEpoch::NONE`] if its log is empty.
    pub last_epoch: LeaderEpoch,
    /// The first offset of the follower's log.
    pub log_start: Offset,
    /// Soft limit for this partition.
    pub bytes_max: i32,
    /// On a stream, the follower numbers its positions, and each answer repeats the number. Fetch does not carry it.
    pub serial: u64,
}

/// The response to a [`ReplicaFetch`]. Partitions without news are left out.
#[derive(Clone, Debug, Default)]
pub struct ReplicaFetched {
    /// The session; 0 if there is none.
    pub session_id: i32,
    /// The partitions with news.
    pub parts: Vec<ReplicaPart>,
}

/// A leader's answer for one partition.
#[derive(Clone, Debug)]
pub struct ReplicaPart {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The batches from the follower's position on, or why there are none.
    pub outcome: Result<ReplicaRecords, ReplicaFault>,
}

/// Batches for a follower.
#[derive(Clone, Debug)]
pub struct ReplicaRecords {
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The first offset of the leader's log.
    pub log_start: Offset,
    /// Set if the follower's log ends with records that the leader does not have: the newest epoch that
    /// both know, and its end in the leader's log. There are no records then.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// Whole batches. A follower that has to begin at the log start gets one batch with the leader's producer state instead.
    pub batches: Bytes,
}

/// Why a leader returned no batches of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaFault {
    /// The node does not lead the partition, or in another epoch than the follower knows.
    NotLeader,
    /// The leader's log starts after the follower's position.
    OutOfRange,
    /// The leader cannot read its log.
    Storage,
    /// Anything else. The follower tries again later.
    Other(ErrorCode),
}

/// Why a fetch of a follower failed as a whole.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReplicaFetchError {
    /// The leader does not know the session. Start a new one.
    #[error("the leader does not know the fetch session")]
    SessionLost,
    /// The leader could not be asked, or refused.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl Connection {
    /// Sends a message that only nodes understand, and returns the reply.
    #[env::boxed]
    pub async fn ask_node(&self, message: Vec<u8>, within: Duration) -> Result<Bytes, ClientError> {
        let request =
            EnvelopeRequest { request_data: message.into(), ..EnvelopeRequest::default() };
        let response = self.send_version(&request, ENVELOPE_VERSION, within).await?;
        ErrorCode::from_wire(response.error_code)
            .ok()
            .map_err(|code| ClientError::broker("Envelope", self.address(), code, None))?;
        Ok(response.response_data.unwrap_or_default())
    }

    /// Reads from a leader as a follower. `within` is the time limit beyond the leader's own wait.
    pub async fn fetch_as_replica(
        &self,
        fetch: &ReplicaFetch,
        within: Duration,
    ) -> Result<ReplicaFetched, ReplicaFetchError> {
        let response =
            self.send_version(&request(fetch), FETCH_VERSION, fetch.wait + within).await?;
        match ErrorCode::from_wire(response.error_code) {
            ErrorCode::None => {}
            ErrorCode::FetchSessionIdNotFound | ErrorCode::InvalidFetchSessionEpoch => {
                return Err(ReplicaFetchError::SessionLost);
            }
            code => return Err(ClientError::broker("Fetch", self.address(), code, None).into()),
        }

        let parts = response.responses.into_iter().flat_map(parts).collect();
        Ok(ReplicaFetched { session_id: response.session_id, parts })
    }

    /// Returns when the connection is lost.
    pub async fn closed(&self) {
        self.0.link.closed().await;
    }
}

/// Opens a connection whose first message switches it to another protocol between nodes. Returns it once the node has agreed.
pub async fn open_node_stream(
    net: &Net,
    address: &str,
    client_id: &str,
    message: Vec<u8>,
) -> io::Result<Stream> {
    let mut stream = connect(net, address).await.map_err(io::Error::other)?;

    let request = EnvelopeRequest { request_data: message.into(), ..EnvelopeRequest::default() };
    let encoded = frame::encode_request(ENVELOPE_VERSION, 0, Some(client_id), &request)
        .map_err(io::Error::other)?;
    stream.write_all(&encoded.to_bytes().unwrap_or_default()).await?;
    stream.flush().await?;

    // The response has no data. The bytes after it belong to the other protocol.
    let len = u8::try_from(stream.read_u32().await?).map_err(io::Error::other)?;
    let mut response = vec![0; usize::from(len)];
    stream.read_exact(&mut response).await?;
    let (_, response) =
        frame::decode_response::<EnvelopeResponse>(response.into(), ENVELOPE_VERSION)
            .map_err(io::Error::other)?;
    match ErrorCode::from_wire(response.error_code).ok() {
        Ok(()) => Ok(stream),
        Err(code) => Err(io::Error::other(ClientError::broker("Envelope", address, code, None))),
    }
}

/// Converts a follower's fetch into a Fetch request.
fn request(fetch: &ReplicaFetch) -> FetchRequest {
    let mut topics: Vec<FetchTopic> = Vec::new();
    for position in &fetch.positions {
        let partition = FetchPartition {
            partition: position.partition,
            current_leader_epoch: position.leader_epoch.0,
            fetch_offset: position.offset.0,
            last_fetched_epoch: position.last_epoch.0,
            log_start_offset: position.log_start.0,
            partition_max_bytes: position.bytes_max,
            ..FetchPartition::default()
        };
        match topics.last_mut().filter(|topic| topic.topic_id == position.topic_id) {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(FetchTopic {
                topic_id: position.topic_id,
                partitions: vec![partition],
                ..FetchTopic::default()
            }),
        }
    }

    let forgotten = fetch.forgotten.iter().map(|(topic_id, partition)| ForgottenTopic {
        topic_id: *topic_id,
        partitions: vec![*partition],
        ..ForgottenTopic::default()
    });
    FetchRequest {
        replica_state: ReplicaState { replica_id: fetch.node, replica_epoch: fetch.node_epoch },
        max_wait_ms: i32::try_from(fetch.wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: 1,
        max_bytes: fetch.bytes_max,
        session_id: fetch.session_id,
        session_epoch: fetch.session_epoch,
        topics,
        forgotten_topics_data: forgotten.collect(),
        ..FetchRequest::default()
    }
}

fn parts(topic: FetchableTopicResponse) -> impl Iterator<Item = ReplicaPart> {
    let topic_id = topic.topic_id;
    topic.partitions.into_iter().map(move |data| ReplicaPart {
        topic_id,
        partition: data.partition_index,
        outcome: outcome(&data),
    })
}

/// Converts one partition of a Fetch response into batches for a follower, or into the reason why there are none.
fn outcome(data: &PartitionData) -> Result<ReplicaRecords, ReplicaFault> {
    match ErrorCode::from_wire(data.error_code) {
        ErrorCode::None => {}
        ErrorCode::OffsetOutOfRange => return Err(ReplicaFault::OutOfRange),
        ErrorCode::NotLeaderOrFollower
        | ErrorCode::FencedLeaderEpoch
        | ErrorCode::UnknownLeaderEpoch
        | ErrorCode::UnknownTopicId
        | ErrorCode::UnknownTopicOrPartition => return Err(ReplicaFault::NotLeader),
        ErrorCode::KafkaStorageError => return Err(ReplicaFault::Storage),
        other => return Err(ReplicaFault::Other(other)),
    }
    let diverging = (data.diverging_epoch.end_offset >= 0).then_some((
        LeaderEpoch(data.diverging_epoch.epoch),
        Offset(data.diverging_epoch.end_offset),
    ));
    Ok(ReplicaRecords {
        high_watermark: Offset(data.high_watermark),
        log_start: Offset(data.log_start_offset),
        diverging,
        batches: data.records.as_ref().and_then(Records::to_bytes).unwrap_or_default(),
    })
}
