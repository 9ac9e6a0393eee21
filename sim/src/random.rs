//! The random choices of a run. All come from its seed.

use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::time::Duration;

use env::Random;
use env::sim::SimRandom;

static RANDOM: OnceLock<SimRandom> = OnceLock::new();

pub(crate) fn set_seed(seed: u64) {
    RANDOM.get_or_init(|| SimRandom::new(seed));
}

pub(crate) fn next_u64() -> u64 {
    let random: &dyn Random = RANDOM.get().expect("the run has a seed");
    random.next_u64()
}

pub(crate) fn below(count: usize) -> usize {
    (next_u64() % count as u64) as usize
}

pub(crate) fn one_in(count: usize) -> bool {
    below(count) == 0
}

pub(crate) fn pick<T: Copy>(choices: &[T]) -> T {
    choices[below(choices.len())]
}

/// A random duration, in whole milliseconds from `range`.
pub(crate) fn millis(range: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(range.start() + next_u64() % (range.end() - range.start() + 1))
}
