//! The clients of a run. Each seed has Kafka's, and perhaps those of other protocols.

mod ledger;
mod line;
pub(crate) mod log;
mod mqtt;
mod stomp;

use std::sync::Arc;

use self::ledger::Ledger;
use self::line::Dialer;
use self::log::LogHistory;
use crate::dice;
use crate::world::{World, bootstrap};

pub(crate) struct Workloads {
    pub log: Arc<LogHistory>,
    ledgers: Vec<Arc<Ledger>>,
}

impl Workloads {
    pub(crate) fn start(world: &World) -> Workloads {
        let _entered = world.clients.runtime.enter();
        let env = &world.clients.env;
        let size = world.hosts.len();

        let log = log::start(env.clone(), bootstrap(size));
        let mut ledgers = vec![log.ledger.clone()];
        for start in [mqtt::start, stomp::start] {
            if dice::one_in(2) {
                ledgers.push(start(Dialer { net: env.net.clone(), size }));
            }
        }
        Workloads { log, ledgers }
    }

    pub(crate) fn have_progressed(&self) -> bool {
        self.ledgers.iter().all(|ledger| ledger.has_progressed())
    }

    pub(crate) fn forget_progress(&self) {
        self.ledgers.iter().for_each(|ledger| ledger.forget_progress());
    }

    pub(crate) fn stop_writing(&self) {
        self.ledgers.iter().for_each(|ledger| ledger.close());
    }

    /// Names the confirmed messages that have not arrived. Empty if there are none.
    pub(crate) fn missing(&self) -> String {
        Vec::from_iter(self.ledgers.iter().filter_map(|ledger| ledger.missing())).join("; ")
    }
}
