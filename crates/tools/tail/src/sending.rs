//! Sends lines as records, and leaves out those that the broker rejects.

use client::{ClientError, NewRecord, Producer};
use wire::ErrorCode;

/// How much of its record a line decides.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LineFormat {
    /// Only the key and the value.
    Plain,
    /// All fields, such as the timestamp.
    Json,
}

/// What the user should hear of.
#[derive(Clone, Copy)]
pub enum Notice<'a> {
    /// A line is left out, for this reason.
    LineSkipped(&'a str),
    /// The cluster has not acknowledged the last lines for some seconds.
    AwaitingAcknowledgements,
}

/// Where lines go, and how they become records.
pub struct LineSender<'a> {
    /// It should retry through any outage, because the lines wait in their file.
    pub producer: &'a Producer,
    /// Converts a line, or says why it is invalid.
    pub to_record: &'a dyn Fn(Vec<u8>) -> Result<NewRecord, String>,
    /// What `to_record` takes from a line.
    pub format: LineFormat,
    /// The partition that `to_record` gives to the lines that name none.
    pub default_partition: Option<i32>,
    /// Tells the user.
    pub notify: &'a dyn Fn(Notice<'_>),
}

impl LineSender<'_> {
    /// Sends lines as records, and returns how many were acknowledged. Skips an invalid or rejected
    /// line with a notice, because it would otherwise stop every restart too.
    pub(crate) async fn send(&self, lines: Vec<Vec<u8>>) -> Result<u64, ClientError> {
        let warn_skipped = |reason: &str| (self.notify)(Notice::LineSkipped(reason));
        let records = lines
            .into_iter()
            .map(self.to_record)
            .filter_map(|record| record.map_err(|reason| warn_skipped(&reason)).ok())
            .collect();
        let mut count = 0;
        let mut batches = Vec::<Vec<NewRecord>>::from([records]);
        while let Some(batch) = batches.pop() {
            let mut deliveries = Vec::with_capacity(batch.len());
            for record in &batch {
                deliveries.push(self.producer.send(record.clone()).await);
            }

            // Each delivery has its own outcome.
            let _ = self.producer.flush().await;
            let is_single_record = batch.len() == 1;
            let mut rejected = Vec::new();
            for (record, delivery) in batch.into_iter().zip(deliveries) {
                match async { delivery?.wait().await }.await {
                    Ok(_) => count += 1,
                    Err(error) if !self.is_caused_by_line(&error) => return Err(error),
                    Err(error) if is_single_record => warn_skipped(&error.to_string()),
                    Err(_) => rejected.push(record),
                }
            }

            // The broker rejects a whole batch. Halving finds the line that caused it.
            let second_half = rejected.split_off(rejected.len() / 2);
            batches.extend(
                [second_half, rejected]
                    .into_iter()
                    .filter(|half| !half.is_empty()),
            );
        }
        Ok(count)
    }

    /// Whether `error` is caused by the content of single lines, so that skipping them helps.
    fn is_caused_by_line(&self, error: &ClientError) -> bool {
        use ErrorCode::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
        match error {
            ClientError::RecordTooLarge { .. } => true,
            // The default partition is wrong for every line. One from a line's JSON is wrong for
            // that line alone.
            ClientError::UnknownPartition { partition, .. } => {
                self.default_partition != Some(*partition)
            }
            // With plain lines, an invalid record means that all are invalid in the same way, such
            // as by lacking a key.
            _ => error.code().is_some_and(|code| {
                matches!(code, MessageTooLarge | RecordListTooLarge)
                    || (self.format == LineFormat::Json
                        && matches!(code, InvalidRecord | InvalidTimestamp))
            }),
        }
    }
}
