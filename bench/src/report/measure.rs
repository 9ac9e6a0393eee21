//! Runs scenarios: starts a program, warms it up, applies load, and reads the resources it uses.
//!
//! Only one program runs at a time, and the programs take turns (Kafka, Walser, floor, Kafka,
//! Walser, floor …). In its turn, a program runs all scenarios that use the same kind of storage,
//! so that a JVM is warmed up only once per turn. Results are saved after every run. A run with any
//! error response has no result: the scenario is reported as failed, and the others continue.

mod backlog;
mod beside;
mod compaction;
mod coordinated;
mod drive;
mod failover;
mod figures;
mod partitions;
mod recovery;
mod sweep;
pub(crate) mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use walser_bench::{Arrivals, BatchShape, Mode, Workload};

use crate::client::{Client, Frame};
use crate::device::limits;
use crate::machine::{self, Machine, now, pause};
use crate::peers::{Kind, Peer, Prepared, Programs, cluster};
use crate::results::{Measured, Results, Run};
use crate::scenarios::{PARTITIONS, Place, Scenario, Section, TOPIC, Work};
use crate::storage::Storage;
use crate::usage::{self, CpuClock};
use drive::{acknowledged, create, delete, generate};
use figures::{Figures, add_footprint, add_limits, figures};

/// The longest time a JVM runs a scenario before it is measured, in seconds.
const COMPILE_SECONDS: f64 = 6.0;

/// How long a cluster's warm-up writes large batches to one topic. More would fill the space for the logs.
const BULK_SECONDS: f64 = 5.0;

/// The most that a producing run may write: two gigabytes per second in a short run, half a
/// gigabyte in a long one.
const WRITTEN_BYTES: u64 = 4 << 30;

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
    pub(crate) kinds: Vec<Kind>,
    /// The commit of the checkout.
    pub(crate) commit: String,
    /// The number of nodes of each program.
    pub(crate) nodes: usize,
}

/// The kind of turn, which determines the scenarios that run together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// One long-running process with its logs in this place.
    Served(Place),
    /// Each scenario starts its own processes.
    Fresh,
}

/// A benchmark in progress.
#[derive(Debug)]
pub(crate) struct Session {
    programs: Programs,
    options: Options,
    machine: Machine,
    results: Results,
    /// The scenarios whose results from earlier sessions have been dropped.
    begun: BTreeSet<&'static str>,
    pub(crate) failures: Vec<String>,
    done: usize,
    planned: usize,
}

/// Limitations that a reader of the result must know.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    /// The load generator used its whole core.
    generator: bool,
    /// The requested rate was not reached.
    rate: bool,
}

impl Session {
    /// Starts a session that adds to existing results.
    pub(crate) fn new(programs: Programs, options: Options, results: Results) -> Result<Session> {
        let scratch = Storage::on_disk(&options.scratch.join("probe"))?;
        let machine = machine::describe(scratch.path())?;
        Ok(Session {
            programs,
            options,
            machine,
            results,
            begun: BTreeSet::new(),
            failures: Vec::new(),
            done: 0,
            planned: 0,
        })
    }

    /// Returns the results.
    pub(crate) fn into_results(self) -> Results {
        self.results
    }

    /// Runs the scenarios with all their repeats.
    pub(crate) fn run(&mut self, scenarios: &[Scenario]) -> Result<()> {
        let kinds = self.options.kinds.clone();
        let repeats = self.options.repeats;
        self.planned = scenarios
            .iter()
            .flat_map(|scenario| kinds.iter().map(|kind| scenario.repeats(*kind, repeats)))
            .map(|repeats| repeats as usize)
            .sum();

        for turn in [Turn::Served(Place::Memory), Turn::Served(Place::Disk), Turn::Fresh] {
            let of_turn: Vec<&Scenario> =
                scenarios.iter().filter(|scenario| turn_of(scenario) == turn).collect();
            for repeat in 1..=repeats {
                for kind in &kinds {
                    let of_kind: Vec<&Scenario> = of_turn
                        .iter()
                        .copied()
                        .filter(|scenario| repeat <= scenario.repeats(*kind, repeats))
                        .collect();
                    if of_kind.is_empty() {
                        continue;
                    }
                    if let Err(error) = self.turn(turn, *kind, repeat, &of_kind) {
                        self.failed(&format!("{kind}, repeat {repeat}: {error:#}"));
                    }
                }
            }
        }
        Ok(())
    }

