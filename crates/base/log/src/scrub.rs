//! Scrubbing: a slow pass over all logs of a log directory, repeated at an interval. This module
//! tracks the progress of a pass and when the next one is due.
//!
//! A pass visits the logs in the order of their topic ids and partition numbers. A single key
//! therefore describes its progress, even if logs are created or deleted meanwhile, and no state is
//! kept per log.
//!
//! On disk: `scrub-checkpoint`, a text file. It is replaced as a whole when a pass begins and ends,
//! and from time to time during a pass. If it is lost, the next pass starts one interval later.
//!
//! Deliberately absent: threads, throttling, the list of logs, and the damage that was found, which
//! each log records itself.

use std::collections::BinaryHeap;
use std::path::PathBuf;
use std::time::Duration;

use env::Env;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::files;
use crate::log::damage::ScrubReport;
use crate::log_dir::LogDir;
use crate::names;

const CHECKPOINT_FILE: &str = "scrub-checkpoint";
const CHECKPOINT_BYTES_MAX: u64 = 4096;
/// The progress is written to the checkpoint at this interval.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Identifies a log by topic id and partition number.
type TopicIdPartition = (Uuid, i32);

/// The progress of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ScrubPass {
    began_ms: i64,
    /// The last log that was checked. `None` before the first.
    last_checked: Option<TopicIdPartition>,
    is_finished: bool,
    log_count: u64,
    bytes: u64,
    damaged_ranges: u64,
}

#[derive(Debug, Default)]
struct ScrubberState {
    /// The current or last pass.
    pass: ScrubPass,
    saved_at: Duration,
}

/// Tracks the scrub pass over a log directory.
#[derive(Debug)]
pub struct Scrubber {
    env: Env,
    path: PathBuf,
    state: Mutex<ScrubberState>,
}

impl Scrubber {
    /// Creates the scheduler of scrub passes, which verify all records of a log directory, and
    /// reads the progress of the previous process. Without saved progress, the first pass is due
    /// after one interval.
    #[must_use]
    pub fn open(env: &Env, dir: &LogDir) -> Scrubber {
        let path = dir.path().join(CHECKPOINT_FILE);
        let bytes = env.disk.read(&path, CHECKPOINT_BYTES_MAX).ok();
        let saved_pass = bytes.and_then(|bytes| decode(&bytes));
        let finished_now = || ScrubPass {
            began_ms: env.clock.wall_ms(),
            is_finished: true,
            ..ScrubPass::default()
        };
        let mut state = ScrubberState {
            pass: saved_pass.unwrap_or_else(finished_now),
            saved_at: Duration::ZERO,
        };
        let scrubber = Scrubber {
            env: env.clone(),
            path,
            state: Mutex::default(),
        };
        if saved_pass.is_none() {
            // Saved at once, so that restarts do not keep postponing the first pass.
            scrubber.save(&mut state);
        }
        Scrubber {
            state: Mutex::new(state),
            ..scrubber
        }
    }

    /// Returns how long to wait until there is something to verify, if a scrub pass over all logs
    /// is due every `interval`. Zero while a pass is in progress. If the last pass is over and the
    /// next one is due, this starts it and returns zero.
    pub fn time_until_due(&self, interval: Duration) -> Duration {
        let now_ms = self.env.clock.wall_ms();
        let mut state = self.state.lock();
        if !state.pass.is_finished {
            return Duration::ZERO;
        }

        // If the clock was set back, the next pass is due at once. Otherwise it could be delayed
        // forever.
        let elapsed_ms = u64::try_from(now_ms.saturating_sub(state.pass.began_ms)).ok();
        let remaining =
            elapsed_ms.map(|elapsed_ms| interval.saturating_sub(Duration::from_millis(elapsed_ms)));
        if let Some(remaining) = remaining.filter(|remaining| !remaining.is_zero()) {
            return remaining;
        }

        state.pass = ScrubPass {
            began_ms: now_ms,
            ..ScrubPass::default()
        };
        self.save(&mut state);
        Duration::ZERO
    }

