//! Runs scenarios: starts a program, warms it up, applies load, and reads the resources it uses.
//!
//! Only one program runs at a time, and the programs take turns (Kafka, Walser, floor, Kafka,
//! Walser, floor …). In its turn, a program runs all scenarios that use the same kind of storage,
//! so that a JVM is warmed up only once per turn. Results are saved after every run. A run with any
//! error response has no result: the scenario is reported as failed, and the others continue.

mod backlog;
mod compaction;
mod coordinated;
mod failover;
mod interference;
mod load;
mod log_filler;
mod metrics;
mod partitions;
mod recovery;
pub(crate) mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use walser_bench::{Arrivals, BatchShape, Mode, Workload};

use crate::brokers::{BrokerProcess, PreparedBroker, Program, ProgramPaths, cluster};
use crate::client::{Client, Frame};
use crate::device::measure_device_limits;
use crate::machine::{self, Machine, now, sleep};
use crate::results::{Results, Run, ScenarioResults};
use crate::scenarios::{Durability, PARTITIONS, Scenario, Section, StorageKind, TOPIC, Work};
use crate::storage::Storage;
use crate::usage::{self, CpuClock};
use load::{create_topic, delete_topic, run_load, send_until_acked};
use metrics::{Metrics, add_device_limits, add_footprint, compute_metrics};

/// The longest time a JVM runs a scenario before it is measured, in seconds.
const JIT_WARM_UP_SECONDS: f64 = 6.0;

/// How long a cluster's warm-up writes large batches to one topic. More would fill the space for
/// the logs.
const BULK_SECONDS: f64 = 5.0;

/// The most that a producing run may write: two gigabytes per second in a short run, half a
/// gigabyte in a long one.
const WRITTEN_BYTES_MAX: u64 = 4 << 30;

/// The options of a benchmark run.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) repeats: u32,
    pub(crate) seconds: f64,
    /// How long a broker is warmed up before its first scenario, in addition to the warm-up of
    /// every run.
    pub(crate) warm_up_seconds: f64,
    /// The share of the machine that must be idle before a turn starts.
    pub(crate) idle_share: f64,
    pub(crate) idle_wait: Duration,
    /// Whether a turn fails if the machine does not become idle.
    pub(crate) needs_idle: bool,
    /// The size of the tmpfs in GiB.
    pub(crate) memory_gib: u64,
    pub(crate) scratch: PathBuf,
    pub(crate) output: PathBuf,
    pub(crate) program_kinds: Vec<Program>,
    /// The commit of the checkout.
    pub(crate) commit: String,
    /// The number of nodes of each program.
    pub(crate) nodes: usize,
}

/// How the scenarios that run together get their broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BrokerLifetime {
    /// One long-running process with its logs in this place.
    Shared(StorageKind),
    /// Each scenario starts its own processes.
    PerScenario,
}

/// A benchmark in progress.
#[derive(Debug)]
pub(crate) struct BenchmarkSession {
    programs: ProgramPaths,
    options: Options,
    machine: Machine,
    results: Results,
    /// The scenarios whose results from earlier sessions have been dropped.
    restarted_scenarios: BTreeSet<&'static str>,
    pub(crate) failures: Vec<String>,
    finished_runs: usize,
    planned_runs: usize,
}

/// Limitations that a reader of the result must know.
#[derive(Clone, Copy, Debug, Default)]
struct Bottlenecks {
    /// The load generator used its whole core.
    generator_bound: bool,
    /// The requested rate was not reached.
    rate_missed: bool,
}

impl BenchmarkSession {
    /// Starts a session that adds to existing results.
    pub(crate) fn new(
        programs: ProgramPaths,
        options: Options,
        results: Results,
    ) -> Result<BenchmarkSession> {
        let scratch = Storage::on_disk(&options.scratch.join("probe"))?;
        let machine = machine::describe(scratch.path())?;
        Ok(BenchmarkSession {
            programs,
            options,
            machine,
            results,
            restarted_scenarios: BTreeSet::new(),
            failures: Vec::new(),
            finished_runs: 0,
            planned_runs: 0,
        })
    }

    /// Returns the results.
    pub(crate) fn into_results(self) -> Results {
        self.results
    }

