//! Bugs that tests plant in the state machine, to show that the simulation catches them.

/// Bugs that the simulation has to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutant {
    /// The leader commits what it alone holds.
    LeaderCommitsAlone,
    /// The high watermark is one too high.
    HighWatermarkOneTooHigh,
    /// A wait goes on in the next epoch.
    WaitSurvivesEpoch,
    /// A follower keeps records that the leader does not have.
    NoTruncation,
    /// The leader believes that a follower's records are its own.
    NoEpochCheck,
    /// A replica that the controller was asked to add does not count until the metadata has it.
    AskedDoesNotCount,
    /// A replica that lost its disk counts as in sync, by what its earlier process held.
    LostDiskCountsAsInSync,
    /// A replica takes over metadata that is older than what it knows.
    DeposedControllerIsObeyed,
    /// The leader commits records although a replica that it does not wait for is eligible to lead.
    EligibleReplicaIsIgnored,
    /// A new process does not know what its predecessor has shown to be committed.
    RestartForgetsHighWatermark,
    /// A follower cuts committed records for any leader.
    CommittedRecordsAreCut,
    /// A follower that may have missed tombstones keeps its older records.
    UnsettledLogIsKept,
}

#[cfg(test)]
thread_local! {
    pub(super) static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(super) fn is_planted(mutant: Mutant) -> bool {
    PLANTED.get() == Some(mutant)
}

#[cfg(not(test))]
pub(super) const fn is_planted(_: Mutant) -> bool {
    false
}
