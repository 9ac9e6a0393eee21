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

mod end_to_end;
mod fetch;
mod fetched;
mod groups;
mod link;
mod produce;
mod rounds;
mod schedule;
mod tally;

use std::net::SocketAddr;

use crate::frames;
use crate::leaders::Leaders;
use crate::outcome::{ACHIEVED_SHARE_MIN, BUSY_SHARE_MAX};
use crate::poller::{Poller, Ready};
use crate::topics::{Control, error_name};
use crate::workload::{Mode, Workload};
use crate::{BenchError, Generator, Latency, Mark, Outcome, Verified, clock};

use link::{Link, Sent};
use tally::Tally;

/// How long the outstanding requests may take after the last send, in nanoseconds.
const DRAIN_WITHIN: u64 = 30_000_000_000;
/// The number of bytes that a load with low priority reads at a time.
const GIVE_WAY_BYTES: u64 = 256 << 10;
/// The maximum number of partitions to read back from.
const SAMPLES: usize = 8;

/// Decides what is sent and handles the responses.
trait Load {
    /// When [`Load::tick`] must be called next; `None` if only responses drive the load.
    fn due(&self) -> Option<u64>;

    /// Sends what is due.
    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError>;

    /// Handles the response to the request in `sent`. `body` starts after the correlation id.
    fn reply(
        &mut self,
        sent: Sent,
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
    links: Vec<Link>,
    tally: Tally,
    /// Requests without a response, on all connections.
    in_flight: u64,
    /// Whether new work must no longer be started. Only work that others wait for continues.
    stopping: bool,
    /// Connections with unsent frames.
    unsent: Vec<usize>,
}

impl Context {
    /// Queues a frame. It is sent when the load returns.
    fn send(&mut self, sent: Sent, frame: frames::Frame) {
        if let Some(link) = self.links.get_mut(sent.link) {
            if !link.has_unsent() {
                self.unsent.push(sent.link);
            }
            link.send(sent, frame);
            self.in_flight += 1;
        }
    }
}

/// Runs a workload; see [`crate::run_marked`].
pub(crate) fn run(
    workload: &Workload,
    address: SocketAddr,
    mark: &mut dyn FnMut(Mark),
) -> Result<Outcome, BenchError> {
    workload.check()?;
    let connections = workload.connections as usize;
    let find_leaders = || Leaders::find(address, &workload.topic, workload.partitions);
    match workload.mode {
        Mode::Produce { .. } => {
            let mut leaders = find_leaders()?;
            let before = leaders.high_watermarks()?;
            let load = produce::Produce::new(workload, &leaders)?;
            let engine = Engine::new(workload, &leaders.addresses(connections))?;
            let (outcome, tally) = engine.run(load, mark)?;
            finish(workload, outcome, &tally, Some((&mut leaders, &before)))
        }
        Mode::EndToEnd { consumers, .. } => {
            let mut leaders = find_leaders()?;
            let before = leaders.high_watermarks()?;
            let load = end_to_end::EndToEnd::new(workload, consumers, &before, &leaders)?;
            let mut addresses = leaders.addresses(connections);
            addresses.extend(leaders.addresses(leaders.count() * consumers as usize));
            let engine = Engine::new(workload, &addresses)?;
            let (outcome, tally) = engine.run(load, mark)?;
            finish(workload, outcome, &tally, Some((&mut leaders, &before)))
        }
        Mode::Fetch { window, response_bytes, rate_max } => {
            let mut leaders = find_leaders()?;
            let starts = leaders.log_starts()?;
            let load =
                fetch::Fetch::new(workload, window, response_bytes, rate_max, &starts, &leaders)?;
            let engine = Engine::new(workload, &leaders.addresses(connections))?;
            let (outcome, tally) = engine.run(load, mark)?;
            let mut outcome = finish(workload, outcome, &tally, None)?;
            if workload.verify {
                outcome.verified = Some(sample(workload, &mut leaders)?);
            }
            Ok(outcome)
        }
        Mode::Idle => {
            let engine = Engine::new(workload, &vec![address; connections])?;
            let (outcome, tally) = engine.run(rounds::Idle, mark)?;
            finish(workload, outcome, &tally, None)
        }
        Mode::Groups { groups, members, .. } => {
            groups::find_coordinator(&mut Control::connect(address)?)?;
            let load = groups::Groups::new(workload, groups, members)?;
            let engine = Engine::new(workload, &vec![address; (groups * members) as usize])?;
            let (outcome, tally) = engine.run(load, mark)?;
            finish(workload, outcome, &tally, None)
        }
    }
}

/// Reads back the first batches of some partitions.
fn sample(workload: &Workload, leaders: &mut Leaders) -> Result<Verified, BenchError> {
    let starts = leaders.log_starts()?;
    let mut verified = Verified::default();
    let step = starts.len().div_ceil(SAMPLES).max(1);
    for (partition, start) in (0..workload.partitions).zip(starts).step_by(step) {
        verified.batches_read_back += leaders.read_back(partition, start)?;
    }
    Ok(verified)
}

/// Verifies the outcome and refuses the run if its figures must not be used.
fn finish(
    workload: &Workload,
    mut outcome: Outcome,
    tally: &Tally,
    produced: Option<(&mut Leaders, &[i64])>,
) -> Result<Outcome, BenchError> {
    let mut reasons = Vec::new();
    for (code, count) in &tally.errors {
        let name = error_name(*code);
        reasons.push(format!("{count} responses with {name}"));
        outcome.errors.insert(name, *count);
    }

    if outcome.requests == 0 && !matches!(workload.mode, Mode::Idle) {
        reasons.push("no requests were answered in the measured time".to_owned());
    }

    if let Some((leaders, before)) = produced.filter(|_| workload.verify && reasons.is_empty()) {
        match verify(workload, tally, leaders, before) {
            Ok(verified) => outcome.verified = Some(verified),
            Err(error) => reasons.push(error.to_string()),
        }
    }

    if reasons.is_empty() {
        Ok(outcome)
    } else {
        Err(BenchError::Refused { reasons, outcome: Box::new(outcome) })
    }
}

/// Compares the high watermarks with the acknowledged records, and reads a sample back.
fn verify(
    workload: &Workload,
    tally: &Tally,
    leaders: &mut Leaders,
    before: &[i64],
) -> Result<Verified, BenchError> {
    let after = leaders.high_watermarks()?;
    let mut verified = Verified::default();
    for (partition, (after, before)) in after.iter().zip(before).enumerate() {
        let rose = u64::try_from(after - before).unwrap_or(0);
        let acked = tally.acked_records.get(partition).copied().unwrap_or(0);
        if rose != acked {
            return Err(BenchError::Protocol(format!(
                "partition {partition}: {acked} records were acknowledged, but the high watermark rose by {rose}"
            )));
        }
        verified.records += rose;
    }

    let starts = leaders.log_starts()?;
    let batch_records = i64::from(workload.batch.records);
    let step = after.len().div_ceil(SAMPLES).max(1);
    for partition in (0..workload.partitions).step_by(step) {
        let at = partition as usize;
        let (Some(end), Some(before), Some(start)) =
            (after.get(at), before.get(at), starts.get(at))
        else {
            continue;
        };
        if end > before {
            // Read the last batches. The floor server keeps no others, and a broker with retention
            // limits may not either.
            let from = (end - 20 * batch_records).max(*before).max(*start);
            verified.batches_read_back += leaders.read_back(partition, from)?;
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
        let poller = Poller::new().map_err(io("epoll"))?;
        let input_bytes = workload.input_bytes();
        let mut links = Vec::new();
        for (token, address) in addresses.iter().enumerate() {
            // Connect one at a time and wait for a response, so that the accept backlog does not
            // overflow.
            let stream = Control::connect(*address)?.greet()?;
            let link = Link::new(stream, input_bytes).map_err(io("connecting"))?;
            poller.add(link.stream(), token).map_err(io("epoll"))?;
            links.push(link);
        }

        let context = Context {
            links,
            tally: Tally::new(workload.partitions),
            in_flight: 0,
            stopping: false,
            unsent: Vec::new(),
        };
        Ok(Engine { workload, poller, context })
    }

    fn run(
        mut self,
        mut load: impl Load,
        mark: &mut dyn FnMut(Mark),
    ) -> Result<(Outcome, Tally), BenchError> {
        let mut ready: Vec<Ready> = Vec::new();
        let mut phases = Phases::new(self.workload);
        loop {
            let mut now = clock::now();
            if phases.step(now, &load, &mut self.context, mark)? {
                break;
            }

            load.tick(now, &mut self.context)?;
            self.flush()?;
            now = clock::now();
            let until = [load.due().filter(|_| !self.context.stopping), phases.due()]
                .into_iter()
                .flatten()
                .min();
            self.poller.wait(until, now, &mut ready).map_err(io("epoll"))?;

            for event in &ready {
                if event.writable {
                    self.context.unsent.push(event.token);
                }
                if event.readable {
                    self.read(event.token, &mut load)?;
                    if self.workload.gives_way {
                        std::thread::yield_now();
                    }
                }
            }
        }

        let outcome = phases.outcome(self.workload, &self.context.tally);
        Ok((outcome, self.context.tally))
    }

    /// Reads once from a connection and passes its complete responses to the load.
    fn read(&mut self, token: usize, load: &mut impl Load) -> Result<(), BenchError> {
        let Some(link) = self.context.links.get_mut(token) else { return Ok(()) };
        let bytes_max = if self.workload.gives_way { GIVE_WAY_BYTES } else { u64::MAX };
        let mut input = link.fill(bytes_max).map_err(io("reading a reply"))?;
        let now = clock::now();
        let result = loop {
            let Some(link) = self.context.links.get_mut(token) else { break Ok(()) };
            let frame = match input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break Ok(()),
                Err(source) => break Err(io("reading a reply")(source)),
            };
            let (sent, body) = match link.answered(input.bytes(frame)) {
                Ok(answered) => answered,
                Err(error) => break Err(error),
            };
            self.context.in_flight -= 1;
            if let Err(error) = load.reply(sent, body, now, &mut self.context) {
                break Err(error);
            }
        };
        if let Some(link) = self.context.links.get_mut(token) {
            link.put_back(input);
        }
        result
    }

    fn flush(&mut self) -> Result<(), BenchError> {
        while let Some(token) = self.context.unsent.pop() {
            let Some(link) = self.context.links.get_mut(token) else { continue };
            let change = link.flush().map_err(io("sending a request"))?;
            if let Some(on) = change {
                self.poller.want_write(link.stream(), token, on).map_err(io("epoll"))?;
            }
        }
        Ok(())
    }
}

/// The phases of a run: warm-up, measured time, drain.
struct Phases {
    warm_up: u64,
    counted: u64,
    /// Set once the load is ready.
    start: Option<u64>,
    state: Phase,
    counted_from: u64,
    counted_for: u64,
    cpu_from: u64,
    cpu: u64,
    target_rate: Option<f64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    WarmUp,
    Counted,
    Drain,
}

impl Phases {
    fn new(workload: &Workload) -> Self {
        Phases {
            warm_up: clock::from_seconds(workload.warm_up_seconds),
            counted: clock::from_seconds(workload.seconds),
            start: None,
            state: Phase::WarmUp,
            counted_from: 0,
            counted_for: 0,
            cpu_from: 0,
            cpu: 0,
            target_rate: workload.target_rate(),
        }
    }

