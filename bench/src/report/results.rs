//! The raw results: every repeat of every scenario, in one JSON file that later runs update.
//!
//! Measuring a scenario again replaces only its own runs. Medians and ratios are computed when
//! needed and never stored, so the file contains only measured values.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::brokers::Program;
use crate::machine::Machine;
use crate::plot::MedianRange;

/// The content of the result file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    /// A description of each program (version, build, runtime).
    pub(crate) programs: BTreeMap<Program, BTreeMap<String, String>>,
    pub(crate) scenarios: BTreeMap<String, ScenarioResults>,
}

/// The results of one scenario, with all repeats and programs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ScenarioResults {
    /// The time of the measurement, in UTC.
    pub(crate) at: String,
    /// Walser's commit. A later run of other scenarios does not change it.
    pub(crate) commit: String,
    pub(crate) machine: Machine,
    /// The type of the logs' file system: `tmpfs`, `ext4` …
    pub(crate) storage: String,
    /// The measured seconds per repeat.
    pub(crate) seconds: f64,
    pub(crate) runs: Vec<Run>,
}

/// One repeat with one program.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) program: Program,
    pub(crate) repeat: u32,
    /// The load averages just before the run.
    pub(crate) load: [f64; 3],
    /// The load generator used its whole core, so the broker could have done more.
    pub(crate) generator_bound: bool,
    /// The requested rate was not reached. The program was saturated, and its latencies reflect a
    /// queue.
    #[serde(default)]
    pub(crate) rate_missed: bool,
    /// The figures by name. Names end with the unit.
    pub(crate) figures: BTreeMap<String, f64>,
}

impl Results {
    /// Reads the file. A missing file gives empty results.
    pub(crate) fn load(path: &Path) -> Result<Results> {
        match std::fs::read_to_string(path) {
            Ok(text) => serde_json::from_str(&text)
                .with_context(|| format!("{} is not a result file", path.display())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Results::default()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Writes the file atomically.
    #[expect(clippy::disallowed_methods, reason = "the benchmark's own file")]
    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        let dir = path
            .parent()
            .context("the result file has no parent directory")?;
        std::fs::create_dir_all(dir)?;
        let mut text = serde_json::to_string_pretty(self)?;
        text.push('\n');
        let draft = path.with_extension("json.new");
        std::fs::write(&draft, text)?;
        std::fs::rename(&draft, path).with_context(|| format!("cannot write {}", path.display()))
    }

    /// The minimum, median and maximum of a figure, if it was measured.
    pub(crate) fn median_range(
        &self,
        scenario: &str,
        program: Program,
        figure: &str,
    ) -> Option<MedianRange> {
        let runs = &self.scenarios.get(scenario)?.runs;
        let of_program = runs.iter().filter(|run| run.program == program);
        median_range(
            of_program
                .filter_map(|run| run.figures.get(figure).copied())
                .collect(),
        )
    }

    /// Whether the load generator was the bottleneck in at least half of the repeats.
    pub(crate) fn generator_bound(&self, scenario: &str, program: Program) -> bool {
        self.holds_in_half_of_runs(scenario, program, |run| run.generator_bound)
    }

    /// Whether the requested rate was missed in at least half of the repeats.
    pub(crate) fn rate_missed(&self, scenario: &str, program: Program) -> bool {
        self.holds_in_half_of_runs(scenario, program, |run| run.rate_missed)
    }

    fn holds_in_half_of_runs(
        &self,
        scenario: &str,
        program: Program,
        predicate: impl Fn(&Run) -> bool,
    ) -> bool {
        let Some(measured) = self.scenarios.get(scenario) else {
            return false;
        };
        let of_program = measured.runs.iter().filter(|run| run.program == program);
        let (matching, total) = of_program.fold((0, 0), |(matching, total), run| {
            (matching + usize::from(predicate(run)), total + 1)
        });
        total > 0 && matching * 2 >= total
    }

    /// The median of one program divided by the median of another.
    pub(crate) fn ratio(
        &self,
        scenario: &str,
        figure: &str,
        numerator: Program,
        denominator: Program,
    ) -> Option<f64> {
        let numerator = self.median_range(scenario, numerator, figure)?.median;
        let denominator = self.median_range(scenario, denominator, figure)?.median;
        (denominator > 0.0).then(|| numerator / denominator)
    }
}

/// The minimum, median and maximum; `None` if there are no values.
pub(crate) fn median_range(mut values: Vec<f64>) -> Option<MedianRange> {
    values.sort_by(f64::total_cmp);
    let min = *values.first()?;
    let max = *values.last()?;
    let middle = values.len() / 2;
    let median = if values.len() % 2 == 1 {
        *values.get(middle)?
    } else {
        f64::midpoint(*values.get(middle - 1)?, *values.get(middle)?)
    };
    Some(MedianRange { median, min, max })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_computes_the_median() {
        assert_eq!(median_range(vec![]), None);
        assert_eq!(
            median_range(vec![3.0, 1.0, 9.0]),
            Some(MedianRange {
                median: 3.0,
                min: 1.0,
                max: 9.0
            })
        );
        assert_eq!(
            median_range(vec![4.0, 1.0]),
            Some(MedianRange {
                median: 2.5,
                min: 1.0,
                max: 4.0
            })
        );
    }

    #[test]
    fn ratio_uses_medians() {
        let run = |program, value: f64| Run {
            program,
            repeat: 0,
            load: [0.0; 3],
            generator_bound: program == Program::Floor,
            rate_missed: false,
            figures: BTreeMap::from([("cpu_us_per_request".to_owned(), value)]),
        };

        let runs = [2.0, 4.0, 90.0]
            .iter()
            .flat_map(|value| {
                [
                    run(Program::Kafka, value * 10.0),
                    run(Program::Floor, *value),
                ]
            })
            .collect();
        let measured = ScenarioResults {
            at: String::new(),
            commit: String::new(),
            machine: Machine::default(),
            storage: "tmpfs".to_owned(),
            seconds: 1.0,
            runs,
        };

        let mut results = Results::default();
        results.scenarios.insert("x".to_owned(), measured);
        let ratio = results.ratio("x", "cpu_us_per_request", Program::Floor, Program::Kafka);
        assert_eq!(ratio, Some(0.1));
        assert_eq!(
            results.ratio("x", "cpu_us_per_request", Program::Walser, Program::Kafka),
            None
        );
        assert!(results.generator_bound("x", Program::Floor));
        assert!(!results.generator_bound("x", Program::Kafka));
    }
}
