//! The kinds of fault that a plan can choose.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The node stops in order, and is killed if that takes too long.
    Stop,
    /// The process dies, and its kernel closes its connections.
    Kill,
    /// The host falls silent, and loses unsynced writes. Half of these cuts interrupt a write or a
    /// sync.
    PowerCut,
    /// A power cut of all hosts.
    Blackout,
    Freeze,
    /// The wall clock jumps.
    WrongClock,
    /// A kill after which the node has an empty disk.
    Wipe,
    /// A kill after which the node has a snapshot of its disk from before the first fault.
    Restore,
    SlowDisk,
    HungDisk,
    /// The disk hangs for less than a second. Then the power fails on this host, and perhaps on
    /// others.
    Straggler,
    FullDisk,
    /// A write or a sync fails. The operator then restarts the machine.
    DiskError,
    /// A bit flips in a stored batch.
    Damage,
    BucketOutage,
    /// The node reaches no other node. Clients still reach it.
    Isolation,
    /// An isolation until the node is fenced. What it has sent meanwhile arrives after its return.
    HeldRequests,
    OneWayCut,
    SlowLinks,
    Reset,
    Join,
    Drain,
}

impl FaultKind {
    pub(crate) const ALL: [FaultKind; 20] = [
        FaultKind::Stop,
        FaultKind::Kill,
        FaultKind::PowerCut,
        FaultKind::Blackout,
        FaultKind::Freeze,
        FaultKind::WrongClock,
        FaultKind::Wipe,
        FaultKind::Restore,
        FaultKind::SlowDisk,
        FaultKind::HungDisk,
        FaultKind::FullDisk,
        FaultKind::DiskError,
        FaultKind::Damage,
        FaultKind::BucketOutage,
        FaultKind::Isolation,
        FaultKind::OneWayCut,
        FaultKind::SlowLinks,
        FaultKind::Reset,
        FaultKind::Join,
        FaultKind::Drain,
    ];

    /// A run has at most one such fault, and only when all replicas are in sync.
    pub(crate) fn destroys_data(self) -> bool {
        matches!(
            self,
            FaultKind::Wipe | FaultKind::Restore | FaultKind::Damage
        )
    }

    pub(crate) fn ends_process(self) -> bool {
        matches!(
            self,
            FaultKind::Stop
                | FaultKind::Kill
                | FaultKind::PowerCut
                | FaultKind::Blackout
                | FaultKind::Wipe
                | FaultKind::Restore
                | FaultKind::DiskError
        )
    }

    /// Whether the other nodes have to serve all clients while this fault lasts.
    pub(crate) fn is_tolerated(self) -> bool {
        matches!(
            self,
            FaultKind::Stop
                | FaultKind::Kill
                | FaultKind::PowerCut
                | FaultKind::Blackout
                | FaultKind::HungDisk
                | FaultKind::SlowDisk
                | FaultKind::FullDisk
                | FaultKind::DiskError
                | FaultKind::Freeze
                | FaultKind::Isolation
                | FaultKind::HeldRequests
        )
    }
}
