//! The sequences of a stream whose removal was confirmed. No later get may return one of them.

use anyhow::Result;
use parking_lot::Mutex;
use serde_json::json;

use super::api::Connection;
use crate::random;

/// After a long run, a get for each removal would outlast the time that clients have to finish.
const RECENT_REMOVALS_MAX: usize = 200;

pub(super) struct RemovedMessages {
    stream_name: &'static str,
    sequences: Mutex<Vec<u64>>,
}

impl RemovedMessages {
    pub(super) fn new(stream_name: &'static str) -> RemovedMessages {
        RemovedMessages {
            stream_name,
            sequences: Mutex::default(),
        }
    }

    pub(super) fn record(&self, sequence: u64) {
        self.sequences.lock().push(sequence);
    }

    /// Checks the latest removal, which a failover is most likely to lose, or a random one.
    pub(super) async fn check_one(&self, connection: &mut Connection) -> Result<()> {
        let count = self.sequences.lock().len();
        if count == 0 {
            return Ok(());
        }
        let index = random::pick(&[count - 1, random::below(count)]);
        let sequence = self.sequences.lock()[index];
        self.check(connection, sequence).await
    }

    pub(super) async fn check_recent(&self, connection: &mut Connection) -> Result<()> {
        let sequences = self.sequences.lock().clone();
        for sequence in sequences.into_iter().rev().take(RECENT_REMOVALS_MAX) {
            self.check(connection, sequence).await?;
        }
        Ok(())
    }

    async fn check(&self, connection: &mut Connection, sequence: u64) -> Result<()> {
        let query = json!({"seq": sequence});
        let message = connection.get(self.stream_name, &query).await?;
        assert!(
            message.is_none(),
            "{} returns the removed sequence {sequence}",
            self.stream_name
        );
        Ok(())
    }
}