    fn turn(&mut self, turn: Turn, kind: Kind, repeat: u32, scenarios: &[&Scenario]) -> Result<()> {
        let idle = machine::wait_until_idle(self.options.idle_share, self.options.idle_wait)?;
        if self.options.needs_idle && idle < self.options.idle_share {
            bail!("the machine is only {:.0} % idle", idle * 100.0);
        }

        let Turn::Served(place) = turn else {
            for scenario in scenarios {
                let storage = self.storage(scenario.place)?;
                let load = machine::load_average()?;
                let whole = |figures: Figures| (figures, Limits::default());
                let measured = match &scenario.work {
                    Work::Memory { connections, load } => {
                        self.memory(kind, &storage, *connections, load).map(whole)
                    }
                    Work::Start => self.start(kind, &storage).map(whole),
                    Work::Partitions { count, load } => {
                        self.partitions(kind, &storage, scenario, *count, load)
                    }
                    Work::Recovery { partitions, bytes } => {
                        self.recovery(kind, &storage, *partitions, *bytes).map(whole)
                    }
                    Work::Compaction { bytes, load } => {
                        self.compaction(kind, &storage, *bytes, load).map(whole)
                    }
                    Work::Backlog { bytes, cache_bytes, load } => {
                        self.backlog(kind, &storage, *bytes, *cache_bytes, load).map(whole)
                    }
                    Work::Failover { partitions, kills, rest_seconds } => {
                        self.failover(kind, &storage, *partitions, *kills, *rest_seconds).map(whole)
                    }
                    Work::Load { .. } | Work::Coordinated(_) => {
                        bail!("{} needs a long-running process", scenario.name)
                    }
                };
                self.keep(scenario, &storage, kind, repeat, load, measured)?;
            }
            return Ok(());
        };

        let storage = self.storage(place)?;
        let programs = self.programs.clone();
        let count = self.options.nodes;
        let start = |name: &str| cluster::start(&programs, kind, &storage.path().join(name), count);
        let mut nodes = start("broker")?;
        self.warm(kind, &nodes)?;

        for scenario in scenarios {
            nodes.iter_mut().try_for_each(Peer::alive)?;
            if kind == Kind::Floor {
                // The floor server never deletes a topic's files, so use a new one. It starts
                // immediately.
                cluster::stop(nodes)?;
                nodes = start(scenario.name)?;
            }

            let load = machine::load_average()?;
            let measured = match (&scenario.work, nodes.as_slice()) {
                (Work::Load { workload, fill }, _) => {
                    self.load(kind, &nodes, &storage, scenario, workload, fill.as_ref())
                }
                (Work::Coordinated(task), [peer]) => self
                    .coordinated(peer, scenario.name, *task)
                    .map(|figures| (figures, Limits::default())),
                _ => bail!("{} needs processes of its own", scenario.name),
            };
            self.keep(scenario, &storage, kind, repeat, load, measured)?;
            self.wait_for_room(&storage)?;
        }
        cluster::stop(nodes)
    }

    fn storage(&self, place: Place) -> Result<Storage> {
        let dir = self.options.scratch.join("logs");
        match place {
            Place::Memory => Storage::in_memory(&dir, self.options.memory_gib),
            Place::Disk => Storage::on_disk(&dir),
        }
    }

    /// Runs several kinds of load, so that a JVM has compiled the code it will need.
    fn warm(&self, kind: Kind, nodes: &[Peer]) -> Result<()> {
        if self.options.warm_up_seconds <= 0.0 {
            return Ok(());
        }

        // Programs without a JVM only need to touch their memory once.
        let whole = match kind {
            Kind::Kafka => self.options.warm_up_seconds,
            Kind::Walser | Kind::Floor => self.options.warm_up_seconds.min(3.0),
        };
        eprintln!("{kind}: warming up for {whole:.0} s");

        let base = Workload {
            // Each load has to begin where the one before it ended, so replicas must not lag.
            acks: if nodes.len() > 1 { -1 } else { 1 },
            topic: TOPIC.to_owned(),
            partitions: PARTITIONS,
            warm_up_seconds: 0.0,
            verify: false,
            ..Workload::default()
        };

        let produce = |records, share: f64| Workload {
            batch: BatchShape { records, value_bytes: 1000 },
            seconds: (whole * share).max(0.3),
            ..base.clone()
        };
        let end_to_end = Workload {
            mode: Mode::EndToEnd { arrivals: Arrivals::Constant { rate: 2_000.0 }, consumers: 2 },
            ..produce(1, 0.3)
        };

        for workload in [produce(1, 0.3), produce(16, 0.3), produce(1000, 0.1), end_to_end] {
            let is_bulk = nodes.len() > 1 && workload.batch.records > 1;
            let mut left = workload.seconds;
            while left > 0.0 {
                let seconds = if is_bulk { left.min(BULK_SECONDS) } else { left };
                left -= seconds;
                create(nodes, PARTITIONS, false)?;
                // The results of a warm-up are not used, so a run that is too short does not matter.
                if let Err(error) = generate(&Workload { seconds, ..workload.clone() }, nodes) {
                    eprintln!("    during the warm-up: {error:#}");
                }
                delete(nodes)?;
            }
        }
        cluster::pin(nodes)
    }