    /// Runs all repeats of the scenarios for each program. The programs alternate, and scenarios
    /// that can share a broker process run together, so that a JVM warms up only once for them. A
    /// failure is recorded, and the other runs go on.
    pub(crate) fn run(&mut self, scenarios: &[Scenario]) -> Result<()> {
        let program_kinds = self.options.program_kinds.clone();
        let repeats = self.options.repeats;
        self.planned_runs = scenarios
            .iter()
            .flat_map(|scenario| {
                program_kinds
                    .iter()
                    .map(|program| scenario.repeats(*program, repeats))
            })
            .map(|repeats| repeats as usize)
            .sum();

        for lifetime in [
            BrokerLifetime::Shared(StorageKind::Memory),
            BrokerLifetime::Shared(StorageKind::Disk),
            BrokerLifetime::PerScenario,
        ] {
            let group: Vec<&Scenario> = scenarios
                .iter()
                .filter(|scenario| broker_lifetime_of(scenario) == lifetime)
                .collect();
            for repeat in 1..=repeats {
                for program in &program_kinds {
                    let program_scenarios: Vec<&Scenario> = group
                        .iter()
                        .copied()
                        .filter(|scenario| repeat <= scenario.repeats(*program, repeats))
                        .collect();
                    if program_scenarios.is_empty() {
                        continue;
                    }
                    if let Err(error) =
                        self.run_group(lifetime, *program, repeat, &program_scenarios)
                    {
                        self.record_failure(&format!("{program}, repeat {repeat}: {error:#}"));
                    }
                }
            }
        }
        Ok(())
    }

    /// Runs one repeat of some scenarios with one program, once the machine is idle.
    /// Either each scenario starts its own broker, or they share one that is warmed up first.
    fn run_group(
        &mut self,
        lifetime: BrokerLifetime,
        program: Program,
        repeat: u32,
        scenarios: &[&Scenario],
    ) -> Result<()> {
        let idle = machine::wait_until_idle(self.options.idle_share, self.options.idle_wait)?;
        if self.options.needs_idle && idle < self.options.idle_share {
            bail!("the machine is only {:.0} % idle", idle * 100.0);
        }

        let BrokerLifetime::Shared(place) = lifetime else {
            for scenario in scenarios {
                let storage = self.create_storage(scenario.storage)?;
                let load = machine::load_average()?;
                let without_bottlenecks = |metrics: Metrics| (metrics, Bottlenecks::default());
                let measured = match &scenario.work {
                    Work::Memory { connections, load } => self
                        .measure_memory(program, &storage, *connections, load)
                        .map(without_bottlenecks),
                    Work::Start => self
                        .measure_startup(program, &storage)
                        .map(without_bottlenecks),
                    Work::Partitions {
                        count: node_count,
                        load,
                    } => self.measure_partitions(program, &storage, scenario, *node_count, load),
                    Work::Recovery { partitions, bytes } => self
                        .measure_recovery(program, &storage, *partitions, *bytes)
                        .map(without_bottlenecks),
                    Work::Compaction { bytes, load } => self
                        .measure_compaction(program, &storage, *bytes, load)
                        .map(without_bottlenecks),
                    Work::Backlog {
                        bytes,
                        cache_bytes,
                        load,
                    } => self
                        .measure_backlog(program, &storage, *bytes, *cache_bytes, load)
                        .map(without_bottlenecks),
                    Work::Failover {
                        partitions,
                        kills,
                        rest_seconds,
                    } => self
                        .measure_failover(program, &storage, *partitions, *kills, *rest_seconds)
                        .map(without_bottlenecks),
                    Work::Load { .. } | Work::Coordinated(_) => {
                        bail!("{} needs a long-running process", scenario.name)
                    }
                };
                self.record_result(scenario, &storage, program, repeat, load, measured)?;
            }
            return Ok(());
        };

        let storage = self.create_storage(place)?;
        let programs = self.programs.clone();
        let node_count = self.options.nodes;
        let start =
            |name: &str| cluster::start(&programs, program, &storage.path().join(name), node_count);
        let mut nodes = start("broker")?;
        self.warm_up(program, &nodes)?;

        for scenario in scenarios {
            nodes
                .iter_mut()
                .try_for_each(BrokerProcess::ensure_running)?;
            if program == Program::Floor {
                // The baseline server never deletes a topic's files, so use a new one. It starts
                // immediately.
                cluster::stop(nodes)?;
                nodes = start(scenario.name)?;
            }

            let load = machine::load_average()?;
            let measured = match (&scenario.work, nodes.as_slice()) {
                (Work::Load { workload, fill }, _) => {
                    self.measure_load(program, &nodes, &storage, scenario, workload, fill.as_ref())
                }
                (Work::Coordinated(task), [broker]) => self
                    .measure_coordinator_task(broker, scenario.name, *task)
                    .map(|metrics| (metrics, Bottlenecks::default())),
                _ => bail!("{} needs processes of its own", scenario.name),
            };
            self.record_result(scenario, &storage, program, repeat, load, measured)?;
            self.wait_for_free_space(&storage)?;
        }
        cluster::stop(nodes)
    }