    /// Selects from `logs` the next ones that the current scrub pass has to verify: at most
    /// `count_max`, in the order of their topic ids and partitions, after the last one that was
    /// checked.
    #[must_use]
    pub fn next_logs<T>(
        &self,
        logs: impl Iterator<Item = T>,
        key_of: impl Fn(&T) -> (Uuid, i32),
        count_max: usize,
    ) -> Vec<T> {
        let last_checked = self.state.lock().pass.last_checked;
        let mut logs: Vec<(TopicIdPartition, T)> = logs.map(|log| (key_of(&log), log)).collect();
        logs.retain(|(key, _)| last_checked.is_none_or(|last_checked| *key > last_checked));
        // A max-heap of the lowest keys, so that only the selected logs have to be sorted.
        let mut lowest_keys = BinaryHeap::new();
        for (key, _) in &logs {
            lowest_keys.push(*key);
            if lowest_keys.len() > count_max {
                lowest_keys.pop();
            }
        }

        if let Some(highest_selected) = lowest_keys.peek() {
            logs.retain(|(key, _)| key <= highest_selected);
        }

        logs.sort_by_key(|(key, _)| *key);
        logs.into_iter().map(|(_, log)| log).collect()
    }

    /// Records that the scrub pass has verified a log, and saves the progress from time to time.
    pub fn record_checked(&self, topic_id: Uuid, partition: i32, report: ScrubReport) {
        let now = self.env.clock.monotonic();
        let mut state = self.state.lock();
        let saved_at = state.saved_at;
        let pass = &mut state.pass;
        pass.last_checked = Some((topic_id, partition));
        pass.log_count += u64::from(report.segments > 0);
        pass.bytes += report.bytes;
        pass.damaged_ranges += report.new_damaged_ranges;
        if now.saturating_sub(saved_at) >= SAVE_INTERVAL {
            self.save(&mut state);
        }
    }

    /// Ends the scrub pass after all logs were verified, logs its totals, and saves that it is
    /// over.
    pub fn finish_pass(&self) {
        let mut state = self.state.lock();
        state.pass.is_finished = true;
        let ScrubPass {
            began_ms,
            log_count,
            bytes,
            damaged_ranges,
            ..
        } = state.pass;
        let seconds = self.env.clock.wall_ms().saturating_sub(began_ms) / 1000;
        tracing::info!(
            partitions = log_count,
            bytes,
            damaged = damaged_ranges,
            seconds,
            "checked all records"
        );
        self.save(&mut state);
    }

    /// Saves the progress for the next process.
    pub fn save_progress(&self) {
        self.save(&mut self.state.lock());
    }

    /// Writes the progress of the scrub pass to its checkpoint file. A failure is only logged,
    /// because it just causes repeated work after a restart.
    fn save(&self, state: &mut ScrubberState) {
        state.saved_at = self.env.clock.monotonic();
        let text = encode(&state.pass);
        if let Err(error) = files::replace(&*self.env.disk, &self.path, text.as_bytes()) {
            tracing::warn!(
                %error,
                "cannot save the scrub progress; some records will be checked again after a restart"
            );
        }
    }
}

/// Formats the progress of a scrub pass in four lines: the version 0, its start time, how far it
/// has come, and its totals.
fn encode(pass: &ScrubPass) -> String {
    let ScrubPass {
        began_ms,
        last_checked,
        is_finished,
        log_count,
        bytes,
        damaged_ranges,
    } = pass;
    let stage = match last_checked {
        _ if *is_finished => "over".to_owned(),
        None => "begun".to_owned(),
        Some((topic_id, partition)) => format!("after {} {partition}", names::format_id(*topic_id)),
    };
    format!("0\n{began_ms}\n{stage}\n{log_count} {bytes} {damaged_ranges}\n")
}

