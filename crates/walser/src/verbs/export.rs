//! `walser export`: connects the crate `export` to the arguments, the registry and the terminal.

use std::cell::Cell;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

use client::OffsetSpec;
use export::{Compression, ExportError, Format, Options, Progress, RegistryError, SchemaSource};
use records::{Offset, Timestamp};
use registry::SchemaId;
use schemas::Schema;
use serde_json::json;

use super::topics::require_topic;
use crate::cli::Position;
use crate::cli::export::{ExportArgs, FileCompression, FileFormat};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, format_count};
use crate::verbs::schema::cache::SchemaCache;
use crate::verbs::{StopSignals, connect};

/// A file for a bucket is in memory during its upload.
const UPLOAD_BYTES_MAX: u64 = 512 << 20;

/// Exports a topic to files in a local directory or an S3 bucket, with a progress bar, and prints a
/// summary. Files for a bucket pass through a temporary directory.
#[env::boxed(?Send)]
pub(crate) async fn run(args: &ExportArgs) -> Result<(), Failure> {
    let format = output_format(args)?;
    let url = args
        .to
        .to_str()
        .filter(|target| super::backup::is_url(target));
    if url.is_some_and(|url| !url.to_ascii_lowercase().starts_with("s3://"))
        || (url.is_some() && args.file_size > UPLOAD_BYTES_MAX)
    {
        return Err(Failure::usage(
            "--to takes a directory on this machine, or s3://BUCKET/PREFIX with files of at most 512 MiB",
        ));
    }

    let bucket = url
        .map(|url| super::backup::open_bucket(url, &args.bucket))
        .transpose()?;
    if let Some(bucket) = bucket.clone() {
        env::spawn(async move {
            super::backup::warn_of_retries::<()>(&bucket, &backup::Progress::default()).await;
        });
    }

    let source = SchemaCache::open(&args.connection, &args.registry)?;
    let registry = ExportSchemas {
        cache: source,
        topic: args.topic.clone(),
        last_failure_kind: Cell::new(FailureKind::Failed),
    };
    let cluster = connect(&args.connection).await?;
    require_topic(&cluster, &args.topic).await?;

    let now_ms = cluster.env().clock.wall_ms();
    let options = Options {
        topic: args.topic.clone(),
        output_root: match &bucket {
            Some(_) => {
                let name = format!("walser-export-{:016x}", cluster.env().random.next_u64());
                let path = std::env::temp_dir().join(name);
                // Other users of the machine must not read the records.
                std::fs::DirBuilder::new().mode(0o700).create(&path)?;
                path
            }
            None => args.to.clone(),
        },
        bucket,
        format,
        from: match args.from {
            Position::Start => OffsetSpec::Earliest,
            Position::End => OffsetSpec::Latest,
            Position::Offset(offset) => OffsetSpec::Exact(Offset(offset)),
            time => OffsetSpec::At(Timestamp(time.timestamp_ms(now_ms).unwrap_or(0).max(0))),
        },
        follows: args.follow,
        file_bytes: args.file_size,
        file_age: args.file_age,
        rate: args.rate,
        is_raw: args.raw,
        keeps_bytes: args.keep_bytes,
        skips_missing: args.skip_missing,
    };

    let mut signals = StopSignals::listen()?;
    let mut bar = None;
    let mut show_progress = |progress: &Progress| {
        let total = progress.offsets_total;
        let position = if total.is_some() {
            progress.offsets
        } else {
            progress.records
        };
        bar.get_or_insert_with(|| output::record_progress_bar(total))
            .set_position(position);
    };
    let result = Box::pin(export::run(
        &cluster,
        &options,
        &registry,
        signals.recv(),
        &mut show_progress,
    ))
    .await;
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
    if url.is_some() {
        // The temporary directory has only empty files by now, so a failure to delete it does not
        // matter.
        let _ = cluster.env().disk.remove_dir_all(&options.output_root);
    }

    // The user knows the bucket's URL, and not the temporary directory.
    let describe_error = |error: &ExportError| match url {
        Some(url) => error.to_string().replace(
            &*options.output_root.to_string_lossy(),
            url.trim_end_matches('/'),
        ),
        None => error.to_string(),
    };

    let totals = result.map_err(|error| match error {
        ExportError::Client(error) => error.into(),
        ExportError::Registry(_) => {
            Failure::new(registry.last_failure_kind.get(), error.to_string())
        }
        ExportError::FormatMismatch { .. } => Failure::usage(describe_error(&error)),
        _ => Failure::failed(describe_error(&error)),
    })?;

    print_summary(args, &totals, &registry.cache)?;
    if totals.was_stopped && !args.follow {
        Err(Failure::failed(
            "stopped before the end; run the command again to continue",
        ))
    } else {
        Ok(())
    }
}