    fn due(&self) -> Option<u64> {
        let start = self.start?;
        Some(match self.state {
            Phase::WarmUp => start + self.warm_up,
            Phase::Counted => self.counted_from + self.counted,
            // Check regularly, so that a lost response does not hang the run.
            Phase::Drain => clock::now() + 100_000_000,
        })
    }

    /// Enters the next phase if it is time. Returns true when the run is over.
    fn step(
        &mut self,
        now: u64,
        load: &impl Load,
        context: &mut Context,
        mark: &mut dyn FnMut(Mark),
    ) -> Result<bool, BenchError> {
        let start = match self.start {
            Some(start) => start,
            None if load.is_ready() => *self.start.insert(now),
            None => return Ok(false),
        };
        match self.state {
            Phase::WarmUp if now >= start + self.warm_up => {
                mark(Mark::Start);
                self.state = Phase::Counted;
                self.counted_from = clock::now();
                self.cpu_from = clock::thread_cpu();
                context.tally.open(self.counted_from, self.counted_from + self.counted);
            }
            Phase::Counted if now >= self.counted_from + self.counted => {
                self.counted_for = clock::now() - self.counted_from;
                self.cpu = clock::thread_cpu() - self.cpu_from;
                mark(Mark::End);
                self.state = Phase::Drain;
                context.tally.close();
                context.stopping = true;
            }
            Phase::Drain if load.is_done(context) => return Ok(true),
            Phase::Drain if now > self.counted_from + self.counted_for + DRAIN_WITHIN => {
                return Err(BenchError::Protocol(format!(
                    "{} requests were not answered within {} s after the last send",
                    context.in_flight,
                    DRAIN_WITHIN / 1_000_000_000
                )));
            }
            Phase::WarmUp | Phase::Counted | Phase::Drain => {}
        }
        Ok(false)
    }

