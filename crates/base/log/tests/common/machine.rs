//! The simulated machine that a trial runs on: a disk that can fill up, fail or return short reads,
//! the current process, the random numbers, and a count of what happened.
//!
//! The trial itself decides what is on the disk and what must be true of it. All random numbers
//! come from the seed in a fixed order, so a trial can be repeated exactly.

use env::Env;
use env::sim::{CrashLoss, Sim, SkippedSyncs};
use log::{JournalConfig, LogDir};
use records::Offset;

use super::work::Work;

/// The path of the log directory.
pub const LOG_DIR: &str = "/data";

/// Why a life of the process ended.
pub enum Stop {
    Machine,
    /// The disk failed as planned.
    Fault,
    /// The life did not end: the disk was full, and the operation changed nothing.
    Full,
    Wrong(String),
}

impl Stop {
    /// Describes the error if nothing was supposed to stop the operation.
    pub fn describe(self, doing: &str) -> String {
        match self {
            Stop::Wrong(what) => format!("{doing}: {what}"),
            Stop::Machine | Stop::Fault | Stop::Full => {
                format!("{doing}: stopped for no reason")
            }
        }
    }
}

pub struct Machine {
    pub sim: Sim,
    /// The environment of the current process.
    pub env: Env,
    verbose: bool,
    pub work: Work,
    /// Whether the disk is almost full now, and whether it was at any time since the last crash.
    pub squeezed: bool,
    pub was_squeezed: bool,
    /// The number of faults since the last crash that did not end the life.
    pub faults_passed: u64,
}

impl Machine {
    pub fn new(seed: u64, lie: Option<SkippedSyncs>, verbose: bool) -> Machine {
        let sim = Sim::new(seed);
        let env = sim.env();
        if let Some(lie) = lie {
            sim.disk.skip_syncs(lie);
        }

        Machine {
            sim,
            env,
            verbose,
            work: Work::default(),
            squeezed: false,
            was_squeezed: false,
            faults_passed: 0,
        }
    }

    pub fn dice(&self, sides: u64) -> u64 {
        self.env.random.next_u64() % sides.max(1)
    }

    pub fn pick(&self, from: Offset, to: Offset) -> Offset {
        let span = u64::try_from(to - from + 1).unwrap();
        from.plus(i64::try_from(self.dice(span)).unwrap())
    }

    pub fn note(&self, what: impl FnOnce() -> String) {
        if self.verbose {
            println!("{:>5} {}", self.sim.disk.change_count(), what());
        }
    }

    pub fn journal_config(&self) -> JournalConfig {
        JournalConfig {
            file_bytes: 8192 * (1 + self.dice(3)),
            partition_bytes_max: usize::try_from(100 + self.dice(1500)).unwrap(),
            unrecorded_bytes_max: self.dice(2000),
        }
    }

    /// Classifies an error. Errors are expected only if the machine has stopped, the disk was full
    /// or a fault was planned.
    pub fn why(&self, error: &str, is_full: bool) -> Stop {
        if self.sim.disk.stopped() {
            Stop::Machine
        } else if self.squeezed && is_full {
            Stop::Full
        } else if self.sim.disk.faults_delivered() > self.faults_passed {
            self.note(|| format!("fault: {error}"));
            Stop::Fault
        } else {
            Stop::Wrong(format!("an operation failed: {error}"))
        }
    }

    /// Returns whether a fault ended the life. Fails if the life ended for an unexpected reason.
    pub fn was_fault(&self, ended: Result<(), Stop>) -> Result<bool, String> {
        match ended {
            Ok(()) | Err(Stop::Machine) => Ok(false),
            Err(Stop::Fault) => Ok(true),
            // The log directory could not be opened.
            Err(Stop::Full) if self.squeezed => Ok(false),
            Err(Stop::Full) => {
                Err("an operation failed as on a full disk, but the disk has space".to_owned())
            }
            Err(Stop::Wrong(what)) => Err(what),
        }
    }

    /// Makes all reads short in some lives.
    pub fn perhaps_shorten_reads(&self) {
        if self.dice(6) == 0 {
            let most = usize::try_from(1 + self.dice(700)).unwrap();
            self.sim.disk.shorten_reads(most);
        }
    }

    pub fn squeeze(&mut self) {
        let room = self.dice(9000);
        self.note(|| format!("{room} bytes of disk space left"));
        self.sim.disk.limit_space(room);
        self.squeezed = true;
        self.was_squeezed = true;
        self.work.count("full disks", 1);
    }

    pub fn give_room(&mut self, dir: &LogDir) {
        self.note(|| "disk space again".to_owned());
        self.sim.disk.limit_space(1 << 40);
        self.squeezed = false;
        dir.measure_space();
    }

    /// May stop the machine while an operation is stalled.
    pub fn perhaps_stop(&mut self) {
        if self.dice(3) == 0 && !self.sim.disk.stopped() {
            self.note(|| "the machine stops during the stall".to_owned());
            self.work.count("crashes during a stall", 1);
            self.sim.disk.stop_at(1);
        }
    }

    /// What the next crash loses: everything that was not synced, nothing, or, most often, some of
    /// it.
    pub fn loss(&self, sides: u64) -> CrashLoss {
        match self.dice(sides) {
            0 => CrashLoss::Everything,
            // After a failed sync, the page cache holds data that never reached the disk, and
            // recovery would trust it. Until that changes, a restart after a failed sync means
            // restarting the machine.
            1 if self.sim.disk.faults_delivered() > 0 => CrashLoss::Everything,
            1 => CrashLoss::Nothing,
            _ => CrashLoss::Random(self.dice(u64::MAX)),
        }
    }

    /// Ends the process with a crash and starts another.
    pub fn die(&mut self, loss: CrashLoss) {
        self.sim.disk.crash(loss);
        self.env = self.sim.env();
        self.squeezed = false;
        self.was_squeezed = false;
        self.faults_passed = 0;
    }
}
