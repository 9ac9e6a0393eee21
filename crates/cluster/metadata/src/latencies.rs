//! What each node measures of itself, and what can be wrong with it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The latencies of one node, or the limits for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies {
    /// How long one of its disks has not answered.
    pub stall: Duration,
    /// A sync of its slowest disk.
    pub sync: Duration,
    /// How late its timers fire.
    pub timer: Duration,
    /// A round trip to the voter that answers it most quickly, or over a slow link for which this
    /// node has to give way.
    pub round_trip: Duration,
    /// How long its oldest read has waited. A bad sector can hang one while the disk responds.
    pub read: Duration,
}

/// Why a node is slow. The order of the variants is part of the metadata's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    /// See [`Latencies::stall`].
    HungDisk,
    /// See [`Latencies::sync`].
    SlowDisk,
    /// See [`Latencies::timer`].
    StarvedProcess,
    /// See [`Latencies::round_trip`].
    SlowNetwork,
    /// See [`Latencies::read`].
    HungRead,
}

impl Latencies {
    /// The figure that shows a symptom.
    #[must_use]
    pub fn for_symptom(&self, symptom: Symptom) -> Duration {
        match symptom {
            Symptom::HungDisk => self.stall,
            Symptom::SlowDisk => self.sync,
            Symptom::StarvedProcess => self.timer,
            Symptom::SlowNetwork => self.round_trip,
            Symptom::HungRead => self.read,
        }
    }

    /// The symptoms whose latencies reach their limits. A limit of zero is switched off. Likely
    /// causes come before their effects.
    pub fn symptoms(self, limits: Latencies) -> impl Iterator<Item = Symptom> {
        [
            Symptom::HungDisk,
            Symptom::StarvedProcess,
            Symptom::SlowDisk,
            Symptom::SlowNetwork,
            Symptom::HungRead,
        ]
        .into_iter()
        .filter(move |symptom| {
            !limits.for_symptom(*symptom).is_zero()
                && self.for_symptom(*symptom) >= limits.for_symptom(*symptom)
        })
    }

    /// Whether a disk hangs.
    #[must_use]
    pub fn is_hung(self, limits: Latencies) -> bool {
        self.symptoms(limits).next() == Some(Symptom::HungDisk)
    }

    pub(crate) fn doubled(self) -> Latencies {
        Latencies {
            stall: self.stall.saturating_mul(2),
            sync: self.sync.saturating_mul(2),
            timer: self.timer.saturating_mul(2),
            round_trip: self.round_trip.saturating_mul(2),
            read: self.read.saturating_mul(2),
        }
    }
}

impl std::fmt::Display for Symptom {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Symptom::HungDisk => "a hung disk",
            Symptom::SlowDisk => "a slow disk",
            Symptom::StarvedProcess => "too little CPU time",
            Symptom::SlowNetwork => "a slow or lossy network",
            Symptom::HungRead => "a read that hangs",
        })
    }
}
