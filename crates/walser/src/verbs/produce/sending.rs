//! What producing from standard input and from a followed file share: the topic, the producer, and a line as a record.

use std::time::Duration;

use bytes::Bytes;
use client::{Acks, ClientError, Cluster, NewRecord, Producer, ProducerOptions};

use crate::cli::ProduceArgs;
use crate::failure::Failure;
#[cfg(feature = "registry")]
pub(super) use crate::verbs::schema::encoder::Encoder;
use crate::verbs::{record_json, similar};

/// With `--follow`, records are retried through any outage, because their lines wait in their file.
const FOLLOW_RETRIES_FOR: Duration = Duration::from_secs(365 * 86_400);

/// Creates the producer for `walser topic produce`. It is idempotent with `acks=all`, and has a delivery timeout of its own for `--follow`.
pub(super) fn producer(args: &ProduceArgs, cluster: &Cluster) -> Producer {
    let acks = Acks::from(args.acks);
    let defaults = ProducerOptions::default();
    let options = ProducerOptions {
        codec: args.compression,
        acks,
        idempotent: acks == Acks::All,
        record_bytes_max: usize::try_from(defaults.buffer_bytes).unwrap_or(usize::MAX),
        delivery_timeout: if args.follow.is_some() {
            FOLLOW_RETRIES_FOR
        } else {
            defaults.delivery_timeout
        },
        ..defaults
    };
    Producer::new(cluster, options)
}

/// Makes sure that the topic exists. Announces a new one, because its name may be a typing error.
pub(super) async fn find_or_create(cluster: &Cluster, name: &str) -> Result<(), Failure> {
    match cluster.topic(name).await {
        Err(ClientError::UnknownTopic { .. }) => {}
        found => return Ok(found.map(drop)?),
    }

    let similar = similar::topic(cluster, name).await;
    let topic = match cluster.topic_or_create(name).await {
        Ok(topic) => topic,
        Err(error) => return Err(similar::explain(cluster, error).await),
    };
    let count = topic.partitions.len();
    let partitions = if count == 1 { "partition" } else { "partitions" };
    let hint = similar.map(|similar| format!("; did you mean '{similar}'?")).unwrap_or_default();
    eprintln!("there was no topic '{name}': created it with {count} {partitions}{hint}");
    Ok(())
}

/// Converts a line of input to a record: parses it as JSON or splits it at the key separator, encodes it with its schemas, and adds the
/// partition and headers of the arguments.
pub(super) fn record(
    args: &ProduceArgs,
    encoder: &Encoder,
    line: Vec<u8>,
) -> Result<NewRecord, String> {
    let mut object = None;
    let mut record = if args.json {
        let text = std::str::from_utf8(&line)
            .map_err(|_| "it is not UTF-8; save the input as UTF-8".to_owned())?;
        object = Some(text);
        record_json::parse(&args.topic, text)?
    } else {
        let line = Bytes::from(line);
        let at = args.key_separator.as_deref().filter(|separator| !separator.is_empty());
        let found = at.and_then(|separator| {
            let at = find(&line, separator.as_bytes())?;
            Some((line.slice(..at), line.slice(at + separator.len()..)))
        });
        match found {
            Some((key, value)) => NewRecord::new(args.topic.as_str(), value).with_key(key),
            None => NewRecord::new(args.topic.as_str(), line),
        }
    };

    encoder.encode(&mut record, object)?;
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

    pub(super) fn has_values(&self) -> bool {
        false
    }

    fn encode(&self, _: &mut NewRecord, _: Option<&str>) -> Result<(), String> {
        Ok(())
    }
}

/// The position of the first occurrence of `wanted` in `bytes`.
pub(super) fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len()).position(|window| window == wanted)
}
