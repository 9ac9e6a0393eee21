//! `walser bench`: the run that reads. [`produce`] has the run that writes, and [`tally`] the report.
//!
//! The load comes from one thread, as from one ordinary client. Ctrl-C ends a run early and still prints
//! its report. The project's own comparisons use `bench`.

mod produce;
mod tally;

use bytes::Bytes;
use client::ConsumerOptions;

use self::tally::Measurements;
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

/// Reads a topic from its start, up to `--records` or its present end, and prints the throughput and the latency of the fetches.
async fn consume(args: &BenchConsumeArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let topic = topics::existing(&cluster, &args.topic).await?;
    let topic_partitions: Vec<_> = topics::topic_partitions(&topic).collect();
    let options = ConsumerOptions::default();
    let whole = Position::Start..Position::End;
    let extents = ranges::between(&cluster, options.isolation, &topic_partitions, whole).await?;
    let mut reader = RangeReader::new(&cluster, options);
    reader.assign(extents).await?;

    let total = reader.left().min(args.records.unwrap_or(u64::MAX));
    if total == 0 {
        return Err(Failure::failed(format!(
            "topic '{}' is empty; fill it with 'walser bench produce {0}'",
            args.topic
        )));
    }

    let mut tally = Measurements::new()?;
    let mut signals = StopSignals::listen()?;
    let bar = output::progress(Some(total));
    let clock = &cluster.env().clock;
    let began = clock.monotonic();

    while tally.records < total {
        let asked = clock.monotonic();
        let records = tokio::select! {
            records = reader.next() => records?,
            () = signals.asked() => None,
        };
        let Some(records) = records else { break };
        tally.took(clock.monotonic().saturating_sub(asked));
        for (record, _) in records.iter().zip(tally.records..total) {
            tally.count(record.key.iter().chain(&record.value).map(Bytes::len).sum());
        }
        bar.set_position(tally.records);
    }

    bar.finish_and_clear();
    tally.print("fetch", clock.monotonic().saturating_sub(began), args.remote.output)
}
