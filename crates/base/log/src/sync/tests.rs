//! What the syncer does when it lacks a resource: who is told, who waits, and what is tried again.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64};

use env::sim::{Sim, SimDisk};
use records::Offset;

use super::*;
use crate::journal::PARTITION_BYTES_MAX;
use crate::log::DurableListener;
use crate::testing::{AtOnce, Bench, TOPIC};
use crate::{JournalConfig, LogConfig};

#[expect(
    dead_code,
    reason = "the crash tests, which own this file, use more of it"
)]
#[path = "../../tests/common/errors.rs"]
mod errors;

/// Remembers what the listener of a log was told.
#[derive(Debug, Default)]
struct Recorder {
    durable: AtomicI64,
    failed: AtomicBool,
}

impl DurableListener for Recorder {
    fn on_durable(&self, end: Offset) {
        self.durable.fetch_max(end.0, Ordering::AcqRel);
    }
    fn on_sync_failed(&self, _error: &LogError) {
        self.failed.store(true, Ordering::Release);
    }
}

impl Recorder {
    fn of(log: &Log) -> Arc<Recorder> {
        let recorder = Arc::new(Recorder::default());
        let weak: Weak<dyn DurableListener> = Arc::downgrade(&recorder) as Weak<_>;
        log.set_listener(weak);
        recorder
    }

    fn failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }
}

fn syncer(bench: &Bench) -> Syncer {
    Syncer::start(bench.dir.clone(), AtOnce).unwrap()
}

/// Begins another segment, so that the next sync has index files to write.
fn seal(log: &Log) {
    log.roll(&mut log.writer.lock(), log.log_end()).unwrap();
}

/// Returns a log with one record, once its sync has failed for lack of what `limit` takes away.
fn starved(limit: impl Fn(&SimDisk)) -> (Bench, Arc<Recorder>, Syncer) {
    let bench = Bench::new(LogConfig::default());
    let recorder = Recorder::of(&bench.log);
    bench.append(&["a"]);
    seal(&bench.log);
    limit(&bench.sim.disk);

    let syncer = syncer(&bench);
    syncer.request_sync(&bench.log);
    while syncer.shared.blocked_syncs.lock().is_empty() {
        assert!(
            !recorder.failed(),
            "told about a failure that does not last"
        );
        std::thread::yield_now();
    }
    (bench, recorder, syncer)
}

#[test]
fn a_sync_without_a_file_descriptor_is_retried() {
    // Neither the journal's first file nor the partition directory can be opened.
    let (bench, recorder, syncer) = starved(|disk| disk.limit_open_files(0));
    assert_eq!(recorder.durable.load(Ordering::Acquire), 0);
    bench.sim.disk.limit_open_files(100);
    syncer.retry_blocked_syncs();
    syncer.stop();
    assert!(!recorder.failed());
    assert_eq!(recorder.durable.load(Ordering::Acquire), 1);
}

#[test]
fn a_full_disk_delays_only_syncs_that_lacked_room() {
    let (bench, recorder, syncer) = starved(|disk| disk.limit_space(0));
    assert!(bench.dir.is_full());
    syncer.retry_blocked_syncs();
    let lacking = |lacks_space| {
        let starved = syncer.shared.blocked_syncs.lock();
        starved
            .values()
            .filter(|starved| starved.lacks_space == lacks_space)
            .count()
    };
    assert_eq!(
        (lacking(true), lacking(false)),
        (1, 0),
        "tried although there is no room"
    );

    // There is room for this sync, but not for producers.
    bench.sim.disk.limit_space(1 << 20);
    for starved in syncer.shared.blocked_syncs.lock().values_mut() {
        starved.lacks_space = false;
    }
    assert!(bench.dir.is_full());
    syncer.retry_blocked_syncs();
    syncer.stop();
    assert_eq!(recorder.durable.load(Ordering::Acquire), 1);
}

#[test]
fn logs_that_wait_for_room_learn_that_the_log_directory_failed() {
    let (bench, recorder, syncer) = starved(|disk| disk.limit_space(0));
    // There is room again, but nobody has measured it, and then the disk fails.
    bench.sim.disk.limit_space(1 << 20);
    bench.sim.disk.fail_sync(1);
    bench.dir.commit_journal().unwrap_err();
    assert!(bench.dir.fatal_error().is_some() && bench.dir.is_full());
    syncer.retry_blocked_syncs();
    syncer.stop();
    assert!(recorder.failed());
}

#[test]
fn a_log_that_keeps_failing_is_listed_once() {
    let (bench, _recorder, syncer) = starved(|disk| disk.limit_space(0));
    for _ in 0..3 {
        syncer.request_sync(&bench.log);
    }
    // Returns once everything was tried.
    syncer.stop();
    assert_eq!(syncer.shared.blocked_syncs.lock().len(), 1);
}

