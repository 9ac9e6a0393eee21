//! While all peers keep sending, all messages finish, and a peer that stops holds up nobody for
//! long.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use env::clock::{Deadline, sleep};

use super::{
    AwaitedFromPeer, Budget, InputAccount, InputUsage, SOCKET_READ_BYTES_MAX, UNCOUNTED_INPUT_BYTES,
};
use crate::limits::{HOLDER_STALL_MAX, LOAN_TIME_MAX};

const MIB: usize = 1 << 20;
const MESSAGE_BYTES_MAX: usize = 2 * MIB;
const CHANNELS_MAX: usize = 4;
const FRAME_BYTES_MAX: usize = 128 << 10;

struct Dice(u64);

impl Dice {
    /// A number from 1 to `max`.
    fn roll(&mut self, max: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        1 + usize::try_from(self.0 >> 33).unwrap() % max
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct Frame {
    channel: usize,
    len: usize,
    /// What its message lacks after it.
    rest: usize,
}

/// A connection with its peer. It runs only when the budget or its socket wakes it.
#[derive(Default)]
struct Connection {
    intake: InputAccount,
    woken: Arc<Woken>,
    /// The frames that the connection has not taken yet.
    frames: VecDeque<Frame>,
    unsent: usize,
    in_socket: usize,
    /// The last read has found the socket empty, so further bytes wake the connection.
    awaits_socket: bool,
    buffered: usize,
    arrived: [usize; CHANNELS_MAX],
    /// What the messages lack, if the protocol announces their sizes.
    announced: Option<[usize; CHANNELS_MAX]>,
    requests: VecDeque<usize>,
}

impl Connection {
    fn new(frames: VecDeque<Frame>) -> Connection {
        let unsent = frames.iter().map(|frame| frame.len).sum();
        Connection {
            frames,
            unsent,
            awaits_socket: true,
            ..Connection::default()
        }
    }

    /// Messages of one frame each, or the interleaved frames of several channels.
    fn random(dice: &mut Dice) -> Connection {
        let is_interleaved = dice.roll(4) > 1;
        let channels = if is_interleaved {
            dice.roll(CHANNELS_MAX)
        } else {
            1
        };
        let frame_max = if is_interleaved {
            FRAME_BYTES_MAX / dice.roll(8)
        } else {
            usize::MAX
        };
        let mut unbegun = dice.roll(6);
        let mut rests = [0; CHANNELS_MAX];
        let mut frames = VecDeque::new();
        while unbegun > 0 || rests != [0; CHANNELS_MAX] {
            let channel = dice.roll(channels) - 1;
            if rests[channel] == 0 && unbegun > 0 {
                unbegun -= 1;
                let size_max = MESSAGE_BYTES_MAX >> (2 * (dice.roll(4) - 1));
                rests[channel] = dice.roll(size_max);
            }
            let len = rests[channel].min(frame_max);
            rests[channel] -= len;
            frames.extend((len > 0).then_some(Frame {
                channel,
                len,
                rest: rests[channel],
            }));
        }

        let announced = (dice.roll(3) > 1).then_some([0; CHANNELS_MAX]);
        Connection {
            announced,
            ..Connection::new(frames)
        }
    }

    fn demand(&self) -> InputUsage {
        let frame_len = self
            .frames
            .front()
            .filter(|_| self.buffered > 0)
            .map_or(0, |it| it.len);
        InputUsage {
            request_bytes: self.requests.iter().sum(),
            partial_bytes: self.arrived.iter().sum(),
            buffered_bytes: self.buffered,
            missing_bytes: self.announced.iter().flatten().sum::<usize>() + frame_len
                - self.buffered,
        }
    }

    fn send(&mut self, bytes: usize) {
        let bytes = bytes.min(self.unsent);
        self.unsent -= bytes;
        self.in_socket += bytes;
        if bytes > 0 && std::mem::take(&mut self.awaits_socket) {
            self.woken.0.store(true, Relaxed);
        }
    }

    fn store_one(&mut self) {
        if self.requests.pop_front().is_some() {
            self.woken.0.store(true, Relaxed);
        }
    }

    fn run(&mut self, budget: &Budget) {
        if !self.woken.0.swap(false, Relaxed) {
            return;
        }

        let waker = Waker::from(self.woken.clone());
        let context = &mut Context::from_waker(&waker);
        self.awaits_socket = false;
        while self
            .intake
            .poll_reserve(context, budget, self.demand())
            .is_ready()
        {
            let read = self.in_socket.min(SOCKET_READ_BYTES_MAX);
            if read == 0 {
                self.awaits_socket = true;
                break;
            }
            self.in_socket -= read;
            self.buffered += read;
            self.take_frames();
        }
        self.intake.release_unused(self.demand());
    }

    fn take_frames(&mut self) {
        while let Some(frame) = self.frames.pop_front_if(|frame| frame.len <= self.buffered) {
            self.intake.record_frame();
            self.buffered -= frame.len;
            self.arrived[frame.channel] += frame.len;
            if let Some(announced) = &mut self.announced {
                announced[frame.channel] = frame.rest;
            }
            if frame.rest == 0 {
                self.requests
                    .push_back(std::mem::take(&mut self.arrived[frame.channel]));
            }
        }
    }

    fn can_go_on(&self) -> bool {
        self.woken.0.load(Relaxed) || self.unsent > 0 || !self.requests.is_empty()
    }
}

#[test]
fn while_all_peers_keep_sending_all_messages_finish() {
    for seed in 0..300 {
        let dice = &mut Dice(seed);
        let total = dice.roll(12) * MIB;
        let budget = Budget::new(total, dice.roll(total));
        let mut all = Vec::from_iter((0..dice.roll(24)).map(|_| Connection::random(dice)));
        for connection in &mut all {
            if let user @ 1..=2 = dice.roll(3) {
                let payer = budget
                    .0
                    .users
                    .lock()
                    .quota_owner(&user.to_string().into(), "intake-test");
                connection.intake = InputAccount::new(payer);
            }
        }

        // One loan may exceed the reserve, one connection may overdraw it, and each holds one read.
        let overdraft = 2 * CHANNELS_MAX * MESSAGE_BYTES_MAX;
        let uncovered_max = all.len() * (SOCKET_READ_BYTES_MAX + UNCOUNTED_INPUT_BYTES);
        while all.iter().any(Connection::can_go_on) {
            let chosen = dice.roll(all.len()) - 1;
            let connection = &mut all[chosen];
            let to_end_of_frame = connection.frames.front().map_or(0, |frame| frame.len);
            match dice.roll(8) {
                1 => connection.store_one(),
                2 | 3 => connection.send(to_end_of_frame),
                4 => connection.send(dice.roll(4 * SOCKET_READ_BYTES_MAX)),
                _ => connection.run(&budget),
            }

            let counted = usize::try_from(budget.total() - budget.free_bytes()).unwrap();
            let held: usize = all
                .iter()
                .map(|connection| connection.demand().total_bytes())
                .sum();
            assert!(
                counted <= total + overdraft,
                "seed {seed}: {counted} of {total} are taken"
            );
            assert!(
                held <= counted + uncovered_max,
                "seed {seed}: {held} held, {counted} counted"
            );
        }

        let stuck = all
            .iter()
            .filter(|connection| !connection.frames.is_empty())
            .count();
        assert_eq!(stuck, 0, "seed {seed}: connections wait for each other");
        assert_eq!(
            (budget.free_bytes(), budget.has_waiting_requests()),
            (budget.total(), false),
            "seed {seed}"
        );
    }
}

#[test]
fn a_publisher_that_never_pauses_returns_its_loan_between_messages() {
    // Each message is larger than the budget, and no read ends where a message does.
    let message = || {
        (0..20).rev().map(|left| Frame {
            channel: 0,
            len: 100_000,
            rest: left * 100_000,
        })
    };
    let budget = Budget::new(MIB, MIB);
    let mut endless = Connection::new((0..100).flat_map(|_| message()).collect());
    let mut other = Connection::new(message().collect());
    while !other.frames.is_empty() {
        assert!(
            endless.frames.len() > 96 * 20,
            "one connection keeps the reserve"
        );
        for connection in [&mut endless, &mut other] {
            connection.send(3 * SOCKET_READ_BYTES_MAX);
            connection.run(&budget);
            connection.store_one();
        }
    }
}

/// How long a connection stays that has borrowed the reserve, and receives so many bytes a second.
/// With `overlaps`, one of its messages is complete, and another is not. `None` if it stays for an
/// hour.
async fn time_until_closed(
    budget: &Budget,
    bytes_per_second: usize,
    overlaps: bool,
) -> Option<Duration> {
    let began = Deadline::after(Duration::ZERO);
    let demand = InputUsage {
        partial_bytes: MIB,
        missing_bytes: MIB,
        ..InputUsage::default()
    };
    let mut intake = InputAccount::default();
    poll_fn(|context| intake.poll_reserve(context, budget, demand)).await;
    if overlaps {
        intake.release_unused(InputUsage {
            partial_bytes: MIB - 1,
            ..demand
        });
    }
    assert!(intake.has_loan());

    for _ in 0..3600 {
        let checked = poll_fn(|context| {
            Poll::Ready(intake.poll_peer_progress(
                context,
                "intake-test",
                AwaitedFromPeer::Input,
                || None,
            ))
        });
        if checked.await.is_err() {
            return Some(began.elapsed());
        }
        intake.record_received(bytes_per_second);
        sleep(Duration::from_secs(1)).await;
    }
    None
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_stalls_is_closed_only_while_others_wait() {
    let budget = Budget::new(MIB, MIB);
    assert_eq!(time_until_closed(&budget, 0, false).await, None);

    for (bytes_per_second, is_closed) in [(0, true), (1_000, true), (5_000, false)] {
        let waiting = async {
            let mut intake = InputAccount::default();
            let demand = InputUsage {
                buffered_bytes: MIB,
                ..InputUsage::default()
            };
            poll_fn(|context| intake.poll_reserve(context, &budget, demand)).await;
        };
        let (closed, ()) =
            tokio::join!(biased; time_until_closed(&budget, bytes_per_second, false), waiting);
        let is_in_time = |time| (HOLDER_STALL_MAX..2 * HOLDER_STALL_MAX).contains(&time);
        assert_eq!(
            closed.map(is_in_time),
            is_closed.then_some(true),
            "{bytes_per_second} B/s"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_loan_for_messages_that_always_overlap_ends() {
    let budget = Budget::new(MIB, MIB);
    let waiting = async {
        let mut intake = InputAccount::default();
        let demand = InputUsage {
            buffered_bytes: MIB,
            ..InputUsage::default()
        };
        poll_fn(|context| intake.poll_reserve(context, &budget, demand)).await;
    };
    let (closed, ()) = tokio::join!(biased; time_until_closed(&budget, 20_000, true), waiting);
    let in_time = LOAN_TIME_MAX..LOAN_TIME_MAX + HOLDER_STALL_MAX;
    assert!(
        closed.is_some_and(|time| in_time.contains(&time)),
        "{closed:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn small_requests_finish_while_large_ones_wait() {
    let budget = Budget::new(256 * MIB, 100 * MIB);
    let mut large = Vec::new();
    for bytes in [[13 * MIB; 12], [10 * MIB; 12]].concat() {
        let intake: &mut InputAccount = large.push_mut(InputAccount::default());
        let demand = InputUsage {
            buffered_bytes: bytes,
            ..InputUsage::default()
        };
        let _ = poll_fn(|context| Poll::Ready(intake.poll_reserve(context, &budget, demand))).await;
    }
    assert!(budget.free_bytes() == 0 && budget.has_waiting_requests());

    // Together, they need several times the margin.
    let mut small = env::JoinSet::new();
    for _ in 0..60 {
        let budget = budget.clone();
        small.spawn(async move {
            let mut intake = InputAccount::default();
            for buffered in (1..=16).map(|reads| reads * SOCKET_READ_BYTES_MAX) {
                let demand = InputUsage {
                    buffered_bytes: buffered,
                    missing_bytes: MIB - buffered,
                    ..InputUsage::default()
                };
                poll_fn(|context| intake.poll_reserve(context, &budget, demand)).await;
                intake.release_unused(demand);
                sleep(Duration::from_millis(10)).await;
            }
        });
    }
    assert!(
        env::clock::timeout(Duration::from_secs(2), small.join_all())
            .await
            .is_some()
    );
    assert_eq!((budget.free_bytes(), budget.wait_stats().waiters), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn the_pressure_shows_a_line_that_stands_still() {
    let budget = Budget::new(MIB, MIB);
    let context = &mut Context::from_waker(Waker::noop());
    let demand = InputUsage {
        buffered_bytes: MIB,
        ..InputUsage::default()
    };
    let [mut holder, mut first, mut second] = [(); 3].map(|()| InputAccount::default());
    assert!(holder.poll_reserve(context, &budget, demand).is_ready());
    assert!(first.poll_reserve(context, &budget, demand).is_pending());
    assert!(second.poll_reserve(context, &budget, demand).is_pending());
    let seconds = || {
        let pressure = budget.wait_stats();
        (
            pressure.waiters,
            pressure.longest_wait.as_secs(),
            pressure.time_without_progress.as_secs(),
        )
    };

    sleep(Duration::from_secs(20)).await;
    assert!(first.poll_reserve(context, &budget, demand).is_pending());
    assert_eq!(seconds(), (2, 20, 20));

    drop(holder);
    assert!(first.poll_reserve(context, &budget, demand).is_ready());
    assert_eq!(seconds(), (1, 20, 0));

    drop(second);
    assert_eq!(seconds(), (0, 0, 0));
}
