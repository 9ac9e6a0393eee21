//! A connection that sends one request at a time. It creates and deletes topics, observes a start,
//! and sends the requests whose instructions are counted, and those for coordinators. Everything
//! else that is timed uses the load generator.

mod admin;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use records::{BatchBuilder, Codec, Timestamp};
use wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use wire::messages::delete_topics::DeleteTopicsRequest;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use wire::{Request, Str, frame};

/// The last versions that are not flexible and use topic names, as in the load generator.
const PRODUCE_VERSION: i16 = 8;
const FETCH_VERSION: i16 = 11;
const CREATE_TOPICS_VERSION: i16 = 4;
const DELETE_TOPICS_VERSION: i16 = 3;

/// Longer than any response should take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The timestamp of records whose age does not matter. A current record after them starts a new
/// segment, because they are older than `segment.ms` allows.
pub(crate) const OLD_TIMESTAMP: Timestamp = Timestamp(1_700_000_000_000);
/// The maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A connection.
#[derive(Debug)]
pub(crate) struct Client {
    stream: TcpStream,
}

/// A complete request including its length, which can be sent repeatedly.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    bytes: Bytes,
    api: Api,
}

/// How to check the response.
#[derive(Clone, Copy, Debug)]
enum Api {
    Produce,
    Fetch,
}

impl Client {
    /// Connects to a broker.
    pub(crate) fn connect(address: SocketAddr) -> Result<Client> {
        let stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)
            .with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        Ok(Client { stream })
    }

    /// Sends a request and waits for the response.
    pub(crate) fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let frame = encode(version, request)?;
        let response = self.exchange(&frame)?;
        Ok(frame::decode_response::<R::Response>(response, version)?.1)
    }

    /// Sends a prepared request and waits for the response. Returns the number of record bytes
    /// read. Error codes become errors.
    pub(crate) fn send(&mut self, frame: &Frame) -> Result<u64> {
        let response = self.exchange(&frame.bytes)?;
        match frame.api {
            Api::Produce => {
                let (_, response) = frame::decode_response::<<ProduceRequest as Request>::Response>(
                    response,
                    PRODUCE_VERSION,
                )?;
                for part in response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partition_responses)
                {
                    check_error_code(part.error_code, "produce")?;
                }
                Ok(0)
            }
            Api::Fetch => {
                let (_, response) = frame::decode_response::<<FetchRequest as Request>::Response>(
                    response,
                    FETCH_VERSION,
                )?;
                check_error_code(response.error_code, "fetch")?;
                let mut bytes = 0;
                for part in response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partitions)
                {
                    check_error_code(part.error_code, "fetch")?;
                    bytes += part.records.as_ref().map_or(0, wire::Records::len);
                }
                Ok(u64::try_from(bytes)?)
            }
        }
    }

    /// Creates a topic with one replica. Fails if it already exists.
    pub(crate) fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        settings: &[(&str, &str)],
    ) -> Result<()> {
        self.create_replicated(name, partitions, 1, settings)
    }

    /// Creates a topic. Fails if it already exists.
    pub(crate) fn create_replicated(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
        settings: &[(&str, &str)],
    ) -> Result<()> {
        let configs = settings
            .iter()
            .map(|(key, value)| CreatableTopicConfig {
                name: Str::from(*key),
                value: Some(Str::from(*value)),
            })
            .collect();

        let topic = CreatableTopic {
            name: Str::from(name),
            num_partitions: partitions,
            replication_factor: replicas,
            configs,
            ..CreatableTopic::default()
        };

        let request = CreateTopicsRequest {
            topics: vec![topic],
            ..CreateTopicsRequest::default()
        };
        for response in self.call(CREATE_TOPICS_VERSION, &request)?.topics {
            let message = response
                .error_message
                .as_ref()
                .map_or("", |text| text.as_str());
            check_error_code(response.error_code, "create topic").context(message.to_owned())?;
        }
        Ok(())
    }

    /// Sends a produce request.
    pub(crate) fn produce(&mut self, request: &ProduceRequest) -> Result<()> {
        let bytes = encode(PRODUCE_VERSION, request)?;
        self.send(&Frame {
            bytes,
            api: Api::Produce,
        })
        .map(drop)
    }

    /// Deletes a topic.
    pub(crate) fn delete_topic(&mut self, name: &str) -> Result<()> {
        let request = DeleteTopicsRequest {
            topic_names: vec![Str::from(name)],
            timeout_ms: 30_000,
            ..DeleteTopicsRequest::default()
        };
        for response in self.call(DELETE_TOPICS_VERSION, &request)?.responses {
            check_error_code(response.error_code, "delete topic")?;
        }
        Ok(())
    }

    /// Writes an encoded request, and reads the response frame without its length.
    fn exchange(&mut self, frame: &[u8]) -> Result<Bytes> {
        self.stream
            .write_all(frame)
            .context("the broker closed the connection")?;
        let mut length = [0; frame::LEN_SIZE];
        self.stream
            .read_exact(&mut length)
            .context("the broker closed the connection")?;
        let length = usize::try_from(i32::from_be_bytes(length))?;
        if length > RESPONSE_BYTES_MAX {
            bail!("the response is too large: {length} bytes");
        }
        let mut response = vec![0; length];
        self.stream
            .read_exact(&mut response)
            .context("the broker closed the connection")?;
        Ok(Bytes::from(response))
    }
}

