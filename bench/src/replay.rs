//! The engine of the load generator: one thread, one epoll, many connections, and a load that
//! decides what to send.
//!
//! [`Engine`] owns the connections, the phases (warm-up, measured time, drain) and the counters. A
//! [`Load`] decides what is sent when, and handles the responses. Frames that are sent to one
//! connection during one wake-up go out in a single system call.
//!
//! Invariants:
//! - A request is in flight from the time it is queued until its response.
//! - Responses arrive in request order. Any correlation id other than that of the oldest request
//!   ends the run.
//! - A closed or failed connection ends the run, unless the load closed it.
//! - Latency is counted for every request whose intended start is within the measured time, even if
//!   its response arrives later.

mod connection;
mod end_to_end;
mod fetch;
mod fetched;
mod groups;
mod idle;
mod produce;
mod schedule;
mod stats;

use std::net::SocketAddr;

use crate::frames;
use crate::leaders::Leaders;
use crate::outcome::{ACHIEVED_SHARE_MIN, BUSY_SHARE_MAX};
use crate::poller::{Poller, Ready};
use crate::topics::{BlockingClient, error_name};
use crate::workload::{Mode, Workload};
use crate::{BenchError, Boundary, GeneratorUsage, Latency, Outcome, Verified, clock};

use connection::{Connection, InFlight};
use stats::RunStats;

/// How long the outstanding requests may take after the last send, in nanoseconds.
const DRAIN_TIMEOUT_NS: u64 = 30_000_000_000;
/// The number of bytes that a load with low priority reads at a time.
const BACKGROUND_READ_BYTES: u64 = 256 << 10;
/// The maximum number of partitions to read back from.
const SAMPLED_PARTITIONS_MAX: usize = 8;

/// Decides what is sent and handles the responses.
trait Load {
    /// When [`Load::tick`] must be called next; `None` if only responses drive the load.
    fn next_send_time(&self) -> Option<u64>;

    /// Sends what is due.
    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError>;