    /// Runs a scenario on a broker that is already running.
    fn load(
        &self,
        kind: Kind,
        nodes: &[Peer],
        storage: &Storage,
        scenario: &Scenario,
        workload: &Workload,
        fill: Option<&Workload>,
    ) -> Result<(Figures, Limits)> {
        let synced = scenario.syncs.is_before_ack(kind);
        if kind == Kind::Kafka && fill.is_none() {
            // The many disk scenarios are alike, so code compiled for one also serves the next.
            let most = if scenario.beside_device { COMPILE_SECONDS / 3.0 } else { COMPILE_SECONDS };
            self.compile(nodes, synced, workload, most)?;
        }

        create(nodes, workload.partitions, synced)?;
        if let Some(fill) = fill {
            generate(fill, nodes).context("while filling the topic")?;
        }

        let seconds = self.options.seconds.min(scenario.seconds_max);
        let workload =
            Workload { seconds, warm_up_seconds: (seconds / 2.0).min(2.0), ..workload.clone() };
        cluster::pin(nodes)?;

        let device =
            || scenario.beside_device.then(|| limits(storage.path(), &workload)).transpose();
        let before = device()?;
        let measured = match scenario.section {
            Section::Produce | Section::Replicated => {
                storage.while_writing(WRITTEN_BYTES, || generate(&workload, nodes))?
            }
            _ => generate(&workload, nodes),
        };

        let after = device()?;
        delete(nodes)?;
        let (outcome, used) = measured?;
        let mut figures = figures(&outcome, &used);
        add_footprint(&mut figures, "", &used.footprint);
        if let (Some(before), Some(after)) = (before, after) {
            add_limits(&mut figures, before.or_better(after));
        }

        let generator = outcome.generator;
        Ok((figures, Limits { generator: generator.was_limit, rate: generator.saturated }))
    }

    /// Gives a JVM time to compile the code for this scenario, on the core on which it is measured. A
    /// compiler that runs during the measurement would count as CPU time of the broker.
    fn compile(
        &self,
        nodes: impl AsRef<[Peer]>,
        synced: bool,
        workload: &Workload,
        seconds_max: f64,
    ) -> Result<()> {
        let nodes = nodes.as_ref();
        create(nodes, workload.partitions, synced)?;
        cluster::pin(nodes)?;
        self.run_unmeasured(nodes, workload, seconds_max);
        delete(nodes)
    }

    /// Runs a load without using its result, on the existing topic.
    fn run_unmeasured(&self, nodes: impl AsRef<[Peer]>, workload: &Workload, seconds_max: f64) {
        let seconds = self.options.warm_up_seconds.min(seconds_max);
        let workload =
            Workload { seconds, warm_up_seconds: 0.0, verify: false, ..workload.clone() };
        if let Err(error) = generate(&workload, nodes) {
            eprintln!("    during the warm-up: {error:#}");
        }
    }

    /// Measures one process first idle, then with many connections, then under load.
    fn memory(
        &self,
        kind: Kind,
        storage: &Storage,
        connections: u32,
        load: &Workload,
    ) -> Result<Figures> {
        let peer = Peer::start(&self.programs, kind, &storage.path().join("broker"), &[])?;
        pause(Duration::from_secs_f64(self.options.seconds.max(2.0)));
        let mut figures = BTreeMap::new();
        add_footprint(&mut figures, "idle_", &usage::footprint(peer.pid())?);
        let cpu = CpuClock::read(peer.pid())?;
        let seconds = self.options.seconds;
        pause(Duration::from_secs_f64(seconds));
        let idle = CpuClock::read(peer.pid())?.since(&cpu);
        figures.insert("idle_core_share".to_owned(), idle.seconds / seconds);

        create(&peer, PARTITIONS, false)?;
        let open = Workload {
            mode: Mode::Idle,
            topic: TOPIC.to_owned(),
            partitions: PARTITIONS,
            connections,
            warm_up_seconds: 1.0,
            seconds: 2.0,
            verify: false,
            ..Workload::default()
        };
        let (_, used) = generate(&open, &peer).context("with idle connections")?;
        add_footprint(&mut figures, "connections_", &used.footprint);
        let load = Workload { warm_up_seconds: 1.0, seconds, ..load.clone() };
        let (_, used) = generate(&load, &peer).context("under load")?;
        add_footprint(&mut figures, "load_", &used.footprint);
        peer.stop()?;
        Ok(figures)
    }

