//! Where the slow requests of a cluster wait.
//!
//! With `--log-level timeline=trace`, a node logs each step of a batch and each piece of work on
//! its disk. This joins those lines with the times that the generator has noted. The logging itself
//! slows the nodes down.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use walser_bench::{AckedBatch, Workload};

use super::load::{create_topic, run_load};
use crate::brokers::{Program, ProgramPaths, cluster};
use crate::machine::sleep;
use crate::scenarios::{NODES, Scenario, TOPIC, Work};
use crate::storage::Storage;

/// The waits of a request. The leader syncs beside the next three, and the others follow each
/// other.
const STAGES: [&str; 6] = [
    "socket and append",
    "the leader's sync",
    "the way to the slower follower",
    "that follower's sync",
    "its report to the leader",
    "the answer",
];

/// Longer than a busy thread keeps another one waiting.
const PAUSE_US_MIN: i64 = 6000;

/// What one node has logged. Times are microseconds since the Unix epoch.
#[derive(Debug, Default)]
struct Timeline {
    /// For each step and partition, the end offsets that it has reached, and when.
    steps: BTreeMap<(String, u32), Vec<(i64, i64)>>,
    /// For each kind of work on the disk, its starts and ends.
    work: BTreeMap<String, Vec<(i64, i64)>>,
}

/// Shows where the slowest Produce requests wait. Runs each load on a new cluster that traces every
/// step of a batch, and joins those traces with the load generator's times.
pub(crate) fn run(
    programs: &ProgramPaths,
    scratch: &Path,
    scenarios: &[Scenario],
    seconds: f64,
) -> Result<()> {
    for scenario in scenarios {
        let Work::Load { workload, .. } = &scenario.work else {
            continue;
        };
        // On the disk, the traces would compete with the records.
        let trace_dir = Storage::on_disk(
            &Path::new("/dev/shm").join(format!("walser-{}", std::process::id())),
        )?;
        let programs = ProgramPaths {
            timelines: Some(trace_dir.path().to_owned()),
            ..programs.clone()
        };
        let storage = Storage::on_disk(&scratch.join("logs"))?;
        let nodes = cluster::start(&programs, Program::Walser, storage.path(), NODES)?;
        create_topic(
            &nodes,
            workload.partitions,
            scenario.syncs.durability_for(Program::Walser),
        )?;

        let load = Workload {
            seconds,
            warm_up_seconds: 2.0,
            lists_answers: true,
            ..workload.clone()
        };
        let is_done = AtomicBool::new(false);
        let (generated, machine_timeline) = std::thread::scope(|scope| {
            let pause_watcher = scope.spawn(|| watch_machine_pauses(&is_done));
            let generated = run_load(&load, &nodes);
            is_done.store(true, Ordering::Relaxed);
            (generated, pause_watcher.join().unwrap_or_default())
        });

        let (outcome, _) = generated?;
        let files = Vec::from_iter(
            nodes
                .iter()
                .map(|node| trace_dir.path().join(node.address.port().to_string())),
        );
        cluster::stop(nodes)?;

        let read = |file| Ok(Timeline::parse(&std::fs::read_to_string(file)?));
        let timelines = files
            .iter()
            .map(read)
            .chain([Ok(machine_timeline)])
            .collect::<Result<Vec<_>>>()?;
        println!(
            "## {}: {:.0} a second\n",
            scenario.title, outcome.achieved_rate
        );
        println!("{}", render_tables(outcome.answers, &timelines)?);
    }
    Ok(())
}

/// Records the intervals in which a thread that only sleeps did not run, until `is_done`. The host
/// of a virtual machine may withhold its processors.
fn watch_machine_pauses(is_done: &AtomicBool) -> Timeline {
    let mut gaps = Vec::new();
    let mut previous = jiff::Timestamp::now().as_microsecond();
    while !is_done.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(1));
        let now = jiff::Timestamp::now().as_microsecond();
        gaps.extend((now - previous > PAUSE_US_MIN).then_some((previous, now)));
        previous = now;
    }
    Timeline {
        work: [("pause of the machine".to_owned(), gaps)].into(),
        ..Timeline::default()
    }
}

impl Timeline {
    fn parse(text: &str) -> Timeline {
        let mut timeline = Timeline::default();
        for line in text.lines() {
            // Other lines of the log do not matter.
            let _ = timeline.parse_line(line);
        }
        timeline
            .steps
            .values_mut()
            .for_each(|events| events.sort_unstable());
        timeline
    }

    /// Parses a trace line of a broker: either a piece of disk work with its duration, or a step
    /// that a partition has reached up to an end offset. `None` for any other line.
    fn parse_line(&mut self, line: &str) -> Option<()> {
        let (time, rest) = line.split_once(" TRACE timeline: ")?;
        let time_us = time.parse::<jiff::Timestamp>().ok()?.as_microsecond();
        let field = |name: &str| rest.split(' ').find_map(|word| word.strip_prefix(name));
        if let Some(work) = field("work=") {
            let duration_us: i64 = field("took_us=")?.parse().ok()?;
            self.work
                .entry(work.to_owned())
                .or_default()
                .push((time_us - duration_us, time_us));
        } else if field("topic=")? == TOPIC {
            let key = (
                field("step=")?.to_owned(),
                field("partition=")?.parse().ok()?,
            );
            self.steps
                .entry(key)
                .or_default()
                .push((field("end=")?.parse().ok()?, time_us));
        }
        Some(())
    }

