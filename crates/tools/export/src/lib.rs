//! Writes the committed records of a topic to Parquet or NDJSON files.
//!
//! Records flow from `reader` through `sink` and `chunk` to the threads of `writers`. `output_dir`
//! owns the files' names, and finds where the last run has stopped.
//!
//! Invariant: the files of a partition hold each committed record below its cursor exactly once. A
//! file appears whole, with its cursor, and only after the file before it is durable. There is no
//! other state.

mod cells;
mod chunk;
mod columns;
mod cursor;
mod error;
mod limits;
mod ndjson;
mod options;
mod output_dir;
mod parquet;
mod reader;
mod row;
mod sink;
mod upload;
mod widening;
mod writers;

use client::Cluster;

pub use error::{ExportError, RegistryError};
pub use options::{Compression, Format, Options, Progress, SchemaSource};

/// Exports a topic up to its end, or until `stop` resolves. Then completes the open files, after
/// most errors too. Calls `report` with the progress as it goes.
pub async fn run(
    cluster: &Cluster,
    options: &Options,
    schemas: &impl SchemaSource,
    stop: impl Future<Output = ()>,
    report: &mut dyn FnMut(&Progress),
) -> Result<Progress, ExportError> {
    let mut stop = std::pin::pin!(stop);
    let mut reader = tokio::select! {
        reader = reader::TopicReader::open(cluster, options) => reader?,
        () = &mut stop => return Ok(Progress { was_stopped: true, ..Progress::default() }),
    };
    // The result is `Ok(true)` if `stop` ended the export.
    let read_result = tokio::select! {
        read_result = reader.run(schemas, report) => read_result.map(|()| false),
        () = stop => Ok(true),
    };

    // After a truncation, the open files can hold records that the log has lost.
    if let Err(error @ ExportError::LogTruncated { .. }) = read_result {
        return Err(error);
    }

    let finish_result = reader.sink.finish().await;
    let was_stopped = read_result?;
    Ok(Progress {
        was_stopped,
        ..finish_result?
    })
}