    /// Measures the time from process start to the first acknowledgement, with an existing topic.
    fn start(&self, kind: Kind, storage: &Storage) -> Result<Figures> {
        let dir = storage.path().join("broker");
        let frame = Frame::produce(TOPIC, 1, 1, 1000)?;
        let first = Peer::start(&self.programs, kind, &dir, &[])?;
        let mut client = Client::connect(first.address)?;
        client.create_topic(TOPIC, 1, &[])?;
        acknowledged(&mut client, &frame)?;
        drop(client);
        first.stop()?;

        let prepared = Prepared::new(&self.programs, kind, &dir, &[])?;
        machine::wait_until_idle(self.options.idle_share, self.options.idle_wait)?;
        let began = now();
        let mut peer = prepared.spawn()?;

        // Do not pin the process. On a user's machine, a broker starts with all cores.
        peer.ready()?;
        let listening = began.elapsed();
        let mut client = Client::connect(peer.address)?;
        acknowledged(&mut client, &frame)?;

        let first_ack = began.elapsed();
        peer.stop()?;
        Ok(BTreeMap::from([
            ("listening_ms".to_owned(), milliseconds(listening)),
            ("first_ack_ms".to_owned(), milliseconds(first_ack)),
        ]))
    }

    /// Waits until deleted topics have released their disk space. A broker may delete them in the
    /// background.
    fn wait_for_room(&self, storage: &Storage) -> Result<()> {
        let enough = (self.options.memory_gib << 30) / 10 * 8;
        let began = now();
        while storage.room()?.is_some_and(|room| room < enough) {
            if began.elapsed() > Duration::from_secs(90) {
                bail!("a deleted topic still occupies the tmpfs after 90 s");
            }
            pause(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Records a result, or the reason why there is none.
    fn keep(
        &mut self,
        scenario: &Scenario,
        storage: &Storage,
        kind: Kind,
        repeat: u32,
        load: [f64; 3],
        measured: Result<(Figures, Limits)>,
    ) -> Result<()> {
        self.done += 1;
        let progress = format!("[{:>3}/{}]", self.done, self.planned);
        let (figures, limits) = match measured {
            Ok(measured) => measured,
            Err(error) => {
                self.failed(&format!("{kind}, {}, repeat {repeat}: {error:#}", scenario.name));
                return Ok(());
            }
        };

        let mut line = String::new();
        for shown in scenario.shown {
            if let Some(value) = figures.get(shown.figure) {
                let value = crate::plot::short(value * shown.scale);
                line.push_str(&format!("  {} {value} {}", shown.label, shown.unit));
            }
        }

        let bound = match limits {
            Limits { rate: true, .. } => "  (the rate was not reached)",
            Limits { generator: true, .. } => "  (generator-bound)",
            Limits { .. } => "",
        };
        eprintln!("{progress} {:<13} {kind:<7} load {:.2} {line}{bound}", scenario.name, load[0]);

        let fresh = || -> Result<Measured> {
            Ok(Measured {
                at: jiff::Timestamp::now().strftime("%Y-%m-%d %H:%M UTC").to_string(),
                commit: self.options.commit.clone(),
                machine: self.machine.clone(),
                storage: storage.kind()?,
                seconds: self.options.seconds.min(scenario.seconds_max),
                runs: Vec::new(),
            })
        };
        if self.begun.insert(scenario.name) {
            self.results.scenarios.insert(scenario.name.to_owned(), fresh()?);
        }

        let measured = self
            .results
            .scenarios
            .get_mut(scenario.name)
            .context("the scenario was just inserted")?;
        measured.runs.push(Run {
            program: kind,
            repeat,
            load,
            generator_bound: limits.generator,
            rate_missed: limits.rate,
            figures,
        });
        self.results.save(&self.options.output)
    }

    fn failed(&mut self, what: &str) {
        eprintln!("    FAILED {what}");
        self.failures.push(what.to_owned());
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn turn_of(scenario: &Scenario) -> Turn {
    match scenario.work {
        Work::Load { .. } | Work::Coordinated(_) => Turn::Served(scenario.place),
        Work::Memory { .. }
        | Work::Start
        | Work::Partitions { .. }
        | Work::Recovery { .. }
        | Work::Compaction { .. }
        | Work::Backlog { .. }
        | Work::Failover { .. } => Turn::Fresh,
    }
}
