//! Bugs that tests inject into the state machine, to show that the simulation catches them.

/// Bugs that the simulation has to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedBug {
    /// The leader commits what it alone has stored.
    LeaderCommitsAlone,
    /// The high watermark is one too high.
    HighWatermarkOneTooHigh,
    /// A wait goes on in the next epoch.
    WaitSurvivesEpoch,
    /// A follower keeps records that the leader does not have.
    NoTruncation,
    /// The leader believes that a follower's records are its own.
    NoEpochCheck,
    /// A replica that was proposed for the ISR does not count until the metadata has it.
    ProposedReplicaIsIgnored,
    /// A replica that lost its disk counts as in sync, by what its earlier process had stored.
    LostDiskCountsAsInSync,
    /// A replica takes over metadata that is older than what it knows.
    DeposedControllerIsObeyed,
    /// The leader commits records although a replica that it does not wait for is eligible to lead.
    EligibleReplicaIsIgnored,
    /// A new process does not know what its predecessor has shown to be committed.
    RestartForgetsHighWatermark,
    /// A follower truncates committed records for any leader.
    CommittedRecordsAreTruncated,
    /// A follower that may have missed tombstones keeps its older records.
    LogWithoutTombstonesIsKept,
    /// The leader commits records that all replicas have written, even if too few have synced them.
    WriteCountsAsSync,
    /// The leader commits records that the straggler has not even written.
    StragglerNeedsNoWrite,
    /// One of only two in-sync replicas may be a straggler.
    StragglerAmongTwo,
    /// A straggler need not have stored the records of earlier leader epochs.
    StragglerLacksEarlierEpoch,
    /// A replica joins the ISR by what it has written.
    JoinsByWrittenEnd,
    /// What a follower has written still counts after its restart.
    WrittenEndSurvivesRestart,
}

#[cfg(test)]
thread_local! {
    pub(super) static INJECTED: std::cell::Cell<Option<InjectedBug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(super) fn is_injected_by_test(mutant: InjectedBug) -> bool {
    INJECTED.get() == Some(mutant)
}

#[cfg(not(test))]
pub(super) const fn is_injected_by_test(_: InjectedBug) -> bool {
    false
}