    fn create_storage(&self, place: StorageKind) -> Result<Storage> {
        let dir = self.options.scratch.join("logs");
        match place {
            StorageKind::Memory => Storage::in_memory(&dir, self.options.memory_gib),
            StorageKind::Disk => Storage::on_disk(&dir),
        }
    }

    /// Runs several kinds of unmeasured load, so that Kafka's JVM has compiled the code it will
    /// need. Then pins a single node to its core.
    fn warm_up(&self, program: Program, nodes: &[BrokerProcess]) -> Result<()> {
        if self.options.warm_up_seconds <= 0.0 {
            return Ok(());
        }

        // Programs without a JVM only need to touch their memory once.
        let total_seconds = match program {
            Program::Kafka => self.options.warm_up_seconds,
            Program::Walser | Program::Floor => self.options.warm_up_seconds.min(3.0),
        };
        eprintln!("{program}: warming up for {total_seconds:.0} s");

        let base = Workload {
            // Each load has to begin where the one before it ended, so replicas must not lag.
            acks: if nodes.len() > 1 { -1 } else { 1 },
            topic: TOPIC.to_owned(),
            partitions: PARTITIONS,
            warm_up_seconds: 0.0,
            verify: false,
            ..Workload::default()
        };

        let produce = |records, fraction: f64| Workload {
            batch: BatchShape {
                records,
                value_bytes: 1000,
            },
            seconds: (total_seconds * fraction).max(0.3),
            ..base.clone()
        };
        let end_to_end = Workload {
            mode: Mode::EndToEnd {
                arrivals: Arrivals::Constant { rate: 2_000.0 },
                consumers: 2,
            },
            ..produce(1, 0.3)
        };

        for workload in [
            produce(1, 0.3),
            produce(16, 0.3),
            produce(1000, 0.1),
            end_to_end,
        ] {
            // Large batches on all replicas would fill the space for the logs, so their topic is
            // recreated often.
            let is_bulk = nodes.len() > 1 && workload.batch.records > 1;
            let mut remaining_seconds = workload.seconds;
            while remaining_seconds > 0.0 {
                let seconds = if is_bulk {
                    remaining_seconds.min(BULK_SECONDS)
                } else {
                    remaining_seconds
                };
                remaining_seconds -= seconds;
                create_topic(nodes, PARTITIONS, Durability::Relaxed)?;
                // The results of a warm-up are not used, so a run that is too short does not
                // matter.
                if let Err(error) = run_load(
                    &Workload {
                        seconds,
                        ..workload.clone()
                    },
                    nodes,
                ) {
                    eprintln!("    during the warm-up: {error:#}");
                }
                delete_topic(nodes)?;
            }
        }
        cluster::pin(nodes)
    }

    /// Measures a workload on running brokers, with a new topic. `fill` is a load that first writes
    /// the records to read. Some scenarios also measure the disk alone before and after, to compare
    /// the broker with its limit.
    fn measure_load(
        &self,
        program: Program,
        nodes: &[BrokerProcess],
        storage: &Storage,
        scenario: &Scenario,
        workload: &Workload,
        fill: Option<&Workload>,
    ) -> Result<(Metrics, Bottlenecks)> {
        let durability = scenario.syncs.durability_for(program);
        if program == Program::Kafka && fill.is_none() {
            // The many disk scenarios are alike, so code compiled for one also serves the next.
            let warm_up_seconds_max = if scenario.measures_device {
                JIT_WARM_UP_SECONDS / 3.0
            } else {
                JIT_WARM_UP_SECONDS
            };
            self.warm_up_jit(nodes, durability, workload, warm_up_seconds_max)?;
        }

        create_topic(nodes, workload.partitions, durability)?;
        if let Some(fill) = fill {
            run_load(fill, nodes).context("while filling the topic")?;
        }

        let seconds = self.options.seconds.min(scenario.seconds_max);
        let workload = Workload {
            seconds,
            warm_up_seconds: (seconds / 2.0).min(2.0),
            ..workload.clone()
        };
        cluster::pin(nodes)?;

        let measure_device = || {
            scenario
                .measures_device
                .then(|| measure_device_limits(storage.path(), &workload))
                .transpose()
        };
        let limits_before = measure_device()?;
        let measured = match scenario.section {
            Section::Produce | Section::Replicated => {
                storage.while_writing(WRITTEN_BYTES_MAX, || run_load(&workload, nodes))?
            }
            _ => run_load(&workload, nodes),
        };

        let limits_after = measure_device()?;
        delete_topic(nodes)?;
        let (outcome, resources) = measured?;
        let mut metrics = compute_metrics(&outcome, &resources);
        add_footprint(&mut metrics, "", &resources.footprint);
        if let (Some(limits_before), Some(limits_after)) = (limits_before, limits_after) {
            add_device_limits(&mut metrics, limits_before.max(limits_after));
        }

        let generator = outcome.generator;
        Ok((
            metrics,
            Bottlenecks {
                generator_bound: generator.was_limit,
                rate_missed: generator.saturated,
            },
        ))
    }

