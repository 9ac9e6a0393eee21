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
//! Deliberately absent: threads, the pace, the list of logs, and the damage that was found, which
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

const CHECKPOINT: &str = "scrub-checkpoint";
const CHECKPOINT_MAX: u64 = 4096;
/// The progress is written to the checkpoint at this interval.
const WRITTEN_EVERY: Duration = Duration::from_secs(60);

/// Identifies a log by topic id and partition number.
type Key = (Uuid, i32);

/// The progress of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Pass {
    began_ms: i64,
    /// The last log that was checked. `None` before the first.
    after: Option<Key>,
    is_over: bool,
    logs: u64,
    bytes: u64,
    found: u64,
}

#[derive(Debug, Default)]
struct State {
    /// The current or last pass.
    pass: Pass,
    written: Duration,
}

/// Tracks the scrub pass over a log directory.
#[derive(Debug)]
pub struct Scrubber {
    env: Env,
    path: PathBuf,
    state: Mutex<State>,
}

impl Scrubber {
    /// Reads the progress of the previous process. In a new log directory, the first pass is due
    /// after one interval.
    #[must_use]
    pub fn open(env: &Env, dir: &LogDir) -> Scrubber {
        let path = dir.path().join(CHECKPOINT);
        let bytes = env.disk.read(&path, CHECKPOINT_MAX).ok();
        let known = bytes.and_then(|bytes| decode(&bytes));
        let none = || Pass { began_ms: env.clock.wall_ms(), is_over: true, ..Pass::default() };
        let mut state = State { pass: known.unwrap_or_else(none), written: Duration::ZERO };
        let scrubber = Scrubber { env: env.clone(), path, state: Mutex::default() };
        if known.is_none() {
            scrubber.save(&mut state);
        }
        Scrubber { state: Mutex::new(state), ..scrubber }
    }

    /// Returns how long to wait until there is something to do, if a pass is due every `interval`.
    /// If the last pass is over and the next one is due, this starts it and returns zero.
    pub fn wait(&self, interval: Duration) -> Duration {
        let now = self.env.clock.wall_ms();
        let mut state = self.state.lock();
        if !state.pass.is_over {
            return Duration::ZERO;
        }

        // If the clock was set back, the next pass is due at once. Otherwise it could be delayed
        // forever.
        let since = u64::try_from(now.saturating_sub(state.pass.began_ms)).ok();
        let left = since.map(|since| interval.saturating_sub(Duration::from_millis(since)));
        if let Some(left) = left.filter(|left| !left.is_zero()) {
            return left;
        }

        state.pass = Pass { began_ms: now, ..Pass::default() };
        self.save(&mut state);
        Duration::ZERO
    }

    /// Selects from `all` the next logs that the pass has to check, in the order of their keys, and at most `most` of them.
    #[must_use]
    pub fn upcoming<T>(
        &self,
        all: impl Iterator<Item = T>,
        key: impl Fn(&T) -> (Uuid, i32),
        most: usize,
    ) -> Vec<T> {
        let after = self.state.lock().pass.after;
        let mut all: Vec<(Key, T)> = all.map(|log| (key(&log), log)).collect();
        all.retain(|(key, _)| after.is_none_or(|after| *key > after));
        let mut least = BinaryHeap::new();
        for (key, _) in &all {
            least.push(*key);
            if least.len() > most {
                least.pop();
            }
        }

        if let Some(last) = least.peek() {
            all.retain(|(key, _)| key <= last);
        }

        all.sort_by_key(|(key, _)| *key);
        all.into_iter().map(|(_, log)| log).collect()
    }

    /// Records that a log was checked.
    pub fn passed(&self, topic_id: Uuid, partition: i32, done: ScrubReport) {
        let now = self.env.clock.monotonic();
        let mut state = self.state.lock();
        let written = state.written;
        let pass = &mut state.pass;
        pass.after = Some((topic_id, partition));
        pass.logs += u64::from(done.segments > 0);
        pass.bytes += done.bytes;
        pass.found += done.found;
        if now.saturating_sub(written) >= WRITTEN_EVERY {
            self.save(&mut state);
        }
    }

    /// Ends the pass, after all logs were checked.
    pub fn end(&self) {
        let mut state = self.state.lock();
        state.pass.is_over = true;
        let Pass { began_ms, logs, bytes, found, .. } = state.pass;
        let seconds = self.env.clock.wall_ms().saturating_sub(began_ms) / 1000;
        tracing::info!(partitions = logs, bytes, damaged = found, seconds, "checked all records");
        self.save(&mut state);
    }

