//! Regular expressions, compiled on first use and paid for from a budget.

use std::collections::HashMap;

use regex_lite::{Regex, RegexBuilder};

use crate::outcomes::{BYTES_PER_STEP, BudgetExceeded, WorkBudget};

/// The sizes in KiB that a compiled pattern may have. The first that fits is the cost of each byte
/// of text.
const SIZE_LIMITS_KIB: [usize; 5] = [1, 4, 16, 64, 256];
/// Compiling costs so much that the budget also bounds memory.
const STEPS_PER_KIB: usize = 128;

fn compile(pattern: &str, kib: usize) -> Result<Regex, regex_lite::Error> {
    RegexBuilder::new(pattern).size_limit(kib << 10).build()
}

/// Rejects unbalanced brackets. Other errors can come from a valid pattern, such as one with
/// look-ahead.
pub(super) fn check_syntax(pattern: &str) -> Result<(), String> {
    match compile(pattern, 0).map_err(|error| error.to_string()) {
        Err(problem) if problem.contains("closing") && !pattern.contains("\\p") => Err(problem),
        _ => Ok(()),
    }
}

#[derive(Default)]
pub(super) struct RegexCache<'a>(HashMap<&'a str, Option<(Regex, usize)>>);

impl<'a> RegexCache<'a> {
    /// Whether `pattern` matches somewhere in `text`. `None` if the pattern is too large, or needs
    /// look-around, back-references or Unicode classes.
    pub(super) fn is_match(
        &mut self,
        pattern: &'a str,
        text: &str,
        budget: &mut WorkBudget,
    ) -> Result<Option<bool>, BudgetExceeded> {
        budget.spend(1 + pattern.len() / BYTES_PER_STEP)?;
        if !self.0.contains_key(pattern) {
            let mut compiled = None;
            // Try growing size limits. The first under which the pattern compiles estimates its
            // complexity, and is later charged for each byte of text.
            for kib in SIZE_LIMITS_KIB {
                budget.spend(kib * STEPS_PER_KIB + pattern.len())?;
                if let Ok(regex) = compile(pattern, kib) {
                    compiled = Some((regex, kib));
                    break;
                }
            }
            self.0.insert(pattern, compiled);
        }

        let Some(Some((regex, kib))) = self.0.get(pattern) else {
            return Ok(None);
        };
        budget.spend(text.len().saturating_mul(*kib))?;
        Ok(Some(regex.is_match(text)))
    }
}
