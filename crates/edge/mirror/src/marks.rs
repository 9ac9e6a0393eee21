//! What `MirroredPartition::synced_ms` says. Beside times, it has negative marks.

use metadata::mirrors::{MirroredPartition, Step};

const UNCHECKED: i64 = -1;
const FIRST_COPY: i64 = -2;
const FIRST_COPY_UNCHECKED: i64 = -3;

/// The marks of a partition. A note with a time removes both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// The copy has begun empty, and has never had all records of its source.
    pub(crate) is_first_copy: bool,
    /// The copy has gone on past a gap in which the source may have removed a tombstone.
    pub(crate) is_unchecked: bool,
}

impl Marks {
    pub(crate) fn of(partition: &MirroredPartition) -> Marks {
        Marks {
            is_first_copy: [FIRST_COPY, FIRST_COPY_UNCHECKED].contains(&partition.synced_ms),
            is_unchecked: [UNCHECKED, FIRST_COPY_UNCHECKED].contains(&partition.synced_ms),
        }
    }

    /// The metadata step that stores these marks.
    pub(crate) fn step(self) -> Step {
        Step::Synced(match (self.is_first_copy, self.is_unchecked) {
            (true, true) => FIRST_COPY_UNCHECKED,
            (true, false) => FIRST_COPY,
            (false, true) => UNCHECKED,
            (false, false) => 0,
        })
    }
}
