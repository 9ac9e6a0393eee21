//! The responses of the floor server. Produce is encoded by hand because it is measured; everything
//! else uses `wire`.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use bytes::Bytes;
use wire::messages::api_versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
use wire::messages::create_topics::{
    CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use wire::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use wire::messages::fetch::FetchRequest;
use wire::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use wire::messages::join_group::{JoinGroupRequest, JoinGroupResponse};
use wire::messages::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use wire::messages::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};
use wire::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use wire::{ApiKey, ErrorCode, Message, Response, Str, frame};

use super::FloorOptions;
use super::output::ResponseBuffer;
use super::partition::Partition;
use crate::clock;
use crate::cursor::Cursor;

const PRODUCE_VERSION: i16 = 8;
const FETCH_VERSION: i16 = 11;
/// Length of the request header before the client id: API key, version, correlation id.
const HEADER_LEN: usize = 8;

/// All topics.
#[derive(Debug)]
pub(super) struct Store {
    dir: PathBuf,
    file_bytes_max: u64,
    address: SocketAddr,
    topics: HashMap<Vec<u8>, Vec<Partition>>,
    /// A planted fault for tests: the error code, and the number of successful appends or commits
    /// before it.
    injected_error: Option<(i16, u64)>,
    /// The number of members that have joined a group.
    joined_members: u64,
}

/// What happened to a request.
#[derive(Debug)]
pub(super) enum Handled {
    /// The response is in the output.
    Done,
    /// The response follows later.
    Park(WaitingFetch),
}

/// A fetch that is waiting for data.
#[derive(Debug)]
pub(super) struct WaitingFetch {
    correlation_id: i32,
    request: FetchRequest,
    /// The time at which it is answered even without data.
    pub(super) deadline_ns: u64,
}

