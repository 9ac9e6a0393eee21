//! Measures work that needs a coordinator. Each client is a thread with one request at a time.

mod queue;
mod rebalance;
mod transactions;

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use records::Timestamp;
use wire::ErrorCode;
use wire::messages::find_coordinator::FindCoordinatorRequest;

use super::BenchmarkSession;
use super::load::{create_topic_with_probe, delete_topic};
use super::metrics::Metrics;
use crate::brokers::{BrokerProcess, Program};
use crate::client::Client;
use crate::machine::{self, now, sleep};
use crate::scenarios::{Durability, PARTITIONS, Task};
use crate::usage::CpuClock;

/// How long anything here may take before the run fails.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The kinds of coordinators in FindCoordinator.
const GROUP_KEY_TYPE: i8 = 0;
const TRANSACTION_KEY_TYPE: i8 = 1;

impl BenchmarkSession {
    /// Measures transactions, a share group or a rebalance on a running broker, with a new topic
    /// that it deletes afterwards.
    pub(super) fn measure_coordinator_task(
        &self,
        broker: &BrokerProcess,
        name: &str,
        task: Task,
    ) -> Result<Metrics> {
        let partitions = match task {
            Task::Transactions { partitions } => partitions,
            Task::Queue { .. } => PARTITIONS,
            Task::Rebalance { members } => members,
        };

        // Retention would delete the segments of old records in the middle of a long run.
        let time = Timestamp(jiff::Timestamp::now().as_millisecond());
        create_topic_with_probe(
            std::slice::from_ref(broker),
            partitions,
            Durability::default_of(broker.program),
            time,
        )?;
        let metrics = self.run_task(broker, name, task);

        // Also after a failure: the next scenario creates the topic again.
        let deleted = delete_topic(broker);
        metrics.and_then(|metrics| deleted.map(|()| metrics))
    }

    /// Runs a coordinator benchmark, with the broker pinned to its core. Kafka first gets an
    /// unmeasured run to warm up its JVM.
    fn run_task(&self, broker: &BrokerProcess, name: &str, task: Task) -> Result<Metrics> {
        if matches!(task, Task::Queue { .. }) {
            queue::write_backlog(broker)?;
        }

        let run = |name: &str, seconds| match task {
            Task::Transactions { partitions } => {
                transactions::run(broker, name, partitions, seconds)
            }
            Task::Queue { members } => queue::run(broker, name, members),
            Task::Rebalance { members } => rebalance::run(broker, name, members),
        };
        if broker.program == Program::Kafka {
            run(&format!("{name}-warm-up"), self.options.warm_up_seconds)?;
        }

        broker.pin()?;
        run(name, self.options.seconds)
    }
}

/// What some work took.
#[derive(Clone, Copy, Debug)]
struct TimeSpent {
    seconds: f64,
    cpu_seconds: f64,
}

impl TimeSpent {
    fn measure<T>(
        broker: &BrokerProcess,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, TimeSpent)> {
        let cpu = CpuClock::read(broker.pid())?;
        let started_at = now();
        let result = work()?;
        let seconds = started_at.elapsed().as_secs_f64();
        Ok((
            result,
            TimeSpent {
                seconds,
                cpu_seconds: CpuClock::read(broker.pid())?.since(&cpu).seconds,
            },
        ))
    }

    /// The figures of `count` operations.
    fn rates(self, count: u32) -> Metrics {
        Metrics::from([
            ("per_second".to_owned(), f64::from(count) / self.seconds),
            (
                "cpu_us_each".to_owned(),
                self.cpu_seconds * 1e6 / f64::from(count),
            ),
        ])
    }
}

/// Runs `work` for each client on its own thread, all pinned to the load generator's core.
fn run_in_parallel<C: Send, T: Send>(
    clients: &mut [C],
    work: impl Fn(&mut C) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let pinned = &|client: &mut C| {
        machine::pin_this_thread(machine::GENERATOR_CORE)?;
        work(client)
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = clients
            .iter_mut()
            .map(|client| scope.spawn(move || pinned(client)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?)
            .collect()
    })
}

/// Repeats `send` while the error code that it returns says that the coordinator is not ready.
/// `operation` names the request in errors.
fn retry_transient<T>(operation: &str, mut send: impl FnMut() -> Result<(i16, T)>) -> Result<T> {
    const TRANSIENT_ERRORS: [ErrorCode; 5] = [
        ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotCoordinator,
        ErrorCode::ConcurrentTransactions,
        ErrorCode::NotEnoughReplicas,
    ];
    let started_at = now();
    loop {
        let (code, response) = send()?;
        match ErrorCode::from_wire(code).ok() {
            Ok(()) => return Ok(response),
            Err(code) if TRANSIENT_ERRORS.contains(&code) && started_at.elapsed() < TIMEOUT => {
                sleep(Duration::from_millis(1));
            }
            Err(code) => bail!("{operation} failed with {code:?}"),
        }
    }
}

/// Connects, and waits until the broker coordinates `key`.
fn connect_to_coordinator(broker: &BrokerProcess, key_type: i8, key: &str) -> Result<Client> {
    let mut client = Client::connect(broker.address)?;
    let request = FindCoordinatorRequest {
        key: key.into(),
        key_type,
        ..Default::default()
    };
    retry_transient("find coordinator", || {
        Ok((client.call(3, &request)?.error_code, ()))
    })?;
    Ok(client)
}

/// A member id. Kafka wants the 22 characters of a UUID in Base64.
fn member_id(index: u32) -> wire::Str {
    format!("member{index:015}A").as_str().into()
}
