//! Tests of the parts of managed groups. `shard/tests/managed` tests whole groups.

mod assignors;
mod schema;

use super::group::ManagedGroup;
use super::pattern::TopicPattern;
use super::schema::RecordKey;
use std::fmt;

impl ManagedGroup {
    /// Asserts that the epochs, indexes and timers fit the members.
    pub(crate) fn check(&self) {
        assert!(self.target_epoch <= self.epoch);
        assert_eq!(self.membership.index, self.membership.build_index());
        assert!(
            self.patterns
                .keys()
                .eq(self.membership.index.regexes.keys())
        );
        for member in self.membership.iter() {
            let id = &member.id;
            let progress = &member.current;
            assert!(
                progress.epoch <= self.target_epoch,
                "{id} is ahead of the target"
            );
            assert!(member.session_timer.is_armed(), "{id} lives forever");
            assert!(
                progress.revoking.is_empty() || member.rebalance_timer.is_armed(),
                "{id} may stall"
            );
        }
    }
}

impl fmt::Display for RecordKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = if self.member.is_empty() {
            self.group
        } else {
            self.member
        };
        write!(f, "{:?}({owner})", self.record_type)
    }
}

#[test]
fn patterns_match_whole_names() {
    let long = "a".repeat(249);
    let list = ["orders-of-the-last-year-in-some-region"; 100].join("|");
    for (pattern, name, expected) in [
        ("a|ab", "ab", Some(true)),
        ("b", "abc", Some(false)),
        ("(^a.*)|(^b)", "abc", Some(true)),
        (r"(?i)A\d+", "a12", Some(true)),
        (r"\Qa.b\E.*", "a.b1", Some(true)),
        (r"\Qa.b\E", "axb", Some(false)),
        (&list, "a", Some(false)),
        // An engine that backtracks would never finish this one.
        ("(a*)*b", &long, Some(false)),
        ("a)(b", "ab", None),
        (r"(a)\1", "aa", None),
        ("(a{1000}){1000}", "a", None),
    ] {
        assert_eq!(
            TopicPattern::new(pattern).ok().map(|p| p.is_match(name)),
            expected,
            "{pattern}"
        );
    }
}
