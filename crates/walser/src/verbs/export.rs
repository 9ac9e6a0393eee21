//! `walser export`: connects the crate `export` to the arguments, the registry and the terminal.

use std::cell::Cell;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

use client::OffsetSpec;
use export::{Compression, ExportError, Format, Options, Progress, RegistryError, Schemas};
use records::{Offset, Timestamp};
use registry::Mark;
use schemas::Schema;
use serde_json::json;

use super::topics::existing;
use crate::cli::Position;
use crate::cli::export::{ExportArgs, FileCompression, FileFormat};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, thousands};
use crate::verbs::schema::source::Source;
use crate::verbs::{StopSignals, connect};

/// A file for a bucket is in memory during its upload.
const UPLOAD_BYTES_MAX: u64 = 512 << 20;

/// Exports a topic to files in a local directory or an S3 bucket, with a progress bar, and prints a summary. Files for a bucket pass
/// through a temporary directory.
#[env::boxed(?Send)]
pub(crate) async fn run(args: &ExportArgs) -> Result<(), Failure> {
    let format = format(args)?;
    let url = args.to.to_str().filter(|it| super::backup::is_url(it));
    if url.is_some_and(|it| !it.to_ascii_lowercase().starts_with("s3://"))
        || (url.is_some() && args.file_size > UPLOAD_BYTES_MAX)
    {
        return Err(Failure::usage(
            "--to takes a directory on this machine, or s3://BUCKET/PREFIX with files of at most 512 MiB",
        ));
    }

    let bucket = url.map(|it| super::backup::open(it, &args.bucket)).transpose()?;
    if let Some(bucket) = bucket.clone() {
        env::spawn(async move {
            super::backup::warn_of_waits::<()>(&bucket, &backup::Progress::default()).await;
        });
    }

    let source = Source::open(&args.remote, &args.registry)?;
    let registry =
        Registry { source, topic: args.topic.clone(), meaning: Cell::new(ExitMeaning::Failed) };
    let cluster = connect(&args.remote).await?;
    existing(&cluster, &args.topic).await?;

    let now = cluster.env().clock.wall_ms();
    let options = Options {
        topic: args.topic.clone(),
        to: match &bucket {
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
            time => OffsetSpec::At(Timestamp(time.timestamp_ms(now).unwrap_or(0).max(0))),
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
    let mut show = |progress: &Progress| {
        let total = progress.offsets_total;
        let position = if total.is_some() { progress.offsets } else { progress.records };
        bar.get_or_insert_with(|| output::progress(total)).set_position(position);
    };
    let ended =
        Box::pin(export::run(&cluster, &options, &registry, signals.asked(), &mut show)).await;
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
    if url.is_some() {
        // The temporary directory has only empty files by now, so a failure to delete it does not matter.
        let _ = cluster.env().disk.remove_dir_all(&options.to);
    }

    let text = |error: &ExportError| match url {
        Some(url) => {
            error.to_string().replace(&*options.to.to_string_lossy(), url.trim_end_matches('/'))
        }
        None => error.to_string(),
    };

    let done = ended.map_err(|error| match error {
        ExportError::Client(error) => error.into(),
        ExportError::Registry(_) => Failure::new(registry.meaning.get(), error.to_string()),
        ExportError::OtherFormat { .. } => Failure::usage(text(&error)),
        _ => Failure::failed(text(&error)),
    })?;

    report(args, &done, registry.source.is_absent())?;
    if done.was_stopped && !args.follow {
        Err(Failure::failed("stopped before the end; run the command again to continue"))
    } else {
        Ok(())
    }
}

/// Combines `--format` and `--compression`. Parquet uses Snappy by default, and NDJSON cannot be compressed.
fn format(args: &ExportArgs) -> Result<Format, Failure> {
    Ok(match (args.format, args.compression) {
        (FileFormat::Ndjson, None | Some(FileCompression::None)) => Format::Ndjson,
        (FileFormat::Ndjson, Some(_)) => {
            return Err(Failure::usage("only Parquet files are compressed; omit --compression"));
        }
        (FileFormat::Parquet, Some(FileCompression::None)) => Format::Parquet(Compression::None),
        (FileFormat::Parquet, Some(FileCompression::Zstd)) => Format::Parquet(Compression::Zstd),
        (FileFormat::Parquet, None | Some(FileCompression::Snappy)) => {
            Format::Parquet(Compression::Snappy)
        }
    })
}

/// Prints the totals of an export, and warns of records that could not be decoded. `lacks_registry` says that the broker has no schema
/// registry.
fn report(args: &ExportArgs, done: &Progress, lacks_registry: bool) -> Result<(), Failure> {
    let Progress { records, files, bytes, undecoded, skipped, .. } = *done;
    let counted =
        |count, noun| format!("{} {noun}{}", thousands(count), if count == 1 { "" } else { "s" });
    if done.was_continued && !matches!(args.from, Position::Start) {
        eprintln!(
            "note: --from counts only for the first run into a directory; this one has continued"
        );
    }

    if undecoded > 0 {
        let advice = if lacks_registry {
            "The broker has no schema registry; name one with --registry URL, or give --raw"
        } else {
            "If the topic has no schemas, give --raw"
        };
        let records = counted(undecoded, "record");
        eprintln!("warning: {records} could not be decoded; see the column decode_error. {advice}");
    }

    let text = format!(
        "exported {} to {} ({}) in {}\n",
        counted(records, "record"),
        counted(files, "file"),
        output::size(bytes),
        output::harmless(&args.to.to_string_lossy()),
    );

    let value = json!({
        "topic": args.topic,
        "records": records,
        "files": files,
        "bytes": bytes,
        "undecoded": undecoded,
        "skipped_offsets": skipped,
    });
    Ok(output::report(args.remote.output, &value, &text)?)
}

/// Gives the export its schemas from a schema registry.
struct Registry {
    source: Source,
    topic: String,
    /// The exit code for its last failure.
    meaning: Cell<ExitMeaning>,
}

impl Schemas for Registry {
    async fn schema(&self, mark: Mark) -> Result<Option<Arc<Schema>>, RegistryError> {
        self.source.schema(mark).await.map_err(|failure| {
            self.meaning.set(failure.meaning);
            // `Failed` includes a registry that has no leader at the moment.
            let is_retriable =
                matches!(failure.meaning, ExitMeaning::Unreachable | ExitMeaning::Failed);
            RegistryError { message: failure.lines.join("; "), is_retriable }
        })
    }

    async fn is_of_topic(&self, id: i32) -> bool {
        // The subjects of a topic are TOPIC-key, TOPIC-value, and TOPIC-NAME for the name of a record.
        let is_own = |subject: &String| {
            let rest = subject.strip_prefix(&self.topic).and_then(|it| it.strip_prefix('-'));
            rest.is_some_and(|it| it != "key" && !it.contains('-'))
        };
        self.source.subjects(id).await.iter().any(is_own)
    }
}
