//! Where the slow requests of a cluster wait.
//!
//! With `--log-level timeline=trace`, a node logs each step of a batch and each piece of work on its disk. This joins
//! those lines with the times that the generator has noted. The logging itself slows the nodes down.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use walser_bench::{Answered, Workload};

use super::drive::{create, generate};
use crate::machine::pause;
use crate::peers::{Kind, Programs, cluster};
use crate::scenarios::{NODES, Scenario, TOPIC, Work};
use crate::storage::Storage;

/// The waits of a request. The leader syncs beside the next three, and the others follow each other.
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

/// Runs each load on a new cluster of Walser, and prints its tables.
pub(crate) fn run(
    programs: &Programs,
    scratch: &Path,
    scenarios: &[Scenario],
    seconds: f64,
) -> Result<()> {
    for scenario in scenarios {
        let Work::Load { workload, .. } = &scenario.work else { continue };
        // On the disk, the lines would compete with the records.
        let lines = Storage::on_disk(
            &Path::new("/dev/shm").join(format!("walser-{}", std::process::id())),
        )?;
        let programs = Programs { timelines: Some(lines.path().to_owned()), ..programs.clone() };
        let storage = Storage::on_disk(&scratch.join("logs"))?;
        let nodes = cluster::start(&programs, Kind::Walser, storage.path(), NODES)?;
        create(&nodes, workload.partitions, scenario.syncs.is_before_ack(Kind::Walser))?;

        let load =
            Workload { seconds, warm_up_seconds: 2.0, lists_answers: true, ..workload.clone() };
        let is_done = AtomicBool::new(false);
        let (generated, machine) = std::thread::scope(|scope| {
            let watching = scope.spawn(|| pauses(&is_done));
            let generated = generate(&load, &nodes);
            is_done.store(true, Ordering::Relaxed);
            (generated, watching.join().unwrap_or_default())
        });

        let (outcome, _) = generated?;
        let files =
            Vec::from_iter(nodes.iter().map(|it| lines.path().join(it.address.port().to_string())));
        cluster::stop(nodes)?;

        let read = |file| Ok(Timeline::parse(&std::fs::read_to_string(file)?));
        let timelines = files.iter().map(read).chain([Ok(machine)]).collect::<Result<Vec<_>>>()?;
        println!("## {}: {:.0} a second\n", scenario.title, outcome.achieved_rate);
        println!("{}", tables(outcome.answers, &timelines)?);
    }
    Ok(())
}

/// The times in which a thread that only sleeps did not run. A host may withhold the processors of a virtual machine.
fn pauses(is_done: &AtomicBool) -> Timeline {
    let mut found = Vec::new();
    let mut before = jiff::Timestamp::now().as_microsecond();
    while !is_done.load(Ordering::Relaxed) {
        pause(Duration::from_millis(1));
        let now = jiff::Timestamp::now().as_microsecond();
        found.extend((now - before > PAUSE_US_MIN).then_some((before, now)));
        before = now;
    }
    Timeline { work: [("pause of the machine".to_owned(), found)].into(), ..Timeline::default() }
}

impl Timeline {
    fn parse(text: &str) -> Timeline {
        let mut timeline = Timeline::default();
        for line in text.lines() {
            // Other lines of the log do not matter.
            let _ = timeline.add(line);
        }
        timeline.steps.values_mut().for_each(|it| it.sort_unstable());
        timeline
    }

    fn add(&mut self, line: &str) -> Option<()> {
        let (time, rest) = line.split_once(" TRACE timeline: ")?;
        let at = time.parse::<jiff::Timestamp>().ok()?.as_microsecond();
        let field = |name: &str| rest.split(' ').find_map(|it| it.strip_prefix(name));
        if let Some(work) = field("work=") {
            let took: i64 = field("took_us=")?.parse().ok()?;
            self.work.entry(work.to_owned()).or_default().push((at - took, at));
        } else if field("topic=")? == TOPIC {
            let key = (field("step=")?.to_owned(), field("partition=")?.parse().ok()?);
            self.steps.entry(key).or_default().push((field("end=")?.parse().ok()?, at));
        }
        Some(())
    }

    /// When the step first included the batch.
    fn reached(&self, step: &str, batch: &Answered) -> Option<i64> {
        let ends = self.steps.get(&(step.to_owned(), batch.partition))?;
        Some(ends.get(ends.partition_point(|(end, _)| *end <= batch.offset))?.1)
    }
}

/// The duration of each of [`STAGES`].
fn stages(batch: &Answered, nodes: &[Timeline]) -> Option<[i64; STAGES.len()]> {
    let (leader, appended) =
        nodes.iter().find_map(|it| Some((it, it.reached("appended", batch)?)))?;
    let copy = |it: &Timeline| Some((it.reached("durable", batch)?, it.reached("copied", batch)?));
    let (synced, copied) = nodes.iter().filter_map(copy).max()?;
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

fn tables(mut all: Vec<Answered>, nodes: &[Timeline]) -> Result<String> {
    all.sort_by_key(|it| it.answered_us - it.sent_us);
    let (others, slow) = all.split_at(all.len() * 99 / 100);
    let [of_others, of_slow] =
        [others, slow].map(|some| Vec::from_iter(some.iter().filter_map(|it| stages(it, nodes))));
    ensure!(!of_slow.is_empty(), "the nodes have logged no timeline");
    let mut text = String::from("| mean wait in µs | up to the p99 | above it |\n|---|--:|--:|\n");
    for (at, stage) in STAGES.iter().enumerate() {
        let [others, slow] =
            [&of_others, &of_slow].map(|it| mean(it.iter().map(|waits| waits[at])));
        writeln!(text, "| {stage} | {others} | {slow} |")?;
    }
    let [all_others, all_slow] =
        [others, slow].map(|it| mean(it.iter().map(|it| it.answered_us - it.sent_us)));
    writeln!(text, "| the whole request | {all_others} | {all_slow} |\n")?;

    text +=
        "| meanwhile | times | mean µs | longest µs | % of the others meet it | % of the slow |\n";
    text += "|---|--:|--:|--:|--:|--:|\n";
    let from = all.iter().map(|it| it.sent_us).min().context("no request was answered")?;
    let mut kinds: BTreeMap<&str, Vec<(i64, i64)>> = BTreeMap::new();
    for (kind, spans) in nodes.iter().flat_map(|it| &it.work) {
        kinds.entry(kind).or_default().extend(spans.iter().filter(|(_, end)| *end >= from));
    }
    for (kind, mut spans) in kinds {
        let durations = Vec::from_iter(spans.iter().map(|(start, end)| end - start));
        let Some(&longest) = durations.iter().max() else { continue };
        spans.sort_unstable();
        let meets = |it: &Answered| {
            let first = spans.partition_point(|(start, _)| *start < it.sent_us - longest);
            let begun = spans[first..].iter().take_while(|(start, _)| *start < it.answered_us);
            100 * i64::from(begun.clone().any(|(_, end)| *end > it.sent_us))
        };
        let [others, slow] = [others, slow].map(|it| mean(it.iter().map(meets)));
        let count = spans.len();
        let usual = mean(durations.into_iter());
        writeln!(text, "| {kind} | {count} | {usual} | {longest} | {others} | {slow} |")?;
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
        let batch = Answered { partition: 3, offset: 7, sent_us: 100, answered_us: 760 };
        assert_eq!(stages(&batch, &nodes), Some([10, 190, 290, 300, 40, 20]));
        assert_eq!(stages(&Answered { partition: 4, ..batch }, &nodes), None);
    }
}