    /// When the step first included the batch.
    fn reached(&self, step: &str, batch: &AckedBatch) -> Option<i64> {
        let ends = self.steps.get(&(step.to_owned(), batch.partition))?;
        Some(
            ends.get(ends.partition_point(|(end, _)| *end <= batch.offset))?
                .1,
        )
    }
}

/// How many microseconds an acknowledged batch has spent in each of [`STAGES`], from the traces of
/// the leader and the slowest follower. `None` if a step is not in the traces.
fn stage_durations(batch: &AckedBatch, nodes: &[Timeline]) -> Option<[i64; STAGES.len()]> {
    let (leader, appended) = nodes
        .iter()
        .find_map(|node| Some((node, node.reached("appended", batch)?)))?;
    let follower_times = |node: &Timeline| {
        Some((
            node.reached("durable", batch)?,
            node.reached("copied", batch)?,
        ))
    };
    let (synced, copied) = nodes.iter().filter_map(follower_times).max()?;
    let durable = leader.reached("durable", batch)?;
    let committed = leader.reached("committed", batch)?;
    Some([
        appended - batch.sent_us,
        durable - appended,
        copied - appended,
        synced - copied,
        committed - synced,
        batch.answered_us - committed,
    ])
}

/// Renders two Markdown tables that compare the slowest 1 % of requests with the others: the mean
/// time in each stage, and how often a request overlaps each kind of disk work.
fn render_tables(mut acks: Vec<AckedBatch>, nodes: &[Timeline]) -> Result<String> {
    acks.sort_by_key(|batch| batch.answered_us - batch.sent_us);
    let (others, slow) = acks.split_at(acks.len() * 99 / 100);
    let [other_stages, slow_stages] = [others, slow].map(|batches| {
        Vec::from_iter(
            batches
                .iter()
                .filter_map(|batch| stage_durations(batch, nodes)),
        )
    });
    ensure!(!slow_stages.is_empty(), "the nodes have logged no timeline");
    let mut text = String::from("| mean wait in µs | up to the p99 | above it |\n|---|--:|--:|\n");
    for (stage_index, stage) in STAGES.iter().enumerate() {
        let [others, slow] = [&other_stages, &slow_stages]
            .map(|stage_times| mean(stage_times.iter().map(|waits| waits[stage_index])));
        writeln!(text, "| {stage} | {others} | {slow} |")?;
    }
    let [all_others, all_slow] = [others, slow].map(|batches| {
        mean(
            batches
                .iter()
                .map(|batch| batch.answered_us - batch.sent_us),
        )
    });
    writeln!(text, "| the whole request | {all_others} | {all_slow} |\n")?;

    text +=
        "| meanwhile | times | mean µs | longest µs | % of the others meet it | % of the slow |\n";
    text += "|---|--:|--:|--:|--:|--:|\n";
    let first_sent_us = acks
        .iter()
        .map(|batch| batch.sent_us)
        .min()
        .context("no request was answered")?;
    let mut spans_by_work: BTreeMap<&str, Vec<(i64, i64)>> = BTreeMap::new();
    for (work, spans) in nodes.iter().flat_map(|node| &node.work) {
        spans_by_work
            .entry(work)
            .or_default()
            .extend(spans.iter().filter(|(_, end)| *end >= first_sent_us));
    }
    for (work, mut spans) in spans_by_work {
        let durations = Vec::from_iter(spans.iter().map(|(start, end)| end - start));
        let Some(&longest) = durations.iter().max() else {
            continue;
        };
        spans.sort_unstable();
        let overlap_percent = |batch: &AckedBatch| {
            let first = spans.partition_point(|(start, _)| *start < batch.sent_us - longest);
            let begun = spans[first..]
                .iter()
                .take_while(|(start, _)| *start < batch.answered_us);
            100 * i64::from(begun.clone().any(|(_, end)| *end > batch.sent_us))
        };
        let [others, slow] =
            [others, slow].map(|batches| mean(batches.iter().map(overlap_percent)));
        let count = spans.len();
        let mean_us = mean(durations.into_iter());
        writeln!(
            text,
            "| {work} | {count} | {mean_us} | {longest} | {others} | {slow} |"
        )?;
    }
    Ok(text)
}

fn mean(values: impl Iterator<Item = i64>) -> i64 {
    let (sum, count) = values.fold((0, 0), |(sum, count), value| (sum + value, count + 1));
    sum / i64::max(count, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(steps: &[(u32, &str, i64)]) -> Timeline {
        let line = |(us, step, end): &(u32, &str, i64)| {
            format!(
                "1970-01-01T00:00:00.{us:06}Z TRACE timeline: step={step} topic={TOPIC} partition=3 end={end}\n"
            )
        };
        Timeline::parse(&String::from_iter(steps.iter().map(line)))
    }

    #[test]
    fn a_request_waits_for_its_slower_follower() {
        let nodes = [
            timeline(&[(130, "copied", 9), (200, "durable", 9)]),
            timeline(&[
                (90, "appended", 7),
                (110, "appended", 8),
                (150, "durable", 7),
                (300, "durable", 9),
                (740, "committed", 9),
            ]),
            timeline(&[(400, "copied", 8), (700, "durable", 8)]),
        ];
        let batch = AckedBatch {
            partition: 3,
            offset: 7,
            sent_us: 100,
            answered_us: 760,
        };
        assert_eq!(
            stage_durations(&batch, &nodes),
            Some([10, 190, 290, 300, 40, 20])
        );
        assert_eq!(
            stage_durations(
                &AckedBatch {
                    partition: 4,
                    ..batch
                },
                &nodes
            ),
            None
        );
    }
}
