//! [`Env`]: the clock, disk, network and randomness of one machine.

use std::sync::Arc;

use crate::clock::{self, Clock};
use crate::disk::Disk;
use crate::disk::system::SystemDisk;
use crate::net::network::Net;
use crate::random::{self, Random};
use crate::supervisor::Supervisor;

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
    /// Watches the threads and tasks that a node needs.
    pub supervisor: Supervisor,
}

impl Env {
    /// The machine that the process runs on.
    #[must_use]
    pub fn system() -> Env {
        Env {
            clock: Arc::new(clock::SystemClock::new()),
            disk: Arc::new(SystemDisk::default()),
            net: Net::system(),
            random: Arc::new(random::SystemRandom),
            supervisor: Supervisor::default(),
        }
    }
}