/// Parses the saved progress of a scrub pass. `None` if it is malformed, or its first line is not
/// the format version 0.
fn decode(bytes: &[u8]) -> Option<ScrubPass> {
    let mut lines = std::str::from_utf8(bytes)
        .ok()?
        .strip_suffix('\n')?
        .split('\n');
    if lines.next()? != "0" {
        return None;
    }

    let began_ms = lines.next()?.parse().ok()?;
    let stage = lines.next()?;
    let last_checked = match stage.strip_prefix("after ") {
        Some(key) => {
            let (topic_id, partition) = key.split_once(' ')?;
            Some((names::parse_id(topic_id)?, partition.parse().ok()?))
        }
        None if stage == "over" || stage == "begun" => None,
        None => return None,
    };

    let mut counts = lines.next()?.split(' ').map(str::parse);
    let mut next_count = || counts.next()?.ok();
    let log_count = next_count()?;
    let bytes = next_count()?;
    let damaged_ranges = next_count()?;
    Some(ScrubPass {
        began_ms,
        last_checked,
        is_finished: stage == "over",
        log_count,
        bytes,
        damaged_ranges,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogConfig;
    use crate::testing::Bench;

    const WEEK: Duration = Duration::from_secs(7 * 86_400);

    fn key(number: i32) -> TopicIdPartition {
        (
            Uuid::from_u128(u128::from(number.unsigned_abs() % 3)),
            number,
        )
    }

    #[test]
    fn a_pass_visits_each_log_once_even_across_a_restart() {
        let bench = Bench::new(LogConfig::default());
        let env = bench.sim.env();
        let mut scrubber = Scrubber::open(&env, &bench.dir);
        assert_eq!(
            scrubber.time_until_due(WEEK),
            WEEK,
            "the first pass is due after one interval"
        );

        bench.sim.clock.advance(WEEK);
        assert_eq!(scrubber.time_until_due(WEEK), Duration::ZERO);
        let mut visited = Vec::new();
        for round in 0.. {
            let next = scrubber.next_logs((0..50).map(key), |key| *key, 7);
            for (id, number) in next.iter().copied() {
                let done = ScrubReport {
                    segments: 1,
                    bytes: 10,
                    new_damaged_ranges: 0,
                };
                scrubber.record_checked(id, number, done);
                visited.push((id, number));
            }

            if next.is_empty() {
                break;
            }

            if round == 3 {
                scrubber.save_progress();
                scrubber = Scrubber::open(&env, &bench.dir);
                assert_eq!(
                    scrubber.time_until_due(WEEK),
                    Duration::ZERO,
                    "the pass should continue after a restart"
                );
            }
        }

        let mut expected: Vec<TopicIdPartition> = (0..50).map(key).collect();
        expected.sort_unstable();
        assert_eq!(visited, expected);

        scrubber.finish_pass();
        bench.sim.clock.advance(WEEK / 2);
        let scrubber = Scrubber::open(&env, &bench.dir);
        assert_eq!(scrubber.time_until_due(WEEK), WEEK / 2);

        bench.sim.clock.advance(WEEK / 2);
        assert_eq!(scrubber.time_until_due(WEEK), Duration::ZERO);
        assert_eq!(scrubber.next_logs((0..50).map(key), |key| *key, 7).len(), 7);
    }

    #[test]
    fn the_checkpoint_round_trips_and_invalid_ones_are_refused() {
        let began_ms = 1_767_225_600_000;
        let begun = ScrubPass {
            began_ms,
            ..ScrubPass::default()
        };
        let after = ScrubPass {
            last_checked: Some(key(7)),
            log_count: 3,
            bytes: 99,
            damaged_ranges: 1,
            ..begun
        };
        for pass in [
            begun,
            after,
            ScrubPass {
                is_finished: true,
                last_checked: None,
                ..after
            },
        ] {
            assert_eq!(decode(encode(&pass).as_bytes()), Some(pass));
        }
        for bad in [
            "",
            "1\n5\nover\n0 0 0\n",
            "0\n5\nafter\n0 0 0\n",
            "0\n5\nover\n0 0\n",
        ] {
            assert_eq!(decode(bad.as_bytes()), None, "{bad:?}");
        }
    }
}
