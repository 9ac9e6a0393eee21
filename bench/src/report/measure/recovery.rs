//! Recovery: how long the service is unavailable when a broker is killed and restarted, or stopped
//! and restarted.
//!
//! Every partition contains data and was written to just before the kill, so that there is
//! something to recover. Everything that was acknowledged must be there after each start, otherwise
//! there is no result.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::drive::acknowledged;
use super::figures::Figures;
use super::partitions::{ends, make};
use super::sweep::{RECORD_BYTES, Sweep};
use super::{Session, milliseconds};
use crate::client::{Client, Frame, LONG_AGO};
use crate::machine::{self, now};
use crate::peers::{Kind, Peer, Prepared};
use crate::scenarios::TOPIC;
use crate::storage::Storage;

/// The number of records per batch when filling the logs.
const BATCH_RECORDS: u64 = 64;

/// Time limits for filling the logs and for the last write to each partition. Kafka's first write
/// to each of 10,000 partitions may take minutes. The share that was reached is part of the
/// results.
const FILLED_WITHIN: Duration = Duration::from_secs(120);
const TOUCHED_WITHIN: Duration = Duration::from_secs(20);

/// The time limit for a response from every partition.
const SERVED_WITHIN: Duration = Duration::from_secs(120);

impl Session {
    /// Fills the logs, kills and restarts the broker, then stops and restarts it.
    pub(super) fn recovery(
        &self,
        kind: Kind,
        storage: &Storage,
        partitions: u32,
        bytes: u64,
    ) -> Result<Figures> {
        let dir = storage.path().join("broker");
        let peer = Peer::start(&self.programs, kind, &dir, &[])?;
        // Use each broker's defaults, so that the result matches what users experience.
        make(&peer, partitions, &[])?;
        let mut logs = Sweep::new(&peer, partitions)?;
        let each = (bytes / u64::from(partitions) / RECORD_BYTES).max(1);
        let began = now();
        let mut left = each;
        while left > 0 && began.elapsed() < FILLED_WITHIN {
            let records = left.min(BATCH_RECORDS);
            logs.write(records, FILLED_WITHIN.saturating_sub(began.elapsed()))?;
            left -= records;
        }
        let filled = logs.records();
        // Pending writes of the kernel would disturb the start.
        machine::sync_disk(storage.path())?;
        logs.write(1, TOUCHED_WITHIN)?;
        let mut figures = Figures::new();
        let mut put = |name: &str, value: f64| figures.insert(name.to_owned(), value);
        let wanted = u64::from(partitions) * each;
        put("filled_share", ratio(filled, wanted));
        put("log_mb", ratio(filled * RECORD_BYTES, 1_000_000));
        put("touched_partitions", ratio(logs.records() - filled, 1));
        peer.kill();

        let (peer, times) = self.served(kind, storage, &logs)?;
        put("killed_listening_ms", times.listening);
        put("killed_first_ack_ms", times.first_ack);
        put("killed_all_ms", times.all);
        logs.ends = ends(&peer, partitions, SERVED_WITHIN)?;
        let began = now();
        peer.stop()?;
        put("stop_ms", milliseconds(began.elapsed()));

        let (peer, times) = self.served(kind, storage, &logs)?;
        put("clean_listening_ms", times.listening);
        put("clean_first_ack_ms", times.first_ack);
        put("clean_all_ms", times.all);
        peer.stop()?;
        Ok(figures)
    }

    /// Restarts the broker on its existing data, and compares its records with those it
    /// acknowledged.
    fn served(&self, kind: Kind, storage: &Storage, logs: &Sweep) -> Result<(Peer, Times)> {
        let prepared = Prepared::new(&self.programs, kind, &storage.path().join("broker"), &[])?;
        // Use a partition in the middle, which no broker prepares first by chance.
        let partition = i32::try_from(logs.ends.len() / 2)?;
        let frame = Frame::produce_to(TOPIC, partition..partition + 1, 1, 1000, LONG_AGO)?;
        machine::wait_until_idle(self.options.idle_share, self.options.idle_wait)?;

        let began = now();
        let mut peer = prepared.spawn()?;
        // Do not pin the process. On a user's machine, a broker starts with all cores.
        peer.ready()?;

        let listening = milliseconds(began.elapsed());
        acknowledged(&mut Client::connect(peer.address)?, &frame)?;
        let first_ack = milliseconds(began.elapsed());
        let count = u32::try_from(logs.ends.len())?;
        let found = ends(&peer, count, SERVED_WITHIN)?;
        let all = milliseconds(began.elapsed());

        for (index, (found, acknowledged)) in found.iter().zip(&logs.ends).enumerate() {
            let written_here = i64::from(usize::try_from(partition)? == index);
            ensure!(
                *found == acknowledged + written_here,
                "partition {index} has {found} records, but acknowledged {acknowledged} before the \
                 restart and {written_here} after it"
            );
        }
        Ok((peer, Times { listening, first_ack, all }))
    }
}

/// Milliseconds since the start of the process.
#[derive(Clone, Copy, Debug)]
struct Times {
    listening: f64,
    first_ack: f64,
    all: f64,
}

#[expect(clippy::cast_precision_loss, reason = "counts and sizes are far below 2^53")]
fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
