//! Which backups stay. As in restic, only days and weeks that have a backup count, so a pause in
//! the backups deletes none.

use std::collections::{BTreeMap, BTreeSet};

use crate::index::Backup;

/// How many backups to retain. Each period retains its newest backup. Periods are in UTC.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupRetention {
    /// The newest ones. At least one stays.
    pub last: usize,
    /// Days.
    pub daily: usize,
    /// Weeks, from Monday to Sunday.
    pub weekly: usize,
    /// Months.
    pub monthly: usize,
}

impl BackupRetention {
    /// Returns the ids to retain, given all backups with the oldest first. The counts apply
    /// separately to each cluster and each selection of topics.
    pub(super) fn retained_ids(self, backups: &[Backup]) -> BTreeSet<String> {
        let mut series = BTreeMap::<_, Vec<&Backup>>::new();
        for backup in backups.iter().rev() {
            // An incomplete backup never takes the place of a complete one.
            series
                .entry((
                    backup.identity,
                    &backup.selection,
                    backup.describe_missing_data().is_empty(),
                ))
                .or_default()
                .push(backup);
        }

        let mut retained_ids = BTreeSet::new();
        for (&(identity, selection, is_complete), newest_first) in &series {
            let mut series_ids = self.retained_in_series(newest_first);
            if !is_complete && let Some(complete) = series.get(&(identity, selection, true)) {
                // An incomplete backup may be the only one of its day, so it is deleted only when
                // it is older than all retained complete ones.
                let oldest_complete_id = self.retained_in_series(complete).pop_first();
                series_ids.retain(|id| Some(id) > oldest_complete_id.as_ref());
            }
            retained_ids.append(&mut series_ids);
        }
        retained_ids
    }

    /// Returns the ids to retain among comparable backups: the last few, and the newest of each
    /// recent day, week and month.
    fn retained_in_series(self, newest_first: &[&Backup]) -> BTreeSet<String> {
        let mut retained_ids = BTreeSet::from_iter(
            newest_first
                .iter()
                .take(self.last.max(1))
                .map(|backup| backup.id.clone()),
        );
        for (count, format) in [
            (self.daily, "%F"),
            (self.weekly, "%G-%V"),
            (self.monthly, "%Y-%m"),
        ] {
            let mut periods = BTreeSet::new();
            let is_newest_of_period = |backup: &&&Backup| {
                let time = jiff::Timestamp::from_millisecond(backup.began_ms).unwrap_or_default();
                periods.insert(time.strftime(format).to_string())
            };
            retained_ids.extend(
                newest_first
                    .iter()
                    .filter(is_newest_of_period)
                    .take(count)
                    .map(|backup| backup.id.clone()),
            );
        }
        retained_ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a day and an hour in January 2027, whose 4th is a Monday. `!` marks an
    /// incomplete backup, and `*` one of some topics.
    #[track_caller]
    fn check(keep: BackupRetention, all: &str, expected: &str) {
        let backup = |word: &str| {
            let time: jiff::Timestamp =
                format!("2027-01-{}:00Z", word.trim_end_matches(['!', '*']))
                    .parse()
                    .unwrap();
            let mut backup = Backup {
                id: word.to_owned(),
                began_ms: time.as_millisecond(),
                ..Backup::default()
            };
            backup
                .vanished
                .extend(word.ends_with('!').then(String::new));
            backup
                .selection
                .topics
                .extend(word.ends_with('*').then(String::new));
            backup
        };
        let kept = keep.retained_ids(&Vec::from_iter(all.split(' ').map(backup)));
        assert_eq!(Vec::from_iter(kept).join(" "), expected);
    }

    #[test]
    fn each_period_keeps_its_newest_backup() {
        let all = "02T01 03T01 04T01 05T01 20T01 20T23";
        check(BackupRetention::default(), all, "20T23");
        check(
            BackupRetention {
                last: 2,
                monthly: 5,
                ..BackupRetention::default()
            },
            all,
            "20T01 20T23",
        );
        check(
            BackupRetention {
                daily: 3,
                ..BackupRetention::default()
            },
            all,
            "04T01 05T01 20T23",
        );
        check(
            BackupRetention {
                weekly: 3,
                ..BackupRetention::default()
            },
            all,
            "03T01 05T01 20T23",
        );
    }

    #[test]
    fn a_lesser_backup_displaces_no_other() {
        let keep = BackupRetention {
            daily: 1,
            ..BackupRetention::default()
        };
        check(keep, "01T01 02T01! 03T01! 04T01*", "01T01 03T01! 04T01*");
        check(keep, "01T01! 02T01", "02T01");
    }
}
