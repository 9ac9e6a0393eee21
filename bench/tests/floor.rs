//! The load generator against the floor server: consistent figures, and runs that must be refused.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use walser_bench::floor::{Floor, FloorOptions};
use walser_bench::topics::BlockingClient;
use walser_bench::{Arrivals, BatchShape, BenchError, Mode, Outcome, Workload};

/// A floor server for one test, with a topic `bench` of 16 partitions.
struct Running {
    address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    dir: std::path::PathBuf,
}

impl Running {
    fn start(name: &str) -> Self {
        Self::start_changed(name, |floor| floor)
    }

    fn start_changed(name: &str, change: impl FnOnce(Floor) -> Floor + Send + 'static) -> Self {
        let dir = std::env::temp_dir().join(format!("walser-floor-{}-{name}", std::process::id()));
        let options = FloorOptions {
            address: SocketAddr::from(([127, 0, 0, 1], 0)),
            dir: dir.clone(),
            file_bytes_max: 4 << 20,
        };

        // The floor server is bound in its own thread, because the epoll buffer cannot be sent
        // between threads.
        let (tell, told) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let floor = change(Floor::bind(&options).unwrap());
            tell.send((floor.address().unwrap(), floor.stop_flag()))
                .unwrap();
            floor.run().unwrap();
        });
        let (address, stop) = told.recv().unwrap();
        let mut control = BlockingClient::connect(address).unwrap();
        control.create_topic("bench", 16, &[]).unwrap();
        Running {
            address,
            stop,
            thread: Some(thread),
            dir,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn short(mode: Mode) -> Workload {
    Workload {
        mode,
        warm_up_seconds: 0.05,
        seconds: 0.3,
        ..Workload::default()
    }
}

fn closed(window: u32) -> Mode {
    Mode::Produce {
        arrivals: Arrivals::Closed { window },
        partitions_per_request: 1,
    }
}

/// Runs a workload. Tries again with more time if a busy machine answered nothing at all.
fn good(workload: &Workload, floor: &Running) -> Outcome {
    let mut workload = workload.clone();
    loop {
        match walser_bench::run(&workload, floor.address) {
            Ok(outcome) => return outcome,
            Err(BenchError::Refused { reasons, .. })
                if reasons == ["no requests were answered in the measured time"]
                    && workload.seconds < 30.0 =>
            {
                workload.seconds *= 4.0;
            }
            Err(error) => panic!("{workload:?}: {error}"),
        }
    }
}

fn reasons(workload: &Workload, floor: &Running) -> String {
    match walser_bench::run(workload, floor.address) {
        Ok(outcome) => panic!("the run must be refused, but succeeded with\n{outcome}"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn closed_window_counts_acknowledged_batches() {
    let floor = Running::start("closed");
    for (batch, connections) in [
        (
            BatchShape {
                records: 1,
                value_bytes: 1000,
            },
            4,
        ),
        (
            BatchShape {
                records: 160,
                value_bytes: 100,
            },
            1,
        ),
        (
            BatchShape {
                records: 1000,
                value_bytes: 1000,
            },
            2,
        ),
        (
            BatchShape {
                records: 1,
                value_bytes: 0,
            },
            40,
        ),
    ] {
        let workload = Workload {
            batch,
            connections,
            ..short(closed(5))
        };
        let outcome = good(&workload, &floor);
        assert!(outcome.requests > 0, "{outcome}");
        assert_eq!(outcome.batches, outcome.requests);
        assert_eq!(outcome.records, outcome.batches * u64::from(batch.records));
        assert!(outcome.bytes > outcome.records * u64::from(batch.value_bytes));
        let verified = outcome.verified.unwrap();
        assert!(
            verified.records >= outcome.records,
            "the verification includes warm-up and drain"
        );
        assert!(verified.batches_read_back > 0);
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the floor server's own file")]
fn a_floor_with_a_follower_passes_its_requests_on() {
    let follower = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = follower.local_addr().unwrap();
    let dir = std::env::temp_dir().join(format!("walser-floor-{}-copies", std::process::id()));
    let floor = Running::start_changed("copies", move |floor| {
        let own = dir.join("follower");
        std::thread::spawn(move || walser_bench::floor::follow(&follower, &own));
        floor.with_followers(&[address], &dir).unwrap()
    });
    let workload = Workload {
        lists_answers: true,
        ..short(closed(2))
    };
    let outcome = good(&workload, &floor);
    assert_eq!(outcome.answers.len() as u64, outcome.latency.count);

    let copy = std::fs::read(floor.dir.join("follower/synced")).unwrap();
    assert!(
        copy[..1 << 20]
            .windows(5)
            .filter(|it| it == b"bench")
            .count()
            > 8,
        "the follower has the requests"
    );
}

#[test]
fn request_can_contain_several_partitions() {
    let floor = Running::start("many");
    let arrivals = Arrivals::Closed { window: 3 };
    for partitions_per_request in [3, 16] {
        let workload = short(Mode::Produce {
            arrivals,
            partitions_per_request,
        });
        let outcome = good(&workload, &floor);
        assert_eq!(
            outcome.batches,
            outcome.requests * u64::from(partitions_per_request)
        );
    }
}

#[test]
fn latency_counts_from_the_intended_start() {
    let floor = Running::start("open");
    let arrivals = Arrivals::Constant { rate: 500.0 };
    let workload = short(Mode::Produce {
        arrivals,
        partitions_per_request: 1,
    });
    let outcome = good(&workload, &floor);
    assert_eq!(outcome.target_rate, Some(500.0));
    // Every request of the measured time has a latency, however late its response was.
    assert!(outcome.latency.count > 75, "{outcome}");
    assert_eq!(outcome.latency.count, outcome.latency.histogram.count());
}

#[test]
fn one_error_response_refuses_the_run() {
    const NOT_ENOUGH_REPLICAS: i16 = 19;
    let floor = Running::start_changed("error", |floor| {
        floor.failing_with(NOT_ENOUGH_REPLICAS, 100)
    });
    let workload = short(closed(2));
    let found = walser_bench::run(&workload, floor.address);
    let Err(BenchError::Refused { reasons, outcome }) = found else {
        panic!("{found:?}")
    };
    assert!(
        reasons.join(" ").contains("NOT_ENOUGH_REPLICAS"),
        "{reasons:?}"
    );
    assert_eq!(outcome.errors.len(), 1);
}

#[test]
fn missing_topic_refuses_the_run() {
    let floor = Running::start("absent");
    let workload = Workload {
        topic: "absent".to_owned(),
        ..short(closed(1))
    };
    let found = reasons(&workload, &floor);
    assert!(found.contains("UNKNOWN_TOPIC_OR_PARTITION"), "{found}");
}

#[test]
fn high_watermark_reveals_another_writer() {
    let floor = Running::start("writer");
    let seen = std::sync::atomic::AtomicBool::new(false);
    let found = walser_bench::run_with_callback(&short(closed(1)), floor.address, &mut |_| {
        // A second run inside this one acts as another writer.
        if !seen.swap(true, Ordering::Relaxed) {
            good(
                &Workload {
                    verify: false,
                    ..short(closed(1))
                },
                &floor,
            );
        }
    });
    let Err(error) = found else {
        panic!("the run must be refused")
    };
    assert!(error.to_string().contains("high watermark"), "{error}");
}

#[test]
fn lost_connection_refuses_the_run() {
    let floor = Running::start("lost");
    let address = floor.address;
    let mut floor = Some(floor);
    let found =
        walser_bench::run_with_callback(&short(closed(1)), address, &mut |_| drop(floor.take()));
    let Err(error) = found else {
        panic!("the run must be refused")
    };
    assert!(matches!(error, BenchError::Io { .. }), "{error}");
}

#[test]
fn outcome_round_trips_through_json() {
    let floor = Running::start("json");
    let outcome = good(&short(closed(2)), &floor);
    let text = serde_json::to_string(&outcome).unwrap();
    let read: Outcome = serde_json::from_str(&text).unwrap();
    // Fractions may lose their last bit. Everything else is exact.
    assert_eq!(read.workload, outcome.workload);
    assert_eq!(read.latency.histogram, outcome.latency.histogram);
    assert_eq!(
        (read.requests, read.bytes),
        (outcome.requests, outcome.bytes)
    );
    assert_eq!(read.verified, outcome.verified);
}

#[test]
fn every_batch_arrives_at_every_consumer() {
    let floor = Running::start("end-to-end");
    for (arrivals, consumers, connections) in [
        (Arrivals::Constant { rate: 500.0 }, 1, 1),
        (Arrivals::Closed { window: 2 }, 3, 4),
    ] {
        let workload = Workload {
            connections,
            ..short(Mode::EndToEnd {
                arrivals,
                consumers,
            })
        };
        let outcome = good(&workload, &floor);
        let end_to_end = outcome.end_to_end.unwrap();
        assert_eq!(
            end_to_end.count,
            outcome.latency.count * u64::from(consumers)
        );
        assert!(outcome.other_requests > 0 && outcome.fetched_bytes > 0);
        assert!(outcome.verified.unwrap().batches_read_back > 0);
    }
}

#[test]
fn second_writer_refuses_an_end_to_end_run() {
    let floor = Running::start("end-to-end-writer");
    let arrivals = Arrivals::Closed { window: 1 };
    let workload = short(Mode::EndToEnd {
        arrivals,
        consumers: 1,
    });
    let seen = AtomicBool::new(false);
    let found = walser_bench::run_with_callback(&workload, floor.address, &mut |_| {
        if !seen.swap(true, Ordering::Relaxed) {
            good(
                &Workload {
                    verify: false,
                    ..short(closed(1))
                },
                &floor,
            );
        }
    });
    let Err(error) = found else {
        panic!("the run must be refused")
    };
    assert!(matches!(error, BenchError::Protocol(_)), "{error}");
}

#[test]
fn repeated_fetches_count_whole_batches() {
    let floor = Running::start("fetch");
    let batch = BatchShape {
        records: 16,
        value_bytes: 1000,
    };
    good(
        &Workload {
            batch,
            ..short(closed(5))
        },
        &floor,
    );
    for (window, connections, response_bytes) in [(1, 1, 64 << 10), (3, 4, 1 << 20), (1, 2, 100)] {
        let mode = Mode::Fetch {
            window,
            response_bytes,
            rate_max: None,
        };
        let outcome = good(
            &Workload {
                batch,
                connections,
                ..short(mode)
            },
            &floor,
        );
        assert!(
            outcome.requests > 0 && outcome.batches >= outcome.requests,
            "{outcome}"
        );
        assert_eq!(outcome.records, outcome.batches * 16);
        assert!(outcome.verified.unwrap().batches_read_back > 0);
    }
}

#[test]
fn fetching_an_empty_topic_is_refused() {
    let floor = Running::start("fetch-empty");
    let found = reasons(
        &short(Mode::Fetch {
            window: 1,
            response_bytes: 1000,
            rate_max: None,
        }),
        &floor,
    );
    assert!(found.contains("nothing to read"), "{found}");
}

#[test]
fn idle_connections() {
    let floor = Running::start("rounds");
    let idle = good(
        &Workload {
            connections: 200,
            ..short(Mode::Idle)
        },
        &floor,
    );
    assert_eq!(idle.requests, 0);
}

#[test]
fn groups_form_and_commit_at_their_rate() {
    let floor = Running::start("groups");
    let mode = Mode::Groups {
        groups: 20,
        members: 3,
        interval_ms: 100,
    };
    let outcome = good(&short(mode), &floor);
    assert_eq!(outcome.target_rate, Some(600.0));
    assert!(
        outcome.latency.count > 150,
        "every commit of the counted time: {outcome}"
    );
}

#[test]
fn failed_commit_refuses_the_run() {
    const ILLEGAL_GENERATION: i16 = 22;
    let floor = Running::start_changed("groups-error", |floor| {
        floor.failing_with(ILLEGAL_GENERATION, 5)
    });
    let found = reasons(
        &short(Mode::Groups {
            groups: 2,
            members: 2,
            interval_ms: 10,
        }),
        &floor,
    );
    assert!(found.contains("ILLEGAL_GENERATION"), "{found}");
}
