//! Writes the committed records of a topic to Parquet or NDJSON files.
//!
//! Records flow from `reader` through `sink` and `chunk` to the threads of `lanes`. `folder` owns the files' names, and
//! finds where the last run has stopped.
//!
//! Invariant: the files of a partition hold each committed record below its cursor exactly once. A file appears whole,
//! with its cursor, and only after the file before it is durable. There is no other state.

mod cells;
mod chunk;
mod columns;
mod cursor;
mod error;
mod folder;
mod lanes;
mod limits;
mod ndjson;
mod options;
mod parquet;
mod reader;
mod row;
mod sink;
mod upload;
mod widening;

use client::Cluster;

pub use error::{ExportError, RegistryError};
pub use options::{Compression, Format, Options, Progress, Schemas};

/// Exports until the end, or until `stop` resolves. Then it completes the open files, after most errors too.
pub async fn run(
    cluster: &Cluster,
    options: &Options,
    schemas: &impl Schemas,
    stop: impl Future<Output = ()>,
    report: &mut dyn FnMut(&Progress),
) -> Result<Progress, ExportError> {
    let mut stop = std::pin::pin!(stop);
    let mut reader = tokio::select! {
        reader = reader::Reader::open(cluster, options) => reader?,
        () = &mut stop => return Ok(Progress { was_stopped: true, ..Progress::default() }),
    };
    let read = tokio::select! {
        read = reader.run(schemas, report) => read.map(|()| false),
        () = stop => Ok(true),
    };

    // After a truncation, the open files can hold records that the log has lost.
    if let Err(error @ ExportError::Cut { .. }) = read {
        return Err(error);
    }

    let finished = reader.sink.finish().await;
    let was_stopped = read?;
    Ok(Progress { was_stopped, ..finished? })
}
