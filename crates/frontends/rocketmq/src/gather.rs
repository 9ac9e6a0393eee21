//! Joins the messages that reach a partition at the same moment into one batch.
//!
//! Clients send each message in its own call. One batch for several saves writes here, and work for every follower
//! and reader. No timer is involved: the first message waits only for the tasks that are ready to run.

use std::collections::HashMap;
use std::sync::Arc;

use broker::append::{Acknowledgement, Acks, Appended, append};
use broker::{Partition, TopicId};
use bytes::Bytes;
use parking_lot::Mutex;
use records::{Batch, BatchBuilder, Codec, Offset, Record};
use tokio::sync::oneshot;

use crate::status::{Result, unavailable};

/// For a larger message, the copy costs more than the write.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// A consumer reads a whole batch for one retry, so batches stay small.
const MESSAGES_MAX: usize = 32;

/// The offset of a message, and the wait for its replicas.
type Written = Result<(Offset, Acknowledgement)>;

type Waiting = (Bytes, oneshot::Sender<Written>);

/// The messages that wait, by topic and partition. Invariant: each list has one [`Turn`].
#[derive(Default)]
pub(crate) struct Gatherer(Mutex<HashMap<(TopicId, i32), Vec<Waiting>>>);

impl Gatherer {
    /// Like [`write`], but together with others. It may still happen after it is cancelled.
    pub(crate) async fn write(&self, partition: &Arc<Partition>, batch: Bytes) -> Written {
        if batch.len() > MESSAGE_BYTES_MAX {
            return write(partition, &batch);
        }
        let (sender, written) = oneshot::channel();
        if let Some(_turn) = self.add(partition, (batch, sender)) {
            tokio::task::yield_now().await;
        }
        written.await.map_err(unavailable)?
    }

    fn add<'a>(&'a self, partition: &'a Arc<Partition>, message: Waiting) -> Option<Turn<'a>> {
        let mut lists = self.0.lock();
        let list = lists.entry(key(partition)).or_default();
        list.push(message);
        (list.len() == 1).then(|| Turn(self, partition))
    }
}

/// Writes a list when it is dropped, so the other calls go on if the first one is cancelled.
struct Turn<'a>(&'a Gatherer, &'a Arc<Partition>);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let Turn(Gatherer(lists), partition) = *self;
        let mut list = lists.lock().remove(&key(partition)).unwrap_or_default().into_iter();
        while let Some(some) = list.as_slice().chunks(MESSAGES_MAX).next() {
            let count = some.len();
            let joined = join(some).and_then(|it| append(partition, &it, Acks::All, None).ok());
            for (delta, (batch, sender)) in (0..).zip(list.by_ref().take(count)) {
                let _ = sender.send(match &joined {
                    Some(appended) => Ok(written(partition, appended, delta)),
                    // A refusal may be the fault of one message, or of their sum.
                    None => write(partition, &batch),
                });
            }
        }
    }
}

/// Appends a batch at once.
pub(crate) fn write(partition: &Arc<Partition>, batch: &[u8]) -> Written {
    Ok(written(partition, &append(partition, batch, Acks::All, None)?, 0))
}

fn written(
    partition: &Arc<Partition>,
    appended: &Appended,
    delta: i64,
) -> (Offset, Acknowledgement) {
    let Appended { acknowledged_at, epoch, .. } = *appended;
    let wait = Acknowledgement::of(partition.clone(), acknowledged_at, epoch, Acks::All);
    (appended.info.first.plus(delta), wait)
}

/// `None` unless there are several batches, each with one plain record.
fn join(messages: &[Waiting]) -> Option<Bytes> {
    let mut joined = (messages.len() > 1).then(|| BatchBuilder::new(Codec::None))?;
    for (offset_delta, (bytes, _)) in (0..).zip(messages) {
        let batch = Batch::parse(bytes).ok()?;
        if batch.header.record_count != 1 || batch.header.codec() != Codec::None {
            return None;
        }
        let record = batch.records(batch.record_section()).next()?.ok()?;
        joined.push_record(record.timestamp(&batch.header), &Record { offset_delta, ..record });
    }
    joined.build().ok()
}

fn key(partition: &Partition) -> (TopicId, i32) {
    (partition.id().topic_id, partition.id().index)
}
