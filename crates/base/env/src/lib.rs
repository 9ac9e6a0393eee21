//! The only access to the operating system: time, disk, network and randomness.
//!
//! All other crates get an [`Env`] and use that. [`Env::system`] is the real machine. [`sim`] is a
//! simulated one: its disk forgets unsynced data, its network stays inside the process, its clock
//! moves only when told to, and its random numbers come from a seed. A failure found in a test can
//! therefore be replayed.
//!
//! Deliberately absent: threads and tasks, except for how much a thread yields to others
//! ([`thread`]), and any knowledge of what is written or sent.

pub mod clock;
pub mod disk;
pub mod net;
pub mod random;
pub mod sim;
pub mod thread;
pub mod timings;

use std::sync::Arc;

pub use clock::Clock;
pub use disk::{Disk, File};
pub use net::Net;
pub use random::Random;

/// The machine as seen by the other crates. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Env {
    /// Wall clock and monotonic clock.
    pub clock: Arc<dyn Clock>,
    /// Files and directories.
    pub disk: Arc<dyn Disk>,
    /// Listeners and connections.
    pub net: Net,
    /// Random bytes.
    pub random: Arc<dyn Random>,
}

impl Env {
    /// The machine that the process runs on.
    #[must_use]
    pub fn system() -> Env {
        Env {
            clock: Arc::new(clock::SystemClock::new()),
            disk: Arc::new(disk::SystemDisk::default()),
            net: Net::system(),
            random: Arc::new(random::SystemRandom),
        }
    }
}