impl Store {
    #[expect(
        clippy::disallowed_methods,
        reason = "the floor server is not part of the broker"
    )]
    pub(super) fn new(options: &FloorOptions, address: SocketAddr) -> io::Result<Self> {
        std::fs::create_dir_all(&options.dir)?;
        Ok(Store {
            dir: options.dir.clone(),
            file_bytes_max: options.file_bytes_max,
            address,
            topics: HashMap::new(),
            injected_error: None,
            joined_members: 0,
        })
    }

    pub(super) fn fail_with(&mut self, code: i16, after: u64) {
        self.injected_error = Some((code, after));
    }

    /// Handles one Kafka request of the baseline server, and appends its response to `out`, unless
    /// it is a fetch that has to wait for data. Returns `None` if the request is malformed or
    /// unsupported.
    pub(super) fn handle_request(
        &mut self,
        request: &mut [u8],
        out: &mut ResponseBuffer,
    ) -> Option<Handled> {
        let mut head = Cursor::new(request);
        let key = head.int16()?;
        let version = head.int16()?;
        let correlation_id = head.int32()?;
        if key == ApiKey::Produce.number() && version == PRODUCE_VERSION {
            return self
                .produce(request, correlation_id, out)
                .map(|()| Handled::Done);
        }

        let mut bytes = Bytes::copy_from_slice(request);
        let header = frame::decode_request_header(&mut bytes).ok()?;
        let response_start = out.position();
        match header.api_key {
            ApiKey::Fetch if version == FETCH_VERSION => {
                let request = FetchRequest::decode_exact(bytes, version).ok()?;
                let max_wait_ns = u64::try_from(request.max_wait_ms).unwrap_or(0) * 1_000_000;
                let deadline_ns = clock::now_ns() + max_wait_ns;
                let fetch = WaitingFetch {
                    correlation_id,
                    request,
                    deadline_ns,
                };
                if max_wait_ns > 0 && !self.can_complete(&fetch, 0) {
                    return Some(Handled::Park(fetch));
                }
                self.write_fetch_response(&fetch, out);
            }
            ApiKey::ApiVersions => {
                // Like a broker, respond in version 0 if the version is unknown.
                let is_supported = ApiVersionsRequest::VERSIONS.contains(&version);
                let code = if is_supported {
                    ErrorCode::None
                } else {
                    ErrorCode::UnsupportedVersion
                };
                let response = api_versions(code);
                put_response(
                    out,
                    if is_supported { version } else { 0 },
                    correlation_id,
                    &response,
                )?;
            }
            ApiKey::Metadata => {
                let request = MetadataRequest::decode_exact(bytes, version).ok()?;
                put_response(out, version, correlation_id, &self.metadata(&request))?;
            }
            ApiKey::CreateTopics => {
                let request = CreateTopicsRequest::decode_exact(bytes, version).ok()?;
                put_response(out, version, correlation_id, &self.create_topics(&request))?;
            }
            ApiKey::DeleteTopics => {
                let request = DeleteTopicsRequest::decode_exact(bytes, version).ok()?;
                put_response(out, version, correlation_id, &self.delete_topics(&request))?;
            }
            ApiKey::ListOffsets => {
                let request = ListOffsetsRequest::decode_exact(bytes, version).ok()?;
                put_response(out, version, correlation_id, &self.list_offsets(&request))?;
            }
            ApiKey::FindCoordinator => {
                FindCoordinatorRequest::decode_exact(bytes, version).ok()?;
                put_response(out, version, correlation_id, &self.find_coordinator())?;
            }
            ApiKey::JoinGroup => {
                let request = JoinGroupRequest::decode_exact(bytes, version).ok()?;
                put_response(out, version, correlation_id, &self.join_group(&request))?;
            }
            ApiKey::SyncGroup => {
                SyncGroupRequest::decode_exact(bytes, version).ok()?;
                put_response(out, version, correlation_id, &SyncGroupResponse::default())?;
            }
            ApiKey::Heartbeat => {
                HeartbeatRequest::decode_exact(bytes, version).ok()?;
                put_response(out, version, correlation_id, &HeartbeatResponse::default())?;
            }
            ApiKey::OffsetCommit => {
                let request = OffsetCommitRequest::decode_exact(bytes, version).ok()?;
                put_response(
                    out,
                    version,
                    correlation_id,
                    &offset_commit(&request, &mut self.injected_error),
                )?;
            }
            _ => return None,
        }
        (out.position() > response_start).then_some(Handled::Done)
    }

    /// Appends the batches of a Produce request directly from the receive buffer, and encodes the
    /// response by hand, because this path is measured. `None` if the request is truncated.
    fn produce(
        &mut self,
        request: &mut [u8],
        correlation_id: i32,
        out: &mut ResponseBuffer,
    ) -> Option<()> {
        let frame_start = out.position();
        out.put(&[0; 4]);
        out.put(&correlation_id.to_be_bytes());
        let mut position = HEADER_LEN;

        // Keep positions instead of slices, because batches are patched in place.
        fn read<'a, T>(
            request: &'a [u8],
            position: &mut usize,
            take: impl FnOnce(&mut Cursor<'a>) -> Option<T>,
        ) -> Option<T> {
            let mut cursor = Cursor::new(request.get(*position..)?);
            let value = take(&mut cursor)?;
            *position += cursor.position();
            Some(value)
        }
        // The client id and the transactional id.
        read(request, &mut position, Cursor::string)?;
        read(request, &mut position, Cursor::string)?;

        let _acks = read(request, &mut position, Cursor::int16)?;
        let _timeout = read(request, &mut position, Cursor::int32)?;
        let topics = read(request, &mut position, Cursor::int32)?;
        out.put(&topics.to_be_bytes());
        for _ in 0..topics {
            let name = read(request, &mut position, Cursor::string)?;
            out.put(&u16::try_from(name.len()).ok()?.to_be_bytes());
            out.put(name);
            let mut topic = self.topics.get_mut(name);
            let count = read(request, &mut position, Cursor::int32)?;
            out.put(&count.to_be_bytes());

            for _ in 0..count {
                let index = read(request, &mut position, Cursor::int32)?;
                let len = read(request, &mut position, Cursor::length)?;
                let batch = request.get_mut(position..position.checked_add(len)?)?;
                position += len;

                let partition = topic
                    .as_mut()
                    .and_then(|partitions| partitions.get_mut(usize::try_from(index).ok()?));
                let appended = append(partition, batch, &mut self.injected_error);
                let (error, base_offset) = match appended {
                    Ok(base_offset) => (0, base_offset),
                    Err(code) => (code, -1),
                };
                out.put(&index.to_be_bytes());
                out.put(&error.to_be_bytes());
                out.put(&base_offset.to_be_bytes());

                // No append time, log start offset 0, no record errors, no error message.
                out.put(&(-1_i64).to_be_bytes());
                out.put(&0_i64.to_be_bytes());
                out.put(&0_i32.to_be_bytes());
                out.put(&(-1_i16).to_be_bytes());
            }
        }

        // No throttling.
        out.put(&0_i32.to_be_bytes());
        put_len(out, frame_start)
    }

    /// Whether a waiting fetch has timed out, or has data or an error to return.
    pub(super) fn can_complete(&self, fetch: &WaitingFetch, now: u64) -> bool {
        now >= fetch.deadline_ns
            || fetch.request.topics.iter().any(|topic| {
                let Some(partitions) = self.topics.get(topic.topic.as_str().as_bytes()) else {
                    return true;
                };
                topic.partitions.iter().any(|requested| {
                    usize::try_from(requested.partition)
                        .ok()
                        .and_then(|index| partitions.get(index))
                        .is_none_or(|partition| requested.fetch_offset != partition.next_offset)
                })
            })
    }

    /// Encodes a Fetch response with the data that is available now. The records stay in their
    /// files, and are sent with `sendfile`.
    pub(super) fn write_fetch_response(&self, fetch: &WaitingFetch, out: &mut ResponseBuffer) {
        let frame_start = out.position();
        out.put(&[0; 4]);
        out.put(&fetch.correlation_id.to_be_bytes());

        // No throttling, no error, no session.
        out.put(&[0; 4 + 2 + 4]);
        put_count(out, fetch.request.topics.len());
        let mut remaining_bytes = u64::try_from(fetch.request.max_bytes).unwrap_or(0);
        for topic in &fetch.request.topics {
            let name = topic.topic.as_str().as_bytes();
            out.put(&u16::try_from(name.len()).unwrap_or(0).to_be_bytes());
            out.put(name);
            put_count(out, topic.partitions.len());

            let partitions = self.topics.get(name);
            for requested in &topic.partitions {
                let partition = partitions.and_then(|partitions| {
                    partitions.get(usize::try_from(requested.partition).ok()?)
                });
                let (code, log_end, log_start) = match partition {
                    None => (ErrorCode::UnknownTopicOrPartition, -1, -1),
                    Some(log) => {
                        let log_start = log.log_start();
                        let log_end = log.next_offset;
                        let code = if (log_start..=log_end).contains(&requested.fetch_offset) {
                            ErrorCode::None
                        } else {
                            ErrorCode::OffsetOutOfRange
                        };
                        (code, log_end, log_start)
                    }
                };

                out.put(&requested.partition.to_be_bytes());
                out.put(&code.number().to_be_bytes());
                // The high watermark and the last stable offset.
                out.put(&log_end.to_be_bytes());
                out.put(&log_end.to_be_bytes());
                out.put(&log_start.to_be_bytes());

                // No aborted transactions, no preferred read replica.
                out.put(&0_i32.to_be_bytes());
                out.put(&(-1_i32).to_be_bytes());
                let len_position = out.position();
                out.put(&[0; 4]);

                let mut len = 0;
                if let Some(log) = partition
                    && code.is_ok()
                    && requested.fetch_offset < log_end
                    && remaining_bytes > 0
                {
                    let limit = u64::try_from(requested.partition_max_bytes)
                        .unwrap_or(0)
                        .min(remaining_bytes);
                    len = log.read(requested.fetch_offset, limit, out);
                }

                remaining_bytes = remaining_bytes.saturating_sub(len as u64);
                out.set_i32(len_position, i32::try_from(len).unwrap_or(0));
            }
        }
        let _ = put_len(out, frame_start);
    }

    fn create_topics(&mut self, request: &CreateTopicsRequest) -> CreateTopicsResponse {
        let mut response = CreateTopicsResponse::default();
        for topic in &request.topics {
            let name = topic.name.as_str();
            let code = if self.topics.contains_key(name.as_bytes()) {
                ErrorCode::TopicAlreadyExists
            } else {
                let created: io::Result<Vec<Partition>> = (0..topic.num_partitions.max(1))
                    .map(|index| {
                        let path = self.dir.join(format!("{name}-{index}"));
                        Partition::create(&path, self.file_bytes_max)
                    })
                    .collect();
                match created {
                    Ok(partitions) => {
                        self.topics.insert(name.as_bytes().to_vec(), partitions);
                        ErrorCode::None
                    }
                    Err(_) => ErrorCode::KafkaStorageError,
                }
            };
            response.topics.push(CreatableTopicResult {
                name: topic.name.clone(),
                error_code: code.number(),
                ..CreatableTopicResult::default()
            });
        }
        response
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the floor server is not part of the broker"
    )]
    fn delete_topics(&mut self, request: &DeleteTopicsRequest) -> DeleteTopicsResponse {
        let mut response = DeleteTopicsResponse::default();
        for name in &request.topic_names {
            let code = match self.topics.remove(name.as_str().as_bytes()) {
                None => ErrorCode::UnknownTopicOrPartition,
                Some(partitions) => {
                    for index in 0..partitions.len() {
                        // Files that cannot be deleted disappear with the directory.
                        let _ = std::fs::remove_file(self.dir.join(format!("{name}-{index}")));
                    }
                    ErrorCode::None
                }
            };
            response.responses.push(DeletableTopicResult {
                name: Some(name.clone()),
                error_code: code.number(),
                ..DeletableTopicResult::default()
            });
        }
        response
    }

    /// Returns each requested partition's log start offset for the timestamp -2, and its end offset
    /// for any other.
    fn list_offsets(&self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let topics = request.topics.iter().map(|topic| {
            let partitions = self.topics.get(topic.name.as_str().as_bytes());
            let responses = topic.partitions.iter().map(|requested| {
                let partition = partitions.and_then(|partitions| {
                    partitions.get(usize::try_from(requested.partition_index).ok()?)
                });
                let (code, offset) = match partition {
                    None => (ErrorCode::UnknownTopicOrPartition, -1),
                    Some(log) if requested.timestamp == -2 => (ErrorCode::None, log.log_start()),
                    Some(log) => (ErrorCode::None, log.next_offset),
                };
                ListOffsetsPartitionResponse {
                    partition_index: requested.partition_index,
                    error_code: code.number(),
                    offset,
                    ..ListOffsetsPartitionResponse::default()
                }
            });
            ListOffsetsTopicResponse {
                name: topic.name.clone(),
                partitions: responses.collect(),
            }
        });
        ListOffsetsResponse {
            topics: topics.collect(),
            ..ListOffsetsResponse::default()
        }
    }

    fn find_coordinator(&self) -> FindCoordinatorResponse {
        FindCoordinatorResponse {
            node_id: 1,
            host: self.address.ip().to_string().into(),
            port: i32::from(self.address.port()),
            ..FindCoordinatorResponse::default()
        }
    }

    /// Lets a member join without any rebalance: each member is the leader of generation 1.
    fn join_group(&mut self, request: &JoinGroupRequest) -> JoinGroupResponse {
        self.joined_members += 1;
        let member_id = Str::from(format!("member-{}", self.joined_members));
        JoinGroupResponse {
            generation_id: 1,
            protocol_name: request
                .protocols
                .first()
                .map(|protocol| protocol.name.clone()),
            leader: member_id.clone(),
            member_id,
            ..JoinGroupResponse::default()
        }
    }

    /// Describes the requested topics or all, with this server as the only broker and the leader of
    /// every partition.
    fn metadata(&self, request: &MetadataRequest) -> MetadataResponse {
        let names: Vec<Vec<u8>> = match &request.topics {
            None => self.topics.keys().cloned().collect(),
            Some(topics) => topics
                .iter()
                .filter_map(|topic| topic.name.as_ref())
                .map(|name| name.as_str().as_bytes().to_vec())
                .collect(),
        };
        let topics = names.into_iter().map(|name| {
            let partitions = self.topics.get(&name);
            let code = match partitions {
                Some(_) => ErrorCode::None,
                None => ErrorCode::UnknownTopicOrPartition,
            };
            let indexes = 0..i32::try_from(partitions.map_or(0, Vec::len)).unwrap_or(0);
            MetadataResponseTopic {
                error_code: code.number(),
                name: Some(String::from_utf8_lossy(&name).into_owned().into()),
                partitions: indexes
                    .map(|partition_index| MetadataResponsePartition {
                        partition_index,
                        leader_id: 1,
                        replica_nodes: vec![1],
                        isr_nodes: vec![1],
                        ..MetadataResponsePartition::default()
                    })
                    .collect(),
                ..MetadataResponseTopic::default()
            }
        });
        MetadataResponse {
            brokers: vec![MetadataResponseBroker {
                node_id: 1,
                host: self.address.ip().to_string().into(),
                port: i32::from(self.address.port()),
                rack: None,
            }],
            controller_id: 1,
            topics: topics.collect(),
            ..MetadataResponse::default()
        }
    }
}

