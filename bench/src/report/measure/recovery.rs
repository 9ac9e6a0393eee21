//! Recovery: how long the service is unavailable when a broker is killed and restarted, or stopped
//! and restarted.
//!
//! Every partition contains data and was written to just before the kill, so that there is
//! something to recover. Everything that was acknowledged must be there after each start, otherwise
//! there is no result.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::load::send_until_acked;
use super::log_filler::{LogFiller, RECORD_BYTES};
use super::metrics::Metrics;
use super::partitions::{create_partitions, wait_for_end_offsets};
use super::{BenchmarkSession, milliseconds};
use crate::brokers::{BrokerProcess, PreparedBroker, Program};
use crate::client::{Client, Frame, OLD_TIMESTAMP};
use crate::machine::{self, now};
use crate::scenarios::TOPIC;
use crate::storage::Storage;

/// The number of records per batch when filling the logs.
const BATCH_RECORDS: u64 = 64;

/// Time limits for filling the logs and for the last write to each partition. Kafka's first write
/// to each of 10,000 partitions may take minutes. The share that was reached is part of the
/// results.
const FILL_TIMEOUT: Duration = Duration::from_secs(120);
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time limit for a response from every partition.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

impl BenchmarkSession {
    /// Measures how long a broker with `partitions` partitions and `bytes` of data takes to serve
    /// again, after a kill and after a clean stop.
    pub(super) fn measure_recovery(
        &self,
        program: Program,
        storage: &Storage,
        partitions: u32,
        bytes: u64,
    ) -> Result<Metrics> {
        let dir = storage.path().join("broker");
        let broker = BrokerProcess::start(&self.programs, program, &dir, &[])?;
        // Use each broker's defaults, so that the result matches what users experience.
        create_partitions(&broker, partitions, &[])?;
        let mut filler = LogFiller::new(&broker, partitions)?;
        let records_per_partition = (bytes / u64::from(partitions) / RECORD_BYTES).max(1);
        let started_at = now();
        let mut remaining_records = records_per_partition;
        while remaining_records > 0 && started_at.elapsed() < FILL_TIMEOUT {
            let records = remaining_records.min(BATCH_RECORDS);
            filler.write(records, FILL_TIMEOUT.saturating_sub(started_at.elapsed()))?;
            remaining_records -= records;
        }
        let filled_records = filler.records();
        // Pending writes of the kernel would disturb the start.
        machine::sync_disk(storage.path())?;
        // Each partition gets a fresh write, so that there is something to recover.
        filler.write(1, LAST_WRITE_TIMEOUT)?;
        let mut metrics = Metrics::new();
        let mut put = |name: &str, value: f64| metrics.insert(name.to_owned(), value);
        let target_records = u64::from(partitions) * records_per_partition;
        put("filled_share", ratio(filled_records, target_records));
        put("log_mb", ratio(filled_records * RECORD_BYTES, 1_000_000));
        put(
            "touched_partitions",
            ratio(filler.records() - filled_records, 1),
        );
        broker.kill();

        let (broker, times) = self.restart_and_verify(program, storage, &filler)?;
        put("killed_listening_ms", times.listening);
        put("killed_first_ack_ms", times.first_ack);
        put("killed_all_ms", times.all_partitions);
        // The restart has written one more record.
        filler.end_offsets = wait_for_end_offsets(&broker, partitions, RECOVERY_TIMEOUT)?;
        let started_at = now();
        broker.stop()?;
        put("stop_ms", milliseconds(started_at.elapsed()));

        let (broker, times) = self.restart_and_verify(program, storage, &filler)?;
        put("clean_listening_ms", times.listening);
        put("clean_first_ack_ms", times.first_ack);
        put("clean_all_ms", times.all_partitions);
        broker.stop()?;
        Ok(metrics)
    }

    /// Restarts the broker on its existing data, and times its first connection, its first
    /// acknowledgement and the responses of all partitions. Fails unless each partition ends where
    /// `filler` had its last acknowledgement.
    fn restart_and_verify(
        &self,
        program: Program,
        storage: &Storage,
        filler: &LogFiller,
    ) -> Result<(BrokerProcess, StartupTimes)> {
        let prepared =
            PreparedBroker::new(&self.programs, program, &storage.path().join("broker"), &[])?;
        // Use a partition in the middle, which no broker prepares first by chance.
        let partition = i32::try_from(filler.end_offsets.len() / 2)?;
        let frame = Frame::produce_to(TOPIC, partition..partition + 1, 1, 1000, OLD_TIMESTAMP)?;
        machine::wait_until_idle(self.options.idle_share, self.options.idle_wait)?;

        let started_at = now();
        let mut broker = prepared.spawn()?;
        // Do not pin the process. On a user's machine, a broker starts with all cores.
        broker.wait_until_listening()?;

        let listening = milliseconds(started_at.elapsed());
        send_until_acked(&mut Client::connect(broker.address)?, &frame)?;
        let first_ack = milliseconds(started_at.elapsed());
        let count = u32::try_from(filler.end_offsets.len())?;
        let end_offset = wait_for_end_offsets(&broker, count, RECOVERY_TIMEOUT)?;
        let all = milliseconds(started_at.elapsed());

        for (index, (end_offset, acknowledged)) in
            end_offset.iter().zip(&filler.end_offsets).enumerate()
        {
            let written_here = i64::from(usize::try_from(partition)? == index);
            ensure!(
                *end_offset == acknowledged + written_here,
                "partition {index} has {end_offset} records, but acknowledged {acknowledged} before the \
                 restart and {written_here} after it"
            );
        }
        Ok((
            broker,
            StartupTimes {
                listening,
                first_ack,
                all_partitions: all,
            },
        ))
    }
}

/// Milliseconds since the start of the process.
#[derive(Clone, Copy, Debug)]
struct StartupTimes {
    listening: f64,
    first_ack: f64,
    all_partitions: f64,
}

#[expect(
    clippy::cast_precision_loss,
    reason = "counts and sizes are far below 2^53"
)]
fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
