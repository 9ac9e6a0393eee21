//! `walser bench`: the run that reads. [`produce`] has the run that writes, and [`measurements`]
//! the report.
//!
//! The load comes from one thread, as from one ordinary client. Ctrl-C ends a run early and still
//! prints its report. The project's own comparisons use `bench`.

mod measurements;
mod produce;

use bytes::Bytes;
use client::ConsumerOptions;

use self::measurements::Measurements;
use super::ranges::{self, RangeReader};
use super::{StopSignals, connect, topics};
use crate::cli::{BenchConsumeArgs, BenchVerb, Position};
use crate::failure::Failure;
use crate::output::{self};

#[env::boxed(?Send)]
pub(crate) async fn run(verb: BenchVerb) -> Result<(), Failure> {
    eprint!("{}", super::start::BUILD_NOTICE);
    match verb {
        BenchVerb::Produce(args) => produce::run(&args).await,
        BenchVerb::Consume(args) => consume(&args).await,
    }
}

/// Reads a topic from its start, up to `--records` or its present end, and prints the throughput
/// and the latency of the fetches.
async fn consume(args: &BenchConsumeArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let topic = topics::require_topic(&cluster, &args.topic).await?;
    let topic_partitions: Vec<_> = topics::topic_partitions(&topic).collect();
    let options = ConsumerOptions::default();
    let entire_log = Position::Start..Position::End;
    let offset_ranges =
        ranges::resolve_ranges(&cluster, options.isolation, &topic_partitions, entire_log).await?;
    let mut reader = RangeReader::new(&cluster, options);
    reader.assign(offset_ranges).await?;

    let total = reader
        .remaining_offsets()
        .min(args.records.unwrap_or(u64::MAX));
    if total == 0 {
        return Err(Failure::failed(format!(
            "topic '{}' is empty; fill it with 'walser bench produce {0}'",
            args.topic
        )));
    }

    let mut measurements = Measurements::new()?;
    let mut signals = StopSignals::listen()?;
    let bar = output::record_progress_bar(Some(total));
    let clock = &cluster.env().clock;
    let start_time = clock.monotonic();

    while measurements.records < total {
        let fetch_start = clock.monotonic();
        let records = tokio::select! {
            records = reader.next_records() => records?,
            () = signals.recv() => None,
        };
        let Some(records) = records else { break };
        measurements.record_latency(clock.monotonic().saturating_sub(fetch_start));
        // The zip stops counting at `total`, although the last fetch may return more records.
        for (record, _) in records.iter().zip(measurements.records..total) {
            measurements.count_record(record.key.iter().chain(&record.value).map(Bytes::len).sum());
        }
        bar.set_position(measurements.records);
    }

    bar.finish_and_clear();
    measurements.print(
        "fetch",
        clock.monotonic().saturating_sub(start_time),
        args.connection.output,
    )
}
