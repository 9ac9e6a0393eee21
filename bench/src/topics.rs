//! Tasks before and after a run, one request at a time: creating and deleting topics, reading high
//! watermarks, and reading back a sample of the batches.
//!
//! The fixed versions are not flexible and are supported by Kafka 4, Walser and the floor server.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use wire::messages::api_versions::ApiVersionsRequest;
use wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use wire::messages::delete_topics::DeleteTopicsRequest;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use wire::{ErrorCode, Request, frame};

use crate::{BenchError, clock};

/// How long a response may take. Creating thousands of partitions is slow.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the partitions of a new topic may have no leader.
const LEADER_TIMEOUT_SECONDS: f64 = 120.0;
const CLIENT_ID: &str = "walser-bench";
const REPLY_LEN_MAX: usize = 256 << 20;
const CREATE_TOPICS_VERSION: i16 = 4;
const DELETE_TOPICS_VERSION: i16 = 3;
const LIST_OFFSETS_VERSION: i16 = 3;
pub(crate) const FETCH_VERSION: i16 = 11;
pub(crate) const API_VERSIONS_VERSION: i16 = 0;
pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;

/// A connection with one request at a time.
#[derive(Debug)]
pub struct BlockingClient {
    stream: TcpStream,
    correlation_id: i32,
}