    /// Gives a JVM time to compile the code for this scenario, on the core on which it is measured.
    /// A compiler that runs during the measurement would count as CPU time of the broker.
    fn warm_up_jit(
        &self,
        nodes: impl AsRef<[BrokerProcess]>,
        durability: Durability,
        workload: &Workload,
        seconds_max: f64,
    ) -> Result<()> {
        let nodes = nodes.as_ref();
        create_topic(nodes, workload.partitions, durability)?;
        cluster::pin(nodes)?;
        self.run_unmeasured(nodes, workload, seconds_max);
        delete_topic(nodes)
    }

    /// Runs a load without using its result, on the existing topic.
    fn run_unmeasured(
        &self,
        nodes: impl AsRef<[BrokerProcess]>,
        workload: &Workload,
        seconds_max: f64,
    ) {
        let seconds = self.options.warm_up_seconds.min(seconds_max);
        let workload = Workload {
            seconds,
            warm_up_seconds: 0.0,
            verify: false,
            ..workload.clone()
        };
        if let Err(error) = run_load(&workload, nodes) {
            eprintln!("    during the warm-up: {error:#}");
        }
    }

    /// Measures the memory, threads and open files of a new broker process: idle, with many idle
    /// connections, and under load.
    fn measure_memory(
        &self,
        program: Program,
        storage: &Storage,
        connections: u32,
        load: &Workload,
    ) -> Result<Metrics> {
        let broker =
            BrokerProcess::start(&self.programs, program, &storage.path().join("broker"), &[])?;
        sleep(Duration::from_secs_f64(self.options.seconds.max(2.0)));
        let mut metrics = BTreeMap::new();
        add_footprint(&mut metrics, "idle_", &usage::footprint(broker.pid())?);
        let cpu = CpuClock::read(broker.pid())?;
        let seconds = self.options.seconds;
        sleep(Duration::from_secs_f64(seconds));
        let idle = CpuClock::read(broker.pid())?.since(&cpu);
        metrics.insert("idle_core_share".to_owned(), idle.seconds / seconds);

        create_topic(&broker, PARTITIONS, Durability::Relaxed)?;
        let idle_connections = Workload {
            mode: Mode::Idle,
            topic: TOPIC.to_owned(),
            partitions: PARTITIONS,
            connections,
            warm_up_seconds: 1.0,
            seconds: 2.0,
            verify: false,
            ..Workload::default()
        };
        let (_, resources) =
            run_load(&idle_connections, &broker).context("with idle connections")?;
        add_footprint(&mut metrics, "connections_", &resources.footprint);
        let load = Workload {
            warm_up_seconds: 1.0,
            seconds,
            ..load.clone()
        };
        let (_, resources) = run_load(&load, &broker).context("under load")?;
        add_footprint(&mut metrics, "load_", &resources.footprint);
        broker.stop()?;
        Ok(metrics)
    }

