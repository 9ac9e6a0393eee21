//! Requests that the nodes of a cluster send each other.
//!
//! They travel in Kafka's Envelope, as bytes that only Walser understands. Some turn their
//! connection into a stream of another protocol.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use env::Net;
use env::net::Stream;
use records::{LeaderEpoch, Offset};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use uuid::Uuid;
use wire::messages::envelope::{EnvelopeRequest, EnvelopeResponse};
use wire::{ErrorCode, frame};

use crate::connection::Connection;
use crate::connection::io::connect;
use crate::error::ClientError;

/// The version that every node speaks. Nodes do not offer Envelope to clients, so it is not
/// negotiated.
const ENVELOPE_VERSION: i16 = 0;

/// Where a follower is in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaPosition {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The leader epoch that the follower knows.
    pub leader_epoch: LeaderEpoch,
    /// Everything before this offset is in the follower's log, on stable storage if the topic is
    /// synced.
    pub offset: Offset,
    /// The epoch of the follower's last record; [`LeaderEpoch::NONE`] if its log is empty.
    pub last_epoch: LeaderEpoch,
    /// The first offset of the follower's log.
    pub log_start: Offset,
    /// Soft limit for this partition.
    pub bytes_max: i32,
    /// The follower numbers its positions, and each response repeats the number.
    pub serial: u64,
}

/// A leader's response to a follower for one partition.
#[derive(Clone, Debug)]
pub struct ReplicaPartitionResponse {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The batches from the follower's position on, or why there are none.
    pub outcome: Result<ReplicaRecords, ReplicaFetchError>,
}

/// Batches for a follower.
#[derive(Clone, Debug)]
pub struct ReplicaRecords {
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The first offset of the leader's log.
    pub log_start: Offset,
    /// Set if the follower's log ends with records that the leader does not have: the newest epoch
    /// that both know, and its end in the leader's log. There are no records then.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// Whole batches. A follower that has to begin at the log start gets one batch with the
    /// leader's producer state instead.
    pub batches: Bytes,
}

/// Why a leader returned no batches of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaFetchError {
    /// The node does not lead the partition, or in another epoch than the follower knows.
    NotLeader,
    /// The leader's log starts after the follower's position.
    OutOfRange,
    /// The leader cannot read its log.
    Storage,
}

impl Connection {
    /// Sends a message of Walser's inter-node protocol, wrapped in a Kafka Envelope request, and
    /// returns the response's payload.
    #[env::boxed]
    pub async fn send_node_request(
        &self,
        message: Vec<u8>,
        timeout: Duration,
    ) -> Result<Bytes, ClientError> {
        let request = EnvelopeRequest {
            request_data: message.into(),
            ..EnvelopeRequest::default()
        };
        let response = self
            .send_version(&request, ENVELOPE_VERSION, timeout)
            .await?;
        ErrorCode::from_wire(response.error_code)
            .ok()
            .map_err(|code| ClientError::broker("Envelope", self.address(), code, None))?;
        Ok(response.response_data.unwrap_or_default())
    }
}

/// Opens a connection to another node, and sends `message` in a Kafka Envelope request to switch
/// the connection to an inter-node stream protocol. Returns the raw stream once the node has
/// agreed.
pub async fn open_node_stream(
    net: &Net,
    address: &str,
    client_id: &str,
    message: Vec<u8>,
) -> Result<Stream, ClientError> {
    let mut stream = connect(net, address).await?;
    let connection_lost = |error: io::Error| ClientError::ConnectionLost {
        address: address.to_owned(),
        reason: error.to_string(),
    };
    let code = exchange_envelope(&mut stream, client_id, message)
        .await
        .map_err(connection_lost)?;
    code.ok()
        .map_err(|code| ClientError::broker("Envelope", address, code, None))?;
    Ok(stream)
}

/// Sends `message` in a Kafka Envelope request, and returns the error code of the response. Reads
/// no byte past the response, because the stream then switches to another protocol.
async fn exchange_envelope(
    stream: &mut Stream,
    client_id: &str,
    message: Vec<u8>,
) -> io::Result<ErrorCode> {
    let request = EnvelopeRequest {
        request_data: message.into(),
        ..EnvelopeRequest::default()
    };
    // This is the connection's only request, so its correlation id is 0.
    let encoded = frame::encode_request(ENVELOPE_VERSION, 0, Some(client_id), &request)
        .map_err(io::Error::other)?;
    stream
        .write_all(&encoded.to_bytes().unwrap_or_default())
        .await?;
    stream.flush().await?;

    // The response has no payload, so a length above 255 is an error.
    let len = u8::try_from(stream.read_u32().await?).map_err(io::Error::other)?;
    let mut response = vec![0; usize::from(len)];
    stream.read_exact(&mut response).await?;
    let (_, response) =
        frame::decode_response::<EnvelopeResponse>(response.into(), ENVELOPE_VERSION)
            .map_err(io::Error::other)?;
    Ok(ErrorCode::from_wire(response.error_code))
}