    /// Handles the response to the request in `request`. `body` starts after the correlation id.
    fn on_response(
        &mut self,
        request: InFlight,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError>;

    /// Whether the warm-up may begin, because the load has finished its own set-up requests.
    fn is_ready(&self) -> bool {
        true
    }

    /// Whether the load expects nothing more, once `context.stopping` is set.
    fn is_done(&self, context: &Context) -> bool {
        context.in_flight == 0
    }
}

/// The connections and counters that a load uses.
struct Context {
    connections: Vec<Connection>,
    stats: RunStats,
    /// Requests without a response, on all connections.
    in_flight: u64,
    /// Whether new work must no longer be started. Only work that others wait for continues.
    stopping: bool,
    /// Connections with unsent frames.
    to_flush: Vec<usize>,
}

impl Context {
    /// Queues a request's frame on its connection. It is written when the engine next flushes.
    fn send(&mut self, request: InFlight, frame: frames::Frame) {
        if let Some(connection) = self.connections.get_mut(request.connection) {
            if !connection.has_unsent() {
                self.to_flush.push(request.connection);
            }
            connection.send(request, frame);
            self.in_flight += 1;
        }
    }
}

/// Runs a workload against a cluster: builds the load for its mode, opens the connections,
/// measures, and verifies the result. Calls `on_boundary` at the start and the end of the measured
/// time.
pub(crate) fn run(
    workload: &Workload,
    address: SocketAddr,
    on_boundary: &mut dyn FnMut(Boundary),
) -> Result<Outcome, BenchError> {
    workload.check()?;
    let connections = workload.connections as usize;
    let find_leaders = || Leaders::find(address, &workload.topic, workload.partitions);
    match workload.mode {
        Mode::Produce { .. } => {
            let mut leaders = find_leaders()?;
            let initial_watermarks = leaders.high_watermarks()?;
            let load = produce::Produce::new(workload, &leaders)?;
            let engine = Engine::new(workload, &leaders.addresses(connections))?;
            let (outcome, stats) = engine.run(load, on_boundary)?;
            validate_outcome(
                workload,
                outcome,
                &stats,
                Some((&mut leaders, &initial_watermarks)),
            )
        }
        Mode::EndToEnd { consumers, .. } => {
            let mut leaders = find_leaders()?;
            let initial_watermarks = leaders.high_watermarks()?;
            let load =
                end_to_end::EndToEnd::new(workload, consumers, &initial_watermarks, &leaders)?;
            let mut addresses = leaders.addresses(connections);
            addresses.extend(leaders.addresses(leaders.count() * consumers as usize));
            let engine = Engine::new(workload, &addresses)?;
            let (outcome, stats) = engine.run(load, on_boundary)?;
            validate_outcome(
                workload,
                outcome,
                &stats,
                Some((&mut leaders, &initial_watermarks)),
            )
        }
        Mode::Fetch {
            window,
            response_bytes,
            rate_max,
        } => {
            let mut leaders = find_leaders()?;
            let log_starts = leaders.log_starts()?;
            let load = fetch::Fetch::new(
                workload,
                window,
                response_bytes,
                rate_max,
                &log_starts,
                &leaders,
            )?;
            let engine = Engine::new(workload, &leaders.addresses(connections))?;
            let (outcome, stats) = engine.run(load, on_boundary)?;
            let mut outcome = validate_outcome(workload, outcome, &stats, None)?;
            if workload.verify {
                outcome.verified = Some(verify_sample(workload, &mut leaders)?);
            }
            Ok(outcome)
        }
        Mode::Idle => {
            let engine = Engine::new(workload, &vec![address; connections])?;
            let (outcome, stats) = engine.run(idle::Idle, on_boundary)?;
            validate_outcome(workload, outcome, &stats, None)
        }
        Mode::Groups {
            groups, members, ..
        } => {
            groups::wait_for_coordinator(&mut BlockingClient::connect(address)?)?;
            let load = groups::Groups::new(workload, groups, members)?;
            let engine = Engine::new(workload, &vec![address; (groups * members) as usize])?;
            let (outcome, stats) = engine.run(load, on_boundary)?;
            validate_outcome(workload, outcome, &stats, None)
        }
    }
}

/// Reads back the first batches of some partitions, and checks their CRCs.
fn verify_sample(workload: &Workload, leaders: &mut Leaders) -> Result<Verified, BenchError> {
    let log_starts = leaders.log_starts()?;
    let mut verified = Verified::default();
    let step = log_starts.len().div_ceil(SAMPLED_PARTITIONS_MAX).max(1);
    for (partition, start) in (0..workload.partitions).zip(log_starts).step_by(step) {
        verified.batches_read_back += leaders.read_back(partition, start)?;
    }
    Ok(verified)
}

/// Rejects a benchmark run that has had error responses, or no responses, or whose records cannot
/// be verified. For a run that has produced, `produced` has the leaders and the high watermarks
/// before it.
fn validate_outcome(
    workload: &Workload,
    mut outcome: Outcome,
    stats: &RunStats,
    produced: Option<(&mut Leaders, &[i64])>,
) -> Result<Outcome, BenchError> {
    let mut reasons = Vec::new();
    for (code, count) in &stats.errors {
        let name = error_name(*code);
        reasons.push(format!("{count} responses with {name}"));
        outcome.errors.insert(name, *count);
    }

    if outcome.requests == 0 && !matches!(workload.mode, Mode::Idle) {
        reasons.push("no requests were answered in the measured time".to_owned());
    }

    if let Some((leaders, initial_watermarks)) =
        produced.filter(|_| workload.verify && reasons.is_empty())
    {
        match verify_produced(workload, stats, leaders, initial_watermarks) {
            Ok(verified) => outcome.verified = Some(verified),
            Err(error) => reasons.push(error.to_string()),
        }
    }

    if reasons.is_empty() {
        Ok(outcome)
    } else {
        Err(BenchError::Refused {
            reasons,
            outcome: Box::new(outcome),
        })
    }
}

/// Checks that each partition's high watermark has risen by exactly the acknowledged records, and
/// reads a sample of batches back.
fn verify_produced(
    workload: &Workload,
    stats: &RunStats,
    leaders: &mut Leaders,
    before: &[i64],
) -> Result<Verified, BenchError> {
    let after = leaders.high_watermarks()?;
    let mut verified = Verified::default();
    for (partition, (after, before)) in after.iter().zip(before).enumerate() {
        let increase = u64::try_from(after - before).unwrap_or(0);
        let acked = stats.acked_records.get(partition).copied().unwrap_or(0);
        if increase != acked {
            return Err(BenchError::Protocol(format!(
                "partition {partition}: {acked} records were acknowledged, but the high watermark rose by {increase}"
            )));
        }
        verified.records += increase;
    }

    let log_starts = leaders.log_starts()?;
    let batch_records = i64::from(workload.batch.records);
    let step = after.len().div_ceil(SAMPLED_PARTITIONS_MAX).max(1);
    for partition in (0..workload.partitions).step_by(step) {
        let index = partition as usize;
        let (Some(end), Some(before), Some(start)) =
            (after.get(index), before.get(index), log_starts.get(index))
        else {
            continue;
        };
        if end > before {
            // Read the last batches. The baseline server keeps no others, and a broker with
            // retention limits may not either.
            let read_offset = (end - 20 * batch_records).max(*before).max(*start);
            verified.batches_read_back += leaders.read_back(partition, read_offset)?;
        }
    }
    Ok(verified)
}

/// Runs a load through its phases.
struct Engine<'a> {
    workload: &'a Workload,
    poller: Poller,
    context: Context,
}