    /// Saves the progress for the next process.
    pub fn keep(&self) {
        self.save(&mut self.state.lock());
    }

    fn save(&self, state: &mut State) {
        state.written = self.env.clock.monotonic();
        let text = encode(&state.pass);
        if let Err(error) = files::replace(&*self.env.disk, &self.path, text.as_bytes()) {
            tracing::warn!(
                %error,
                "cannot save the scrub progress; some records will be checked again after a restart"
            );
        }
    }
}

fn encode(pass: &Pass) -> String {
    let Pass { began_ms, after, is_over, logs, bytes, found } = pass;
    let place = match after {
        _ if *is_over => "over".to_owned(),
        None => "begun".to_owned(),
        Some((id, number)) => format!("after {} {number}", names::id_text(*id)),
    };
    format!("0\n{began_ms}\n{place}\n{logs} {bytes} {found}\n")
}

/// Parses the saved progress of a scrub pass. `None` if it is malformed, or its first line is not the format version 0.
fn decode(bytes: &[u8]) -> Option<Pass> {
    let mut lines = std::str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split('\n');
    if lines.next()? != "0" {
        return None;
    }

    let began_ms = lines.next()?.parse().ok()?;
    let stage = lines.next()?;
    let after = match stage.strip_prefix("after ") {
        Some(key) => {
            let (id, number) = key.split_once(' ')?;
            Some((names::parse_id(id)?, number.parse().ok()?))
        }
        None if stage == "over" || stage == "begun" => None,
        None => return None,
    };

    let mut counts = lines.next()?.split(' ').map(str::parse);
    let mut count = || counts.next()?.ok();
    let logs = count()?;
    let bytes = count()?;
    let found = count()?;
    Some(Pass { began_ms, after, is_over: stage == "over", logs, bytes, found })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogConfig;
    use crate::testing::Bench;

    const WEEK: Duration = Duration::from_secs(7 * 86_400);

    fn key(number: i32) -> Key {
        (Uuid::from_u128(u128::from(number.unsigned_abs() % 3)), number)
    }

    #[test]
    fn a_pass_visits_each_log_once_even_across_a_restart() {
        let bench = Bench::new(LogConfig::default());
        let env = bench.sim.env();
        let mut scrubber = Scrubber::open(&env, &bench.dir);
        assert_eq!(scrubber.wait(WEEK), WEEK, "the first pass is due after one interval");

        bench.sim.clock.advance(WEEK);
        assert_eq!(scrubber.wait(WEEK), Duration::ZERO);
        let mut visited = Vec::new();
        for round in 0.. {
            let next = scrubber.upcoming((0..50).map(key), |key| *key, 7);
            for (id, number) in next.iter().copied() {
                let done = ScrubReport { segments: 1, bytes: 10, found: 0 };
                scrubber.passed(id, number, done);
                visited.push((id, number));
            }

            if next.is_empty() {
                break;
            }

            if round == 3 {
                scrubber.keep();
                scrubber = Scrubber::open(&env, &bench.dir);
                assert_eq!(
                    scrubber.wait(WEEK),
                    Duration::ZERO,
                    "the pass should continue after a restart"
                );
            }
        }

        let mut expected: Vec<Key> = (0..50).map(key).collect();
        expected.sort_unstable();
        assert_eq!(visited, expected);

        scrubber.end();
        bench.sim.clock.advance(WEEK / 2);
        let scrubber = Scrubber::open(&env, &bench.dir);
        assert_eq!(scrubber.wait(WEEK), WEEK / 2);

        bench.sim.clock.advance(WEEK / 2);
        assert_eq!(scrubber.wait(WEEK), Duration::ZERO);
        assert_eq!(scrubber.upcoming((0..50).map(key), |key| *key, 7).len(), 7);
    }

    #[test]
    fn the_checkpoint_round_trips_and_invalid_ones_are_refused() {
        let began_ms = 1_767_225_600_000;
        let begun = Pass { began_ms, ..Pass::default() };
        let after = Pass { after: Some(key(7)), logs: 3, bytes: 99, found: 1, ..begun };
        for pass in [begun, after, Pass { is_over: true, after: None, ..after }] {
            assert_eq!(decode(encode(&pass).as_bytes()), Some(pass));
        }
        for bad in ["", "1\n5\nover\n0 0 0\n", "0\n5\nafter\n0 0 0\n", "0\n5\nover\n0 0\n"] {
            assert_eq!(decode(bad.as_bytes()), None, "{bad:?}");
        }
    }
}