/// This commit has no room, but an earlier one for another log had already carried the record.
#[test]
fn a_log_that_is_already_durable_learns_so_on_a_full_disk() {
    let sim = Sim::new(1);
    // The next entry needs another file.
    let journal = JournalConfig {
        file_bytes: 4096,
        ..JournalConfig::default()
    };
    let dir = LogDir::open_with(&sim.env(), Path::new("/data"), 1, None, journal).unwrap();
    let log = dir.open_log("t", 0, TOPIC, LogConfig::default()).unwrap();
    let bench = Bench {
        sim,
        dir: Arc::new(dir),
        log,
    };
    let recorder = Recorder::of(&bench.log);
    bench.append(&["a"]);
    bench.dir.commit_journal().unwrap();
    assert_eq!(
        bench.log.durable_end(),
        Offset(0),
        "the log does not know yet"
    );

    let other = bench
        .dir
        .open_log("t", 1, TOPIC, LogConfig::default())
        .unwrap();
    let batch = bench.builder(&["b"]).build().unwrap();
    other
        .append_as_leader(&batch, records::LeaderEpoch(0), crate::AppendOrigin::Client)
        .unwrap();
    seal(&other);
    bench.sim.disk.limit_space(0);

    let syncer = syncer(&bench);
    syncer.request_sync(&other);
    syncer.request_sync(&bench.log);
    syncer.stop();
    assert_eq!(recorder.durable.load(Ordering::Acquire), 1);
    assert!(!recorder.failed());

    let starved = syncer.shared.blocked_syncs.lock();
    let waiting: Vec<&Path> = starved.values().map(|starved| starved.log.dir()).collect();
    assert_eq!(
        waiting,
        [other.dir()],
        "only the other log has to wait for room"
    );
}

/// Otherwise producers would wait forever for an answer.
#[test]
fn a_syncer_does_not_start_without_all_its_threads() {
    let names = ["commit", "checkpoint", "sync-0"];
    for (missing, name) in names.into_iter().enumerate() {
        let bench = Bench::new(LogConfig::default());
        let ended = Arc::new(Mutex::new(Vec::new()));
        let mut started = 0;
        let without = Syncer::start_with(bench.dir, AtOnce, |name, work| {
            if started == missing {
                return Err(io::Error::from_raw_os_error(11));
            }
            started += 1;
            let ended = ended.clone();
            let work = move || {
                work();
                ended.lock().push(name);
            };
            env::Supervisor::default().spawn_thread("test".to_owned(), work)
        });
        let error = without.unwrap_err();
        assert_eq!(error.name, name);
        assert_eq!(
            ended.lock().len(),
            missing,
            "the threads that did start have ended"
        );
    }
}

/// A disk completes more syncs per second if it gets many at a time.
#[test]
fn many_segments_are_synced_at_the_same_time() {
    let bench = Bench::new(LogConfig::default());
    let large = bench
        .builder(&["a".repeat(PARTITION_BYTES_MAX + 1).as_str()])
        .build()
        .unwrap();
    let syncer = syncer(&bench);
    bench.sim.disk.stall_syncs(true);

    let recorders: Vec<Arc<Recorder>> = (1..=i32::try_from(2 * SYNC_THREADS_MAX).unwrap())
        .map(|partition| {
            let log = bench
                .dir
                .open_log("t", partition, TOPIC, LogConfig::default())
                .unwrap();
            let recorder = Recorder::of(&log);
            log.append_as_leader(&large, records::LeaderEpoch(0), crate::AppendOrigin::Client)
                .unwrap();
            // Queued directly, because the stalled disk would hold up the committer too.
            syncer.shared.queue_segment_sync(log);
            recorder
        })
        .collect();

    let helpers = syncer.shared.extra_threads.lock().len();
    bench.sim.disk.stall_syncs(false);
    syncer.stop();
    assert_eq!(
        helpers,
        SYNC_THREADS_MAX - 1,
        "threads in addition to the first"
    );
    assert!(
        recorders
            .iter()
            .all(|recorder| recorder.durable.load(Ordering::Acquire) == 1)
    );
}

#[test]
fn repeated_checkpoint_failures_are_reported_once() {
    errors::listen();
    let bench = Bench::new(LogConfig::default());
    let syncer = syncer(&bench);
    for _ in 0..2 {
        bench.append(&["a"]);
        bench.sim.disk.limit_open_files(0);
        errors::take();
        for _ in 0..3 {
            syncer.shared.background.make_checkpoint(&bench.dir);
        }

        let said = errors::take();
        assert!(
            matches!(said.as_slice(), [one] if one.contains("a checkpoint failed")),
            "{said:?}"
        );

        bench.sim.disk.limit_open_files(100);
        syncer.shared.background.make_checkpoint(&bench.dir);
        assert!(errors::take().is_empty());
    }
}

#[test]
fn a_stop_returns_after_the_committer_has_panicked() {
    #[derive(Debug)]
    struct Panics;
    impl SyncNotifier for Panics {
        fn notify(&self, _: SyncResults) {
            panic!("planted");
        }
    }

    let bench = Bench::new(LogConfig::default());
    bench.append(&["a"]);
    let syncer = Syncer::start(bench.dir.clone(), Panics).unwrap();
    syncer.request_sync(&bench.log);

    let (stopped, has_stopped) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        syncer.stop();
        stopped.send(())
    });
    has_stopped
        .recv_timeout(std::time::Duration::from_secs(30))
        .expect("the stop hangs");
}