/// Checks a batch's CRC, sets its base offset and appends it. Returns that offset, or a Kafka error
/// code.
fn append(
    partition: Option<&mut Partition>,
    batch: &mut [u8],
    injected_error: &mut Option<(i16, u64)>,
) -> Result<i64, i16> {
    let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition.number())?;
    check_injected_error(injected_error)?;
    let record_count = {
        let corrupt = ErrorCode::CorruptMessage.number();
        let parsed = records::Batch::parse(batch).map_err(|_| corrupt)?;
        parsed.check_crc().map_err(|_| corrupt)?;
        i64::from(parsed.header.last_offset_delta) + 1
    };

    let base_offset = partition.next_offset;
    if let Some(offset_field) = batch.first_chunk_mut() {
        *offset_field = base_offset.to_be_bytes();
    }

    match partition.append(batch, record_count) {
        Ok(()) => Ok(base_offset),
        Err(_) => Err(ErrorCode::KafkaStorageError.number()),
    }
}

/// Acknowledges an offset commit without storing it: a commit is a record like any other, and the
/// cost of a record is measured elsewhere. A test may inject an error.
fn offset_commit(
    request: &OffsetCommitRequest,
    injected_error: &mut Option<(i16, u64)>,
) -> OffsetCommitResponse {
    let mut code = || check_injected_error(injected_error).err().unwrap_or(0);
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .map(|partition| OffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: code(),
            });
        OffsetCommitResponseTopic {
            name: topic.name.clone(),
            partitions: partitions.collect(),
            ..OffsetCommitResponseTopic::default()
        }
    });
    OffsetCommitResponse {
        topics: topics.collect(),
        ..OffsetCommitResponse::default()
    }
}