impl Frame {
    /// A produce request with acks=1 and the same batch for each of `partitions`.
    pub(crate) fn produce(
        topic: &str,
        partitions: i32,
        records: usize,
        record_size: usize,
    ) -> Result<Frame> {
        // The fixed timestamp makes the bytes, and therefore the work, identical in every run.
        Frame::produce_to(topic, 0..partitions, records, record_size, OLD_TIMESTAMP)
    }

    /// Like [`Frame::produce`], for a range of partitions and with a given timestamp.
    pub(crate) fn produce_to(
        topic: &str,
        partitions: Range<i32>,
        records: usize,
        record_size: usize,
        time: Timestamp,
    ) -> Result<Frame> {
        Frame::produce_with(1, topic, partitions, records, record_size, time)
    }

    /// A produce request with acks=all, for a current record of 1 KB in one partition.
    pub(crate) fn produce_acks_all(topic: &str, partition: i32) -> Result<Frame> {
        let time = Timestamp(jiff::Timestamp::now().as_millisecond());
        Frame::produce_with(-1, topic, partition..partition + 1, 1, 1000, time)
    }

    /// Encodes a Produce request that has the same batch of `records` generated records for each of
    /// `partitions`.
    fn produce_with(
        acks: i16,
        topic: &str,
        partitions: Range<i32>,
        records: usize,
        record_size: usize,
        time: Timestamp,
    ) -> Result<Frame> {
        let mut batch = BatchBuilder::new(Codec::None);
        let value: Vec<u8> = (0..record_size)
            .map(|index| b'a' + u8::try_from(index % 26).unwrap_or(0))
            .collect();
        for _ in 0..records {
            batch.push(time, None, Some(&value), &[]);
        }

        let batch = batch.build()?;
        let partition_data = partitions.map(|index| PartitionProduceData {
            index,
            records: Some(batch.clone()),
        });
        let topic = TopicProduceData {
            name: Str::from(topic),
            partition_data: partition_data.collect(),
            ..TopicProduceData::default()
        };
        let request = ProduceRequest {
            acks,
            timeout_ms: 30_000,
            topic_data: vec![topic],
            ..ProduceRequest::default()
        };
        Ok(Frame {
            bytes: encode(PRODUCE_VERSION, &request)?,
            api: Api::Produce,
        })
    }

    /// A fetch of up to `bytes` bytes from the start of a topic's first partition.
    pub(crate) fn fetch(topic: &str, bytes: i32) -> Result<Frame> {
        let partition = FetchPartition {
            partition_max_bytes: bytes,
            ..FetchPartition::default()
        };
        let topic = FetchTopic {
            topic: Str::from(topic),
            partitions: vec![partition],
            ..FetchTopic::default()
        };
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: bytes,
            topics: vec![topic],
            ..FetchRequest::default()
        };
        Ok(Frame {
            bytes: encode(FETCH_VERSION, &request)?,
            api: Api::Fetch,
        })
    }
}

fn encode<R: Request>(version: i16, request: &R) -> Result<Bytes> {
    let frame = frame::encode_request(version, 1, Some("bench"), request)?;
    frame.to_bytes().context("the frame has external pieces")
}

/// Turns an error code into an error.
pub(crate) fn check_error_code(code: i16, operation: &str) -> Result<()> {
    if code != 0 {
        bail!(
            "{operation} failed with {:?}",
            wire::ErrorCode::from_wire(code)
        );
    }
    Ok(())
}