impl<'a> Engine<'a> {
    /// Opens a connection to each of `addresses`.
    fn new(workload: &'a Workload, addresses: &[SocketAddr]) -> Result<Self, BenchError> {
        let poller = Poller::new().map_err(io_error("epoll"))?;
        let input_bytes = workload.receive_buffer_bytes();
        let mut connections = Vec::new();
        for (token, address) in addresses.iter().enumerate() {
            // Connect one at a time and wait for a response, so that the accept backlog does not
            // overflow.
            let stream = BlockingClient::connect(*address)?.handshake()?;
            let connection =
                Connection::new(stream, input_bytes).map_err(io_error("connecting"))?;
            poller
                .add(connection.stream(), token)
                .map_err(io_error("epoll"))?;
            connections.push(connection);
        }

        let context = Context {
            connections,
            stats: RunStats::new(workload.partitions),
            in_flight: 0,
            stopping: false,
            to_flush: Vec::new(),
        };
        Ok(Engine {
            workload,
            poller,
            context,
        })
    }

    /// Runs the event loop through the warm-up, the measured time and the drain: lets the load send
    /// what is due, and passes it the responses.
    fn run(
        mut self,
        mut load: impl Load,
        on_boundary: &mut dyn FnMut(Boundary),
    ) -> Result<(Outcome, RunStats), BenchError> {
        let mut ready: Vec<Ready> = Vec::new();
        let mut phases = Phases::new(self.workload);
        loop {
            let mut now = clock::now_ns();
            if phases.advance(now, &load, &mut self.context, on_boundary)? {
                break;
            }

            load.tick(now, &mut self.context)?;
            self.flush()?;
            now = clock::now_ns();
            let wake_at = [
                load.next_send_time().filter(|_| !self.context.stopping),
                phases.next_deadline(),
            ]
            .into_iter()
            .flatten()
            .min();
            self.poller
                .wait(wake_at, now, &mut ready)
                .map_err(io_error("epoll"))?;

            for event in &ready {
                if event.writable {
                    self.context.to_flush.push(event.token);
                }
                if event.readable {
                    self.read(event.token, &mut load)?;
                    // A background load must not take the core from the load that is measured.
                    if self.workload.gives_way {
                        std::thread::yield_now();
                    }
                }
            }
        }

        let outcome = phases.outcome(self.workload, &self.context.stats);
        Ok((outcome, self.context.stats))
    }

    /// Reads once from a connection, and passes each complete response to the load.
    fn read(&mut self, token: usize, load: &mut impl Load) -> Result<(), BenchError> {
        let Some(connection) = self.context.connections.get_mut(token) else {
            return Ok(());
        };
        let bytes_max = if self.workload.gives_way {
            BACKGROUND_READ_BYTES
        } else {
            u64::MAX
        };
        let mut input = connection
            .fill(bytes_max)
            .map_err(io_error("reading a reply"))?;
        let now = clock::now_ns();
        let result = loop {
            let Some(connection) = self.context.connections.get_mut(token) else {
                break Ok(());
            };
            let frame = match input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break Ok(()),
                Err(source) => break Err(io_error("reading a reply")(source)),
            };
            let (request, body) = match connection.match_response(input.bytes(frame)) {
                Ok(matched) => matched,
                Err(error) => break Err(error),
            };
            self.context.in_flight -= 1;
            if let Err(error) = load.on_response(request, body, now, &mut self.context) {
                break Err(error);
            }
        };
        if let Some(connection) = self.context.connections.get_mut(token) {
            connection.return_buffer(input);
        }
        result
    }

    /// Writes the queued frames of all connections. Polls for write readiness only on those whose
    /// socket is full.
    fn flush(&mut self) -> Result<(), BenchError> {
        while let Some(token) = self.context.to_flush.pop() {
            let Some(connection) = self.context.connections.get_mut(token) else {
                continue;
            };
            let interest_change = connection.flush().map_err(io_error("sending a request"))?;
            if let Some(interest) = interest_change {
                self.poller
                    .set_interest(connection.stream(), token, interest)
                    .map_err(io_error("epoll"))?;
            }
        }
        Ok(())
    }
}

/// The phases of a run: warm-up, measured time, drain.
struct Phases {
    warm_up_ns: u64,
    measurement_ns: u64,
    /// Set once the load is ready.
    start: Option<u64>,
    state: Phase,
    measured_from: u64,
    measured_ns: u64,
    cpu_at_start: u64,
    cpu_ns: u64,
    target_rate: Option<f64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    WarmUp,
    Measuring,
    Drain,
}

