//! Bugs that tests plant in the decisions, to show that their checks catch them.

/// Bugs that the schedules have to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutant {
    /// No replica stays eligible when it leaves the ISR.
    NobodyIsEligible,
    /// A replica that has lost its data stays eligible.
    LostReplicaStaysEligible,
    /// A node that reports a loss stays in its in-sync and eligible sets.
    LossIsIgnored,
    /// An offset counts as settled while a replica is away.
    SettlesWithoutAll,
    /// A replica leads after a crash without a comparison.
    CrashIsIgnored,
    /// The loser of a comparison may lead without another one.
    ComparisonForgetsCrash,
    /// A move down to one or two replicas ends without the leader's confirmation.
    LastReplicaIsUnconfirmed,
}

#[cfg(test)]
thread_local! {
    pub(super) static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(super) fn is_injected(mutant: Mutant) -> bool {
    PLANTED.get() == Some(mutant)
}

#[cfg(not(test))]
pub(super) const fn is_injected(_: Mutant) -> bool {
    false
}
