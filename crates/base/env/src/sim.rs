//! The simulated machine: a disk that forgets unsynced data, a network inside the process, a clock
//! that is moved by hand, and seeded randomness.

mod clock;
mod disk;
pub(crate) mod net;

pub use clock::SimClock;
pub use disk::{CrashLoss, SECTOR_BYTES, SimDisk, SkippedSyncs, StallCallback};
pub use net::{SimListener, SimNet};

use std::sync::Arc;

use parking_lot::Mutex;

use crate::machine::Env;
use crate::net::network::Net;
use crate::random::Random;
use crate::supervisor::Supervisor;

/// A simulated machine in memory.
#[derive(Clone, Debug)]
pub struct Sim {
    /// A clock that moves only when told to.
    pub clock: Arc<SimClock>,
    /// A disk that keeps only synced data after a crash.
    pub disk: Arc<SimDisk>,
    /// A network that connects the listeners of this process.
    pub net: Arc<SimNet>,
    /// A random sequence determined by the seed.
    pub random: Arc<SimRandom>,
}

impl Sim {
    /// Creates a simulated machine for tests. `seed` determines all its random numbers.
    #[must_use]
    pub fn new(seed: u64) -> Sim {
        let clock = Arc::new(SimClock::default());
        Sim {
            disk: Arc::new(SimDisk::with_clock(clock.clone())),
            clock,
            net: Arc::new(SimNet::default()),
            random: Arc::new(SimRandom::new(seed)),
        }
    }

    /// Returns the environment of a new simulated process, which lives until the next simulated
    /// crash of the disk.
    #[must_use]
    pub fn env(&self) -> Env {
        Env {
            clock: self.clock.clone(),
            disk: Arc::new(self.disk.for_new_process()),
            net: Net::Simulated(self.net.clone()),
            random: self.random.clone(),
            supervisor: Supervisor::default(),
        }
    }
}

/// A SplitMix64 generator.
#[derive(Debug)]
pub struct SimRandom(Mutex<u64>);

impl SimRandom {
    /// Creates the sequence that belongs to `seed`.
    #[must_use]
    pub fn new(seed: u64) -> SimRandom {
        SimRandom(Mutex::new(seed))
    }
}

impl Random for SimRandom {
    /// Fills `bytes` from a SplitMix64 sequence, which is the same for the same seed.
    fn fill(&self, bytes: &mut [u8]) {
        let mut state = self.0.lock();
        for chunk in bytes.chunks_mut(8) {
            *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut mixed = *state;
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            mixed ^= mixed >> 31;
            for (byte, random) in chunk.iter_mut().zip(mixed.to_le_bytes()) {
                *byte = random;
            }
        }
    }
}