    #[expect(clippy::cast_precision_loss, reason = "15 digits are enough for rates")]
    fn outcome(&self, workload: &Workload, tally: &Tally) -> Outcome {
        let seconds = clock::to_seconds(self.counted_for);
        let cpu_seconds = clock::to_seconds(self.cpu);
        let achieved_rate = tally.requests as f64 / seconds;
        let busy_share = cpu_seconds / seconds;
        let generator = Generator {
            cpu_seconds,
            busy_share,
            lag_us_max: clock::to_seconds(tally.lag_max) * 1e6,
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
            requests: tally.requests,
            other_requests: tally.other_requests,
            batches: tally.batches,
            records: tally.records,
            bytes: tally.bytes,
            fetched_bytes: tally.fetched_bytes,
            latency: Latency::from(&*tally.latency),
            end_to_end: (!tally.end_to_end.is_empty()).then(|| Latency::from(&*tally.end_to_end)),
            target_rate: self.target_rate,
            achieved_rate,
            generator,
            errors: std::collections::BTreeMap::new(),
            verified: None,
            remarks,
            answers: tally.answers.clone(),
        }
    }
}

fn io(doing: &str) -> impl Fn(std::io::Error) -> BenchError {
    move |source| BenchError::Io { doing: doing.to_owned(), source }
}
