//! What `MirroredPartition::synced_ms` says. Beside times, it has negative values that encode
//! flags.

use metadata::mirrors::{MirrorStep, MirroredPartition};

const UNCHECKED: i64 = -1;
const FIRST_COPY: i64 = -2;
const FIRST_COPY_UNCHECKED: i64 = -3;

/// The flags of a mirrored partition. Storing a sync time removes both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyFlags {
    /// The copy has begun empty, and has never had all records of its source.
    pub(crate) is_initial_copy: bool,
    /// The copy has gone on past a gap in which the source may have removed a tombstone.
    pub(crate) needs_deletion_check: bool,
}

impl CopyFlags {
    pub(crate) fn decode(partition: &MirroredPartition) -> CopyFlags {
        CopyFlags {
            is_initial_copy: [FIRST_COPY, FIRST_COPY_UNCHECKED].contains(&partition.synced_ms),
            needs_deletion_check: [UNCHECKED, FIRST_COPY_UNCHECKED].contains(&partition.synced_ms),
        }
    }

    /// The state change that stores these flags of a mirrored partition in the metadata. They share
    /// a field with the time of the last sync: negative values are flags, and 0 means neither.
    pub(crate) fn to_step(self) -> MirrorStep {
        MirrorStep::Synced(match (self.is_initial_copy, self.needs_deletion_check) {
            (true, true) => FIRST_COPY_UNCHECKED,
            (true, false) => FIRST_COPY,
            (false, true) => UNCHECKED,
            (false, false) => 0,
        })
    }
}
