//! Counts what the trials did, to check that they covered everything.

use std::collections::BTreeMap;

/// Named counters.
#[derive(Clone, Debug, Default)]
pub struct Work(BTreeMap<&'static str, u64>);

impl Work {
    pub fn count(&mut self, what: &'static str, by: u64) {
        *self.0.entry(what).or_default() += by;
    }

    pub fn add(&mut self, other: &Work) {
        for (what, count) in &other.0 {
            self.count(what, *count);
        }
    }

    pub fn of(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }

    /// Checks that each of these happened at least once. Trials that do nothing would find nothing.
    pub fn check_variety(&self, all: &[&str]) {
        for what in all {
            assert!(self.of(what) > 0, "no trial had any {what}: {self:?}");
        }
    }

    /// Formats the counters as members of a JSON object.
    pub fn json(&self) -> String {
        let members = self
            .0
            .iter()
            .map(|(what, count)| format!("\"{what}\": {count}"));
        members.collect::<Vec<_>>().join(", ")
    }
}