impl BlockingClient {
    /// Connects to a node.
    ///
    /// # Errors
    /// If nothing is listening at the address.
    pub fn connect(address: SocketAddr) -> Result<Self, BenchError> {
        let doing = || format!("connecting to {address}");
        let stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)
            .and_then(|stream| {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
                Ok(stream)
            })
            .map_err(|source| BenchError::Io {
                doing: doing(),
                source,
            })?;
        Ok(BlockingClient {
            stream,
            correlation_id: 0,
        })
    }

    /// Sends an ApiVersions request, as every client does first, and returns the socket.
    pub(crate) fn handshake(mut self) -> Result<TcpStream, BenchError> {
        let response = self.call(&ApiVersionsRequest::default(), API_VERSIONS_VERSION)?;
        check_error_code(response.error_code, || "ApiVersions".to_owned())?;
        Ok(self.stream)
    }

    /// Creates a topic with one replica per partition, and waits until all partitions have a
    /// leader.
    ///
    /// # Errors
    /// If the node refuses, for instance because the topic exists.
    pub fn create_topic(
        &mut self,
        name: &str,
        partitions: u32,
        configs: &[(String, String)],
    ) -> Result<(), BenchError> {
        let configs = configs
            .iter()
            .map(|(name, value)| CreatableTopicConfig {
                name: name.into(),
                value: Some(value.into()),
            })
            .collect();

        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: name.into(),
                num_partitions: i32::try_from(partitions)
                    .map_err(|_| BenchError::Workload("too many partitions".to_owned()))?,
                replication_factor: 1,
                configs,
                ..CreatableTopic::default()
            }],
            ..CreateTopicsRequest::default()
        };

        let response = self.call(&request, CREATE_TOPICS_VERSION)?;
        for topic in &response.topics {
            let message = topic.error_message.as_deref().unwrap_or_default();
            check_error_code(topic.error_code, || {
                format!("creating topic {name} {message}")
            })?;
        }
        self.await_leaders(name, partitions)
    }

    /// Waits until every partition of a new topic responds. Kafka creates a topic before its
    /// partitions have leaders.
    fn await_leaders(&mut self, name: &str, partitions: u32) -> Result<(), BenchError> {
        let deadline = clock::now_ns() + clock::seconds_to_ns(LEADER_TIMEOUT_SECONDS);
        loop {
            match self.high_watermarks(name, partitions) {
                Err(BenchError::Protocol(_)) if clock::now_ns() < deadline => {
                    std::thread::sleep(Duration::from_millis(20));
                }
                Err(error) => return Err(error),
                Ok(_) => return Ok(()),
            }
        }
    }

    /// Deletes a topic.
    ///
    /// # Errors
    /// If the node refuses, for instance because the topic does not exist.
    pub fn delete_topic(&mut self, name: &str) -> Result<(), BenchError> {
        let request = DeleteTopicsRequest {
            topic_names: vec![name.into()],
            timeout_ms: 60_000,
            ..DeleteTopicsRequest::default()
        };
        let response = self.call(&request, DELETE_TOPICS_VERSION)?;
        for topic in &response.responses {
            check_error_code(topic.error_code, || format!("deleting topic {name}"))?;
        }
        Ok(())
    }

    /// The high watermarks of the partitions `0..partitions`.
    ///
    /// # Errors
    /// If the topic or one of the partitions does not exist.
    pub fn high_watermarks(
        &mut self,
        topic: &str,
        partitions: u32,
    ) -> Result<Vec<i64>, BenchError> {
        self.list_offsets(topic, &Vec::from_iter(0..partitions), LATEST)
    }

    /// The log start offsets of the partitions `0..partitions`.
    ///
    /// # Errors
    /// If the topic or one of the partitions does not exist.
    pub fn log_starts(&mut self, topic: &str, partitions: u32) -> Result<Vec<i64>, BenchError> {
        self.list_offsets(topic, &Vec::from_iter(0..partitions), EARLIEST)
    }

    /// Sends ListOffsets for a timestamp. Returns the offsets in the order of `partitions`.
    pub(crate) fn list_offsets(
        &mut self,
        topic: &str,
        partitions: &[u32],
        timestamp: i64,
    ) -> Result<Vec<i64>, BenchError> {
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![ListOffsetsTopic {
                name: topic.into(),
                partitions: partitions
                    .iter()
                    .map(|partition| ListOffsetsPartition {
                        partition_index: partition.cast_signed(),
                        timestamp,
                        ..ListOffsetsPartition::default()
                    })
                    .collect(),
            }],
            ..ListOffsetsRequest::default()
        };

        let response = self.call(&request, LIST_OFFSETS_VERSION)?;
        let mut offset_by_partition = HashMap::new();
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let index = partition.partition_index;
            check_error_code(partition.error_code, || {
                format!("offsets of {topic}-{index}")
            })?;
            offset_by_partition.insert(index, partition.offset);
        }

        partitions
            .iter()
            .map(|partition| offset_by_partition.get(&partition.cast_signed()).copied())
            .collect::<Option<Vec<i64>>>()
            .ok_or_else(|| BenchError::Protocol(format!("offsets of {topic}: one is missing")))
    }

    /// Reads batches of a partition starting at `offset`, verifies their checksums, and returns
    /// their number.
    ///
    /// # Errors
    /// If a batch is damaged or none is returned.
    pub fn read_back(
        &mut self,
        topic: &str,
        partition: u32,
        offset: i64,
    ) -> Result<u64, BenchError> {
        let request = FetchRequest {
            max_wait_ms: 1000,
            min_bytes: 1,
            max_bytes: 4 << 20,
            topics: vec![FetchTopic {
                topic: topic.into(),
                partitions: vec![FetchPartition {
                    partition: partition.cast_signed(),
                    fetch_offset: offset,
                    partition_max_bytes: 1 << 20,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };

        let context = || format!("reading back {topic}-{partition} from {offset}");
        let response = self.call(&request, FETCH_VERSION)?;
        check_error_code(response.error_code, context)?;
        let mut batch_count = 0;
        for fetched in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            check_error_code(fetched.error_code, context)?;
            let bytes = fetched
                .records
                .as_ref()
                .and_then(wire::Records::to_bytes)
                .unwrap_or_default();
            for batch in records::batches(&bytes).tolerating_partial_tail() {
                batch
                    .and_then(|batch| batch.check_crc().map(|()| batch))
                    .map_err(|error| BenchError::Protocol(format!("{}: {error}", context())))?;
                batch_count += 1;
            }
        }

        if batch_count == 0 {
            return Err(BenchError::Protocol(format!(
                "{}: no batches were returned",
                context()
            )));
        }
        Ok(batch_count)
    }

    /// Sends a request and waits for its response.
    pub(crate) fn call<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, BenchError> {
        let api = R::KEY.name();
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let bytes = encode(request, version, self.correlation_id)?;
        let io_error = |source| BenchError::Io {
            doing: format!("{api} request"),
            source,
        };
        self.stream.write_all(&bytes).map_err(io_error)?;

        let mut len = [0; 4];
        self.stream.read_exact(&mut len).map_err(io_error)?;
        let len = frame::peek_frame_len(&len, REPLY_LEN_MAX)
            .map_err(|error| BenchError::Protocol(format!("{api} response: {error}")))?
            .unwrap_or(0);
        let mut reply = vec![0; len];
        self.stream.read_exact(&mut reply).map_err(io_error)?;

        let (correlation_id, response) =
            frame::decode_response::<R::Response>(Bytes::from(reply), version)
                .map_err(|error| BenchError::Protocol(format!("{api} response: {error}")))?;
        if correlation_id != self.correlation_id {
            return Err(BenchError::Protocol(format!(
                "the {api} response belongs to another request"
            )));
        }
        Ok(response)
    }
}

/// Encodes the whole frame of a request.
pub(crate) fn encode<R: Request>(
    request: &R,
    version: i16,
    correlation_id: i32,
) -> Result<Bytes, BenchError> {
    frame::encode_request(version, correlation_id, Some(CLIENT_ID), request)
        .ok()
        .and_then(|encoded| encoded.to_bytes())
        .ok_or_else(|| {
            BenchError::Protocol(format!("{} v{version} cannot be encoded", R::KEY.name()))
        })
}

/// The name of an error code.
pub(crate) fn error_name(code: i16) -> String {
    ErrorCode::from_number(code)
        .map_or_else(|| format!("code {code}"), |code| code.name().to_owned())
}

pub(crate) fn check_error_code(
    code: i16,
    context: impl FnOnce() -> String,
) -> Result<(), BenchError> {
    if code == 0 {
        return Ok(());
    }
    Err(BenchError::Protocol(format!(
        "{}: {}",
        context(),
        error_name(code)
    )))
}
