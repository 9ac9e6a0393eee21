//! Shared by the unit tests of this crate: a simulated machine with one log.

use std::path::Path;
use std::sync::Arc;

use env::sim::Sim;
use records::{Batch, BatchBuilder, BatchHeader, Codec, LeaderEpoch, Offset, Timestamp, batches};
use uuid::Uuid;

use crate::append::AppendInfo;
use crate::config::LogConfig;
use crate::error::AppendError;
use crate::log::Log;
use crate::log_dir::LogDir;
use crate::sync::{SyncNotifier, SyncResults};
use crate::validate::AppendOrigin;

/// Notifies the listeners immediately, on the calling thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AtOnce;

impl SyncNotifier for AtOnce {
    fn notify(&self, results: SyncResults) {
        results.notify_listeners();
    }
}

pub(crate) struct Bench {
    pub sim: Sim,
    pub dir: Arc<LogDir>,
    pub log: Arc<Log>,
}

pub(crate) const TOPIC: Uuid = Uuid::from_u128(77);

/// Appends a client's batch in a test. If it begins a transaction, acts as if the coordinator had
/// verified it.
pub(crate) fn produce(
    log: &Log,
    bytes: &[u8],
    epoch: LeaderEpoch,
) -> Result<AppendInfo, AppendError> {
    let header = BatchHeader::parse(bytes).ok();
    let header = header.filter(|header| header.attributes.is_transactional());
    let producer = header.and_then(|header| Some((header.producer_id?, header.producer_epoch)));
    let verification = match producer {
        Some((id, epoch)) => log.start_verification(id, epoch)?,
        None => None,
    };
    log.append_as_leader(
        bytes,
        epoch,
        verification.map_or(AppendOrigin::Client, AppendOrigin::Transaction),
    )
}

impl Bench {
    pub fn new(config: LogConfig) -> Bench {
        Bench::on(Sim::new(1), config)
    }

    pub fn on(sim: Sim, config: LogConfig) -> Bench {
        let dir = Arc::new(LogDir::open(&sim.env(), Path::new("/data"), 1).unwrap());
        let log = dir.open_log("t", 0, TOPIC, config).unwrap();
        Bench { sim, dir, log }
    }

    pub fn now(&self) -> Timestamp {
        Timestamp(self.sim.env().clock.wall_ms())
    }

    pub fn builder(&self, values: &[&str]) -> BatchBuilder {
        let mut builder = BatchBuilder::new(Codec::None);
        for value in values {
            builder.push(self.now(), Some(b"key"), Some(value.as_bytes()), &[]);
        }
        builder
    }

    pub fn produce(&self, bytes: &[u8]) -> Result<AppendInfo, AppendError> {
        produce(&self.log, bytes, LeaderEpoch(0))
    }

    pub fn append(&self, values: &[&str]) -> AppendInfo {
        self.produce(&self.builder(values).build().unwrap())
            .unwrap()
    }

    pub fn append_times(&self, times: usize, value: &str) {
        for _ in 0..times {
            self.append(&[value]);
        }
    }

    /// Appends a batch with the given base offset and leader epoch, as a follower.
    pub fn copy(
        &self,
        base_offset: i64,
        epoch: i32,
        values: &[&str],
    ) -> Result<AppendInfo, AppendError> {
        self.log
            .append_as_follower(&self.copied(base_offset, epoch, values))
    }

    /// A batch as a leader would send it to a follower.
    pub fn copied(&self, base_offset: i64, epoch: i32, values: &[&str]) -> Vec<u8> {
        let batch = self
            .builder(values)
            .base_offset(Offset(base_offset))
            .leader_epoch(LeaderEpoch(epoch));
        batch.build().unwrap().to_vec()
    }

    /// All batches of the log.
    pub fn bytes(&self) -> Vec<u8> {
        let slice = self
            .log
            .read(self.log.log_start(), Offset::MAX, usize::MAX)
            .unwrap();
        slice.load().unwrap().to_vec()
    }

    /// The values of all records in the log.
    pub fn values(&self) -> Vec<String> {
        let bytes = self.bytes();
        let mut values = Vec::new();
        for batch in batches(&bytes) {
            let batch: Batch<'_> = batch.unwrap();
            batch.check_crc().unwrap();
            let section = batch.uncompressed_records(1 << 20).unwrap();
            for record in batch.records(&section) {
                let value = record.unwrap().value.unwrap_or_default().to_vec();
                values.push(String::from_utf8(value).unwrap());
            }
        }
        values
    }
}