/// Counts down the successes before a test's injected error, and returns its code from then on.
fn check_injected_error(injected_error: &mut Option<(i16, u64)>) -> Result<(), i16> {
    if let Some((code, successes_left)) = injected_error {
        match successes_left.checked_sub(1) {
            Some(remaining) => *successes_left = remaining,
            None => return Err(*code),
        }
    }
    Ok(())
}

fn api_versions(code: ErrorCode) -> ApiVersionsResponse {
    let supported = [
        (ApiKey::Produce, PRODUCE_VERSION, PRODUCE_VERSION),
        (ApiKey::Fetch, FETCH_VERSION, FETCH_VERSION),
        (ApiKey::ListOffsets, 1, 6),
        (ApiKey::Metadata, 1, 9),
        (ApiKey::ApiVersions, 0, 4),
        (ApiKey::CreateTopics, 2, 6),
        (ApiKey::DeleteTopics, 1, 5),
        (ApiKey::FindCoordinator, 1, 3),
        (ApiKey::JoinGroup, 2, 3),
        (ApiKey::SyncGroup, 1, 3),
        (ApiKey::Heartbeat, 1, 3),
        (ApiKey::OffsetCommit, 2, 7),
    ];
    ApiVersionsResponse {
        error_code: code.number(),
        api_keys: supported
            .into_iter()
            .map(|(key, min_version, max_version)| ApiVersion {
                api_key: key.number(),
                min_version,
                max_version,
            })
            .collect(),
        ..ApiVersionsResponse::default()
    }
}

fn put_response<R: Response>(
    out: &mut ResponseBuffer,
    version: i16,
    correlation_id: i32,
    response: &R,
) -> Option<()> {
    let encoded = frame::encode_response(version, correlation_id, response).ok()?;
    out.put(&encoded.to_bytes()?);
    Some(())
}

fn put_count(out: &mut ResponseBuffer, count: usize) {
    out.put(&i32::try_from(count).unwrap_or(0).to_be_bytes());
}

/// Fills in the length of the frame that starts at `frame_start`.
fn put_len(out: &mut ResponseBuffer, frame_start: usize) -> Option<()> {
    let len = out.position().checked_sub(frame_start + 4)? + out.file_bytes_since(frame_start);
    out.set_i32(frame_start, i32::try_from(len).ok()?);
    Some(())
}