impl Phases {
    fn new(workload: &Workload) -> Self {
        Phases {
            warm_up_ns: clock::seconds_to_ns(workload.warm_up_seconds),
            measurement_ns: clock::seconds_to_ns(workload.seconds),
            start: None,
            state: Phase::WarmUp,
            measured_from: 0,
            measured_ns: 0,
            cpu_at_start: 0,
            cpu_ns: 0,
            target_rate: workload.target_rate(),
        }
    }

    /// When the current phase of the run has to be checked next. `None` until the load is ready.
    fn next_deadline(&self) -> Option<u64> {
        let start = self.start?;
        Some(match self.state {
            Phase::WarmUp => start + self.warm_up_ns,
            Phase::Measuring => self.measured_from + self.measurement_ns,
            // Check regularly, so that a lost response does not hang the run.
            Phase::Drain => clock::now_ns() + 100_000_000,
        })
    }

    /// Moves from the warm-up to the measurement and on to the drain, each when its time has come.
    /// Returns true once all responses have arrived, and fails if they take too long.
    fn advance(
        &mut self,
        now: u64,
        load: &impl Load,
        context: &mut Context,
        on_boundary: &mut dyn FnMut(Boundary),
    ) -> Result<bool, BenchError> {
        let start = match self.start {
            Some(start) => start,
            None if load.is_ready() => *self.start.insert(now),
            None => return Ok(false),
        };
        match self.state {
            Phase::WarmUp if now >= start + self.warm_up_ns => {
                on_boundary(Boundary::Start);
                self.state = Phase::Measuring;
                self.measured_from = clock::now_ns();
                self.cpu_at_start = clock::thread_cpu_ns();
                context
                    .stats
                    .start_measuring(self.measured_from, self.measured_from + self.measurement_ns);
            }
            Phase::Measuring if now >= self.measured_from + self.measurement_ns => {
                self.measured_ns = clock::now_ns() - self.measured_from;
                self.cpu_ns = clock::thread_cpu_ns() - self.cpu_at_start;
                on_boundary(Boundary::End);
                self.state = Phase::Drain;
                context.stats.stop_measuring();
                context.stopping = true;
            }
            Phase::Drain if load.is_done(context) => return Ok(true),
            Phase::Drain if now > self.measured_from + self.measured_ns + DRAIN_TIMEOUT_NS => {
                return Err(BenchError::Protocol(format!(
                    "{} requests were not answered within {} s after the last send",
                    context.in_flight,
                    DRAIN_TIMEOUT_NS / 1_000_000_000
                )));
            }
            Phase::WarmUp | Phase::Measuring | Phase::Drain => {}
        }
        Ok(false)
    }

    /// Computes the rates and latencies of the measured time. Adds a remark if the load generator
    /// or the broker was saturated.
    #[expect(clippy::cast_precision_loss, reason = "15 digits are enough for rates")]
    fn outcome(&self, workload: &Workload, stats: &RunStats) -> Outcome {
        let seconds = clock::ns_to_seconds(self.measured_ns);
        let cpu_seconds = clock::ns_to_seconds(self.cpu_ns);
        let achieved_rate = stats.requests as f64 / seconds;
        let busy_share = cpu_seconds / seconds;
        let generator = GeneratorUsage {
            cpu_seconds,
            busy_share,
            lag_us_max: clock::ns_to_seconds(stats.lag_max) * 1e6,
            was_limit: busy_share >= BUSY_SHARE_MAX,
            saturated: self
                .target_rate
                .is_some_and(|target| achieved_rate < ACHIEVED_SHARE_MIN * target),
        };

        let mut remarks = Vec::new();
        if generator.was_limit {
            remarks.push(format!(
                "the generator was the bottleneck: it was busy for {:.0} % of the time",
                busy_share * 100.0
            ));
        }

        if generator.saturated {
            remarks.push(format!(
                "the broker was saturated: it achieved {achieved_rate:.0} of {:.0} requests per second",
                self.target_rate.unwrap_or(0.0)
            ));
        }

        Outcome {
            workload: workload.clone(),
            seconds,
            requests: stats.requests,
            other_requests: stats.other_requests,
            batches: stats.batches,
            records: stats.records,
            bytes: stats.bytes,
            fetched_bytes: stats.fetched_bytes,
            latency: Latency::from(&*stats.latency),
            end_to_end: (!stats.end_to_end.is_empty()).then(|| Latency::from(&*stats.end_to_end)),
            target_rate: self.target_rate,
            achieved_rate,
            generator,
            errors: std::collections::BTreeMap::new(),
            verified: None,
            remarks,
            answers: stats.acked_batches.clone(),
        }
    }
}

fn io_error(doing: &str) -> impl Fn(std::io::Error) -> BenchError {
    move |source| BenchError::Io {
        doing: doing.to_owned(),
        source,
    }
}
