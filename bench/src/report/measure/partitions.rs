//! From one partition to a hundred thousand: the cost of creating them, of keeping them, and of
//! writing to all of them.
//!
//! All partitions belong to one topic, which grows by a thousand at a time, because Kafka accepts
//! at most 10,000 records per admin request. A partition counts as created once it returns its end
//! offset.

use std::time::Duration;

use anyhow::{Context, Result};
use walser_bench::topics::Control;
use walser_bench::{BenchError, Outcome, Workload};

use super::drive::{Used, generate, settings};
use super::figures::{Figures, add_footprint, figures};
use super::sweep::Sweep;
use super::{COMPILE_SECONDS, Limits, Session};
use crate::client::Client;
use crate::machine::{self, now, pause};
use crate::peers::{Kind, Peer};
use crate::scenarios::{Scenario, TOPIC};
use crate::storage::Storage;
use crate::usage::{self, CpuClock, Footprint};

/// The number of partitions per request.
const STEP: u32 = 1_000;

/// The time limit for creating all partitions.
const CREATED_WITHIN: Duration = Duration::from_secs(300);

/// How long a process is left idle before its memory is read and while its idle CPU time is
/// measured.
const REST_SECONDS_MAX: f64 = 3.0;

/// From this number of partitions on, the memory per partition exceeds the noise of the allocator.
const COUNT_FOR_MEMORY: u32 = 100;

/// The time limit for the first write to each partition. Kafka maps a 10 MB index for each.
const TOUCHED_WITHIN: Duration = Duration::from_secs(30);

/// Keep the warm-up short, because unsynced data fills the memory of the machine.
const LEAD_SECONDS: f64 = 0.5;

/// The figures kept from the run in which each batch is synced before its acknowledgement.
const SYNCED: [&str; 3] = ["mb_per_second", "ack_p50_us", "ack_p99_us"];

impl Session {
    /// Measures one process empty, with idle partitions, and while all partitions are written to.
    #[expect(clippy::cast_precision_loss, reason = "counts of partitions are small")]
    pub(super) fn partitions(
        &self,
        kind: Kind,
        storage: &Storage,
        scenario: &Scenario,
        count: u32,
        load: &Workload,
    ) -> Result<(Figures, Limits)> {
        let peer = Peer::start(&self.programs, kind, &storage.path().join("broker"), &[])?;
        let rest = Duration::from_secs_f64(self.options.seconds.clamp(1.0, REST_SECONDS_MAX));
        pause(rest);
        let empty = usage::footprint(peer.pid())?;

        let began = now();
        // Walser's topic starts with the default, in which each batch is synced.
        make(&peer, count, settings(kind, kind == Kind::Walser))?;
        let created = began.elapsed();
        let mut others = Figures::new();
        let mut put = |name: &str, value: f64| others.insert(name.to_owned(), value);
        put("create_ms", created.as_secs_f64() * 1e3 / f64::from(count));
        put("empty_rss_mb", empty.rss_mb);
        pause(rest);
        let cpu = CpuClock::read(peer.pid())?;
        let began = now();
        pause(rest);
        let used = CpuClock::read(peer.pid())?.since(&cpu);
        put("rest_core_share", used.seconds / began.elapsed().as_secs_f64());
        let resting = usage::footprint(peer.pid())?;
        let one = |now: &Footprint| (now.rss_mb - empty.rss_mb) * 1e3 / f64::from(count);
        if count >= COUNT_FOR_MEMORY {
            put("rest_kb_per_partition", one(&resting));
        }

        let mut sweep = Sweep::new(&peer, count)?;
        sweep.write(1, TOUCHED_WITHIN)?;
        put("touched_share", sweep.records() as f64 / f64::from(count));
        if kind == Kind::Kafka {
            // Use all cores. On a single slow core, the JVM would need much longer to compile the
            // code.
            self.run_unmeasured(&peer, load, 3.0 * COMPILE_SECONDS);
        }
        peer.pin()?;
        let load = Workload {
            seconds: self.options.seconds.min(scenario.seconds_max),
            warm_up_seconds: LEAD_SECONDS,
            ..load.clone()
        };
        if kind == Kind::Walser {
            let (outcome, used) =
                self.over_all(&peer, storage, &load).context("with each batch synced")?;
            let synced = figures(&outcome, &used);
            for name in SYNCED {
                let value = synced.get(name).context("nothing was acknowledged")?;
                put(&format!("synced_{name}"), *value);
            }
            Client::connect(peer.address)?.set_topic(TOPIC, "durability", "relaxed")?;
        }
        let (outcome, used) = self.over_all(&peer, storage, &load).context("without syncs")?;
        pause(rest);
        let written = usage::footprint(peer.pid())?;
        if count >= COUNT_FOR_MEMORY {
            put("written_kb_per_partition", one(&written));
        }
        let mut all = figures(&outcome, &used);
        add_footprint(&mut all, "rest_", &resting);
        add_footprint(&mut all, "written_", &written);
        all.extend(others);
        let generator = outcome.generator;
        Ok((all, Limits { generator: generator.was_limit, rate: generator.saturated }))
    }

    /// Writes to all partitions in turn.
    fn over_all(&self, peer: &Peer, storage: &Storage, load: &Workload) -> Result<(Outcome, Used)> {
        // Pending writes of the kernel would disturb the measurement.
        machine::sync_disk(storage.path())?;
        generate(load, peer).context("produce over all partitions")
    }
}

/// Creates the topic with `count` partitions, and waits until each of them responds.
pub(super) fn make(peer: &Peer, count: u32, settings: &[(&str, &str)]) -> Result<()> {
    let mut client = Client::connect(peer.address)?;
    let mut made = count.min(STEP);
    client.create_topic(TOPIC, i32::try_from(made)?, settings)?;
    while made < count {
        made = (made + STEP).min(count);
        client.grow_topic(TOPIC, i32::try_from(made)?)?;
    }
    ends(peer, count, CREATED_WITHIN).map(drop)
}

/// Waits until all partitions respond, and returns their end offsets.
pub(super) fn ends(peer: &Peer, count: u32, within: Duration) -> Result<Vec<i64>> {
    let began = now();
    let mut control = Control::connect(peer.address)?;
    loop {
        match control.high_watermarks(TOPIC, count) {
            Ok(found) => return Ok(found),
            // There is no leader yet, or the topic does not exist yet.
            Err(BenchError::Protocol(_)) if began.elapsed() < within => {
                pause(Duration::from_millis(1));
            }
            Err(error) => {
                return Err(error).with_context(|| {
                    format!("not all of the {count} partitions responded within {within:?}")
                });
            }
        }
    }
}