/// Combines `--format` and `--compression`. Parquet uses Snappy by default, and NDJSON cannot be
/// compressed.
fn output_format(args: &ExportArgs) -> Result<Format, Failure> {
    Ok(match (args.format, args.compression) {
        (FileFormat::Ndjson, None | Some(FileCompression::None)) => Format::Ndjson,
        (FileFormat::Ndjson, Some(_)) => {
            return Err(Failure::usage(
                "only Parquet files are compressed; omit --compression",
            ));
        }
        (FileFormat::Parquet, Some(FileCompression::None)) => Format::Parquet(Compression::None),
        (FileFormat::Parquet, Some(FileCompression::Zstd)) => Format::Parquet(Compression::Zstd),
        (FileFormat::Parquet, None | Some(FileCompression::Snappy)) => {
            Format::Parquet(Compression::Snappy)
        }
    })
}

/// Prints the totals of an export, and warns of records that could not be decoded. The advice
/// depends on whether `schemas` has found a schema registry.
fn print_summary(
    args: &ExportArgs,
    totals: &Progress,
    schemas: &SchemaCache,
) -> Result<(), Failure> {
    let Progress {
        records,
        files,
        bytes,
        undecoded,
        skipped,
        ..
    } = *totals;
    let with_noun = |count, noun| {
        format!(
            "{} {noun}{}",
            format_count(count),
            if count == 1 { "" } else { "s" }
        )
    };
    if totals.was_continued && !matches!(args.from, Position::Start) {
        eprintln!(
            "note: --from counts only for the first run into a directory; this one has continued"
        );
    }

    if undecoded > 0 {
        let advice = if schemas.lacks_registry() {
            "The broker has no schema registry; name one with --registry URL, or give --raw"
        } else {
            "If the topic has no schemas, give --raw"
        };
        let records = with_noun(undecoded, "record");
        eprintln!("warning: {records} could not be decoded; see the column decode_error. {advice}");
    }

    let text = format!(
        "exported {} to {} ({}) in {}\n",
        with_noun(records, "record"),
        with_noun(files, "file"),
        output::format_size(bytes),
        output::escape_control_chars(&args.to.to_string_lossy()),
    );

    let value = json!({
        "topic": args.topic,
        "records": records,
        "files": files,
        "bytes": bytes,
        "undecoded": undecoded,
        "skipped_offsets": skipped,
    });
    Ok(output::print_json_or_text(
        args.connection.output,
        &value,
        &text,
    )?)
}

/// Gives the export its schemas from a schema registry.
struct ExportSchemas {
    cache: SchemaCache,
    topic: String,
    /// The exit code for its last failure.
    last_failure_kind: Cell<FailureKind>,
}

impl SchemaSource for ExportSchemas {
    /// Fetches a schema by its id or GUID. On a failure, remembers the exit code, and tells the
    /// export whether a retry may help.
    async fn schema(&self, schema_id: SchemaId) -> Result<Option<Arc<Schema>>, RegistryError> {
        self.cache.schema(schema_id).await.map_err(|failure| {
            self.last_failure_kind.set(failure.kind);
            // `Failed` includes a registry that has no leader at the moment.
            let is_retriable =
                matches!(failure.kind, FailureKind::Unreachable | FailureKind::Failed);
            RegistryError {
                message: failure.messages.join("; "),
                is_retriable,
            }
        })
    }

    /// Whether the schema `id` is registered under a subject for this topic's values.
    async fn is_of_topic(&self, id: i32) -> bool {
        // The subjects of a topic are TOPIC-key, TOPIC-value, and TOPIC-NAME for the name of a
        // record.
        let is_value_subject = |subject: &String| {
            let rest = subject
                .strip_prefix(&self.topic)
                .and_then(|rest| rest.strip_prefix('-'));
            rest.is_some_and(|suffix| suffix != "key" && !suffix.contains('-'))
        };
        self.cache
            .subjects_using(id)
            .await
            .iter()
            .any(is_value_subject)
    }
}
