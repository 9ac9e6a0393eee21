//! Measures work that needs a coordinator. Each client is a thread with one request at a time.

mod queue;
mod rebalance;
mod transactions;

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use records::Timestamp;
use wire::ErrorCode;
use wire::messages::find_coordinator::FindCoordinatorRequest;

use super::Session;
use super::drive::{create_probed, delete};
use super::figures::Figures;
use crate::client::Client;
use crate::machine::{self, now, pause};
use crate::peers::{Kind, Peer};
use crate::scenarios::{PARTITIONS, Task};
use crate::usage::CpuClock;

/// How long anything here may take before the run fails.
const PATIENCE: Duration = Duration::from_secs(120);

/// The kinds of coordinators in FindCoordinator.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

impl Session {
    /// Runs a task on a broker that is already running.
    pub(super) fn coordinated(&self, peer: &Peer, name: &str, task: Task) -> Result<Figures> {
        let partitions = match task {
            Task::Transactions { partitions } => partitions,
            Task::Queue { .. } => PARTITIONS,
            Task::Rebalance { members } => members,
        };

        // Retention would delete the segments of old records in the middle of a long run.
        let time = Timestamp(jiff::Timestamp::now().as_millisecond());
        create_probed(std::slice::from_ref(peer), partitions, peer.kind == Kind::Walser, time)?;
        let figures = self.run_task(peer, name, task);

        // Also after a failure: the next scenario creates the topic again.
        let deleted = delete(peer);
        figures.and_then(|figures| deleted.map(|()| figures))
    }

    fn run_task(&self, peer: &Peer, name: &str, task: Task) -> Result<Figures> {
        if matches!(task, Task::Queue { .. }) {
            queue::fill(peer)?;
        }

        let run = |name: &str, seconds| match task {
            Task::Transactions { partitions } => transactions::run(peer, name, partitions, seconds),
            Task::Queue { members } => queue::run(peer, name, members),
            Task::Rebalance { members } => rebalance::run(peer, name, members),
        };
        if peer.kind == Kind::Kafka {
            run(&format!("{name}-warm-up"), self.options.warm_up_seconds)?;
        }

        peer.pin()?;
        run(name, self.options.seconds)
    }
}

/// What some work took.
#[derive(Clone, Copy, Debug)]
struct Took {
    seconds: f64,
    cpu_seconds: f64,
}

impl Took {
    fn of<T>(peer: &Peer, work: impl FnOnce() -> Result<T>) -> Result<(T, Took)> {
        let cpu = CpuClock::read(peer.pid())?;
        let began = now();
        let done = work()?;
        let seconds = began.elapsed().as_secs_f64();
        Ok((done, Took { seconds, cpu_seconds: CpuClock::read(peer.pid())?.since(&cpu).seconds }))
    }

    /// The figures of `count` operations.
    fn rates(self, count: u32) -> Figures {
        Figures::from([
            ("per_second".to_owned(), f64::from(count) / self.seconds),
            ("cpu_us_each".to_owned(), self.cpu_seconds * 1e6 / f64::from(count)),
        ])
    }
}

/// Runs `work` for all clients at once, on the core of the load.
fn at_once<C: Send, T: Send>(
    clients: &mut [C],
    work: impl Fn(&mut C) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let pinned = &|client: &mut C| {
        machine::pin_this_thread(machine::GENERATOR_CORE)?;
        work(client)
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            clients.iter_mut().map(|client| scope.spawn(move || pinned(client))).collect();
        threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a client panicked"))?).collect()
    })
}

/// Repeats a request while its error code says that the broker is not ready for it.
fn patiently<T>(what: &str, mut ask: impl FnMut() -> Result<(i16, T)>) -> Result<T> {
    const PASSING: [ErrorCode; 5] = [
        ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotCoordinator,
        ErrorCode::ConcurrentTransactions,
        ErrorCode::NotEnoughReplicas,
    ];
    let began = now();
    loop {
        let (code, answer) = ask()?;
        match ErrorCode::from_wire(code).ok() {
            Ok(()) => return Ok(answer),
            Err(code) if PASSING.contains(&code) && began.elapsed() < PATIENCE => {
                pause(Duration::from_millis(1));
            }
            Err(code) => bail!("{what} failed with {code:?}"),
        }
    }
}

/// Connects, and waits until the broker coordinates `key`.
fn coordinator(peer: &Peer, key_type: i8, key: &str) -> Result<Client> {
    let mut client = Client::connect(peer.address)?;
    let request = FindCoordinatorRequest { key: key.into(), key_type, ..Default::default() };
    patiently("find coordinator", || Ok((client.ask(3, &request)?.error_code, ())))?;
    Ok(client)
}

/// A member id. Kafka wants the 22 characters of a UUID in Base64.
fn member_id(number: u32) -> wire::Str {
    format!("member{number:015}A").as_str().into()
}
