//! What producing from standard input and from a followed file share: the topic, the producer, and
//! a line as a record.

use std::time::Duration;

use bytes::Bytes;
use client::{Acks, ClientError, Cluster, NewRecord, Producer, ProducerOptions};

use crate::cli::ProduceArgs;
use crate::failure::Failure;
#[cfg(feature = "registry")]
pub(super) use crate::verbs::schema::encoder::Encoder;
use crate::verbs::{record_json, suggestions};

/// With `--follow`, records are retried through any outage, because their lines wait in their file.
const FOLLOW_DELIVERY_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// Creates the producer for `walser topic produce`. It is idempotent with `acks=all`. With
/// `--follow`, it retries through any outage, because the lines wait in their file.
pub(super) fn new_producer(args: &ProduceArgs, cluster: &Cluster) -> Producer {
    let acks = Acks::from(args.acks);
    let defaults = ProducerOptions::default();
    let options = ProducerOptions {
        codec: args.compression,
        acks,
        idempotent: acks == Acks::All,
        record_bytes_max: usize::try_from(defaults.buffer_bytes).unwrap_or(usize::MAX),
        delivery_timeout: if args.follow.is_some() {
            FOLLOW_DELIVERY_TIMEOUT
        } else {
            defaults.delivery_timeout
        },
        ..defaults
    };
    Producer::new(cluster, options)
}

/// Makes sure that the topic exists, and lets the broker create it otherwise. Announces a new one
/// and suggests a similar name, because the name may be a typing error.
pub(super) async fn find_or_create_topic(cluster: &Cluster, name: &str) -> Result<(), Failure> {
    match cluster.topic(name).await {
        Err(ClientError::UnknownTopic { .. }) => {}
        result => return Ok(result.map(drop)?),
    }

    let similar_name = suggestions::similar_topic(cluster, name).await;
    let topic = match cluster.topic_or_create(name).await {
        Ok(topic) => topic,
        Err(error) => return Err(suggestions::suggest_similar_topic(cluster, error).await),
    };
    let count = topic.partitions.len();
    let partitions = if count == 1 {
        "partition"
    } else {
        "partitions"
    };
    let hint = similar_name
        .map(|similar_name| format!("; did you mean '{similar_name}'?"))
        .unwrap_or_default();
    eprintln!("there was no topic '{name}': created it with {count} {partitions}{hint}");
    Ok(())
}

/// Converts a line of input to a record: parses it as JSON or splits it at the key separator,
/// encodes it with its schemas, and adds the partition and headers of the arguments.
pub(super) fn line_to_record(
    args: &ProduceArgs,
    encoder: &Encoder,
    line: Vec<u8>,
) -> Result<NewRecord, String> {
    let mut json_line = None;
    let mut record = if args.json {
        let text = std::str::from_utf8(&line)
            .map_err(|_| "it is not UTF-8; save the input as UTF-8".to_owned())?;
        json_line = Some(text);
        record_json::parse_record(&args.topic, text)?
    } else {
        let line = Bytes::from(line);
        let separator = args
            .key_separator
            .as_deref()
            .filter(|separator| !separator.is_empty());
        let key_and_value = separator.and_then(|separator| {
            let start = find_bytes(&line, separator.as_bytes())?;
            Some((line.slice(..start), line.slice(start + separator.len()..)))
        });
        match key_and_value {
            Some((key, value)) => NewRecord::new(args.topic.as_str(), value).with_key(key),
            None => NewRecord::new(args.topic.as_str(), line),
        }
    };

    encoder.encode(&mut record, json_line)?;
    record.partition = record.partition.or(args.partition);
    record.headers.extend_from_slice(&args.header);
    Ok(record)
}

/// A build without the registry sends every line as it is.
#[cfg(not(feature = "registry"))]
pub(super) struct Encoder;

#[cfg(not(feature = "registry"))]
impl Encoder {
    pub(super) async fn new(_: &ProduceArgs) -> Result<Encoder, Failure> {
        Ok(Encoder)
    }

    pub(super) fn encodes_values(&self) -> bool {
        false
    }

    fn encode(&self, _: &mut NewRecord, _: Option<&str>) -> Result<(), String> {
        Ok(())
    }
}

/// The position of the first occurrence of `needle` in `bytes`.
pub(super) fn find_bytes(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes
        .windows(needle.len())
        .position(|window| window == needle)
}