    /// Measures the time from the start of a broker's process until it listens, and until it
    /// acknowledges a first record. An earlier process has created the topic.
    fn measure_startup(&self, program: Program, storage: &Storage) -> Result<Metrics> {
        let dir = storage.path().join("broker");
        let frame = Frame::produce(TOPIC, 1, 1, 1000)?;
        let setup_broker = BrokerProcess::start(&self.programs, program, &dir, &[])?;
        let mut client = Client::connect(setup_broker.address)?;
        client.create_topic(TOPIC, 1, &[])?;
        send_until_acked(&mut client, &frame)?;
        drop(client);
        setup_broker.stop()?;

        let prepared = PreparedBroker::new(&self.programs, program, &dir, &[])?;
        machine::wait_until_idle(self.options.idle_share, self.options.idle_wait)?;
        let started_at = now();
        let mut broker = prepared.spawn()?;

        // Do not pin the process. On a user's machine, a broker starts with all cores.
        broker.wait_until_listening()?;
        let listening = started_at.elapsed();
        let mut client = Client::connect(broker.address)?;
        send_until_acked(&mut client, &frame)?;

        let first_ack = started_at.elapsed();
        broker.stop()?;
        Ok(BTreeMap::from([
            ("listening_ms".to_owned(), milliseconds(listening)),
            ("first_ack_ms".to_owned(), milliseconds(first_ack)),
        ]))
    }

    /// Waits until 80 % of the tmpfs is free again, because a broker may delete topics in the
    /// background. Returns at once for a disk.
    fn wait_for_free_space(&self, storage: &Storage) -> Result<()> {
        let required_bytes = (self.options.memory_gib << 30) / 10 * 8;
        let started_at = now();
        while storage
            .free_bytes()?
            .is_some_and(|free_bytes| free_bytes < required_bytes)
        {
            if started_at.elapsed() > Duration::from_secs(90) {
                bail!("a deleted topic still occupies the tmpfs after 90 s");
            }
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Prints the metrics of one benchmark run and saves them, or records why it has failed. `load`
    /// has the machine's load averages before the run. A scenario's first result in this session
    /// replaces those of earlier sessions.
    fn record_result(
        &mut self,
        scenario: &Scenario,
        storage: &Storage,
        program: Program,
        repeat: u32,
        load: [f64; 3],
        measured: Result<(Metrics, Bottlenecks)>,
    ) -> Result<()> {
        self.finished_runs += 1;
        let progress = format!("[{:>3}/{}]", self.finished_runs, self.planned_runs);
        let (metrics, limits) = match measured {
            Ok(measured) => measured,
            Err(error) => {
                self.record_failure(&format!(
                    "{program}, {}, repeat {repeat}: {error:#}",
                    scenario.name
                ));
                return Ok(());
            }
        };

        let mut line = String::new();
        for shown in scenario.displayed {
            if let Some(value) = metrics.get(shown.key) {
                let value = crate::plot::format_number(value * shown.scale);
                line.push_str(&format!("  {} {value} {}", shown.label, shown.unit));
            }
        }

        let remark = match limits {
            Bottlenecks {
                rate_missed: true, ..
            } => "  (the rate was not reached)",
            Bottlenecks {
                generator_bound: true,
                ..
            } => "  (generator-bound)",
            Bottlenecks { .. } => "",
        };
        eprintln!(
            "{progress} {:<13} {program:<7} load {:.2} {line}{remark}",
            scenario.name, load[0]
        );

        let new_entry = || -> Result<ScenarioResults> {
            Ok(ScenarioResults {
                at: jiff::Timestamp::now()
                    .strftime("%Y-%m-%d %H:%M UTC")
                    .to_string(),
                commit: self.options.commit.clone(),
                machine: self.machine.clone(),
                storage: storage.filesystem()?,
                seconds: self.options.seconds.min(scenario.seconds_max),
                runs: Vec::new(),
            })
        };
        if self.restarted_scenarios.insert(scenario.name) {
            self.results
                .scenarios
                .insert(scenario.name.to_owned(), new_entry()?);
        }

        let measured = self
            .results
            .scenarios
            .get_mut(scenario.name)
            .context("the scenario was just inserted")?;
        measured.runs.push(Run {
            program,
            repeat,
            load,
            generator_bound: limits.generator_bound,
            rate_missed: limits.rate_missed,
            figures: metrics,
        });
        self.results.save(&self.options.output)
    }

    fn record_failure(&mut self, failure: &str) {
        eprintln!("    FAILED {failure}");
        self.failures.push(failure.to_owned());
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn broker_lifetime_of(scenario: &Scenario) -> BrokerLifetime {
    match scenario.work {
        Work::Load { .. } | Work::Coordinated(_) => BrokerLifetime::Shared(scenario.storage),
        Work::Memory { .. }
        | Work::Start
        | Work::Partitions { .. }
        | Work::Recovery { .. }
        | Work::Compaction { .. }
        | Work::Backlog { .. }
        | Work::Failover { .. } => BrokerLifetime::PerScenario,
    }
}
