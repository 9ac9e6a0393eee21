//! Keeps two transactions of a producer apart when a recovery has lost what lay between them.
//!
//! Clients before version 2 use one epoch for many transactions, so only markers separate them. A partition that has lost a marker
//! would join two transactions. A coordinator that has lost the end of one would commit the next with the old marker.

use std::sync::Arc;

use coordinators::transactions::{EndRequest, Ending, TransactionError};
use log::{Log, LogError};
use records::{LeaderEpoch, Offset, ProducerId, Timestamp};
use replicas::TopicRef;
use replicas::asking::ask;
use replication::Partition;

use super::driver::Transactions;
use crate::asking::{ANSWER_WITHIN, Doubt, DriverQuestion, Place, may_ask};
use crate::positions::forced_epoch;

/// A client may stamp a record so long before its transaction begins.
const LINGER_MS: i64 = 1_000;

/// What a partition needs to end a transaction.
pub(super) enum Need {
    /// The marker of its outcome.
    Outcome,
    /// It has lost this transaction whole, and the abort marker of the one that is still open.
    Abort,
    /// It has the marker.
    Nothing,
}

impl Transactions {
    /// Whether the producer's open transaction began before an unclean election of the partition. It must get no further
    /// record and no commit, so its client aborts it.
    pub(super) fn is_open_across_loss(&self, partition: &Partition, producer: ProducerId) -> bool {
        let loss = forced_epoch(&self.node.image(), partition.id().topic_id, partition.id().index);
        let Some(log) = (loss > LeaderEpoch::ZERO).then(|| partition.open_log()).flatten() else {
            return false;
        };
        is_older(&log, partition.last_stable(), loss)
            && open_since(&log, producer).is_some_and(|it| is_older(&log, it, loss))
    }

    /// Refuses the commit of a transaction for which that holds in any partition.
    pub(super) async fn check_commit(&self, request: &EndRequest) -> Result<(), TransactionError> {
        let (image, id, mut recovered) = (self.node.image(), &request.transactional_id, Vec::new());
        let was_recovered = |(topic, number): &&Place| {
            image.topic(topic).is_some_and(|it| forced_epoch(&image, it.id, *number).0 > 0)
        };
        if let Some(shard) = self.coordinator.shard_of(id) {
            shard.look(|it| {
                recovered.extend(it.shard.open_partitions(id).filter(was_recovered).cloned());
            });
        }
        for place in recovered {
            match Box::pin(self.ask_leader(&place, request.producer.id, Doubt::OpenAcrossLoss))
                .await
            {
                Some(false) => {}
                // Clients abort after this error, and go on with a new epoch.
                Some(true) => return Err(TransactionError::InvalidProducerIdMapping),
                None => return Err(TransactionError::ConcurrentTransactions),
            }
        }
        Ok(())
    }

    /// The marker that a partition needs for an ending. `None` if it cannot tell yet.
    pub(super) async fn need_of(&self, ending: &Ending, place: &Place) -> Option<Need> {
        let ask = |doubt| Box::pin(self.ask_leader(place, ending.producer_id, doubt));
        if let Some(since) = ending.unless_marked_since
            && ask(Doubt::MarkedSince(since.0)).await?
        {
            return Some(Need::Nothing);
        }
        let image = self.node.image();
        if ending.committed
            && let Some(partition) = image.topic(&place.0).and_then(|it| it.partition(place.1))
            && (partition.leader.is_none() || partition.safety.forced_epoch().0 > 0)
            && ask(doubt_about(ending, place)).await?
        {
            return Some(Need::Abort);
        }
        Some(Need::Outcome)
    }

    /// `None` if no leader answers. A deleted partition has no doubts, and neither has an earlier release.
    async fn ask_leader(&self, place: &Place, producer: ProducerId, doubt: Doubt) -> Option<bool> {
        let image = self.node.image();
        let known = image.topic(&place.0).and_then(|it| it.partition(place.1));
        let Some(partition) = known.filter(|_| may_ask(&image)) else { return Some(false) };
        if partition.leader? == self.node.id {
            return self.answer_doubt(place, producer, doubt).await.ok();
        }
        let question = DriverQuestion::Transaction(place.clone(), producer.0, doubt);
        ask(&self.node.quorum, partition.leader?, &question, ANSWER_WITHIN).await.ok()
    }

    /// The leader's side of that.
    pub(crate) async fn answer_doubt(
        &self,
        (topic, number): &Place,
        producer: ProducerId,
        doubt: Doubt,
    ) -> Result<bool, String> {
        let partition =
            self.replicas.topic(TopicRef::Name(topic)).and_then(|it| it.partition(*number));
        let partition: Arc<Partition> = partition.map_err(|error| error.to_string())?;
        let loss = forced_epoch(&self.node.image(), partition.id().topic_id, *number);
        let search = move || {
            let log = partition.log()?;
            match (open_since(&log, producer), doubt) {
                // Another marker does no harm then.
                (None, _) => Ok(false),
                (Some(start), Doubt::OpenAcrossLoss) => Ok(is_older(&log, start, loss)),
                (Some(_), Doubt::MarkedSince(ms)) => log.has_marker_since(producer, Timestamp(ms)),
                (Some(start), Doubt::EarlierThan(epoch, aborted)) => {
                    Ok(is_older(&log, start, loss) && is_earlier(&log, (producer, epoch), aborted)?)
                }
            }
        };
        let found =
            self.replicas.cold_reads.run(search).await.map_err(|error| error.to_string())?;
        found.map_err(|error| error.to_string())
    }
}

fn doubt_about(ending: &Ending, place: &Place) -> Doubt {
    if ending.version >= 2 {
        return Doubt::EarlierThan(ending.epoch.0 - 1, None);
    }
    let at = ending.earlier_aborts.binary_search_by_key(&place, |it| &it.0).ok();
    Doubt::EarlierThan(ending.epoch.0, at.map(|at| ending.earlier_aborts[at].1.map(|it| it.0)))
}

/// See [`Doubt::EarlierThan`].
fn is_earlier(
    log: &Log,
    (producer, epoch): (ProducerId, i16),
    aborted: Option<[i64; 2]>,
) -> Result<bool, LogError> {
    let all = log.active_producers();
    let Some(open) = all.iter().find(|it| it.producer_id == producer) else { return Ok(false) };
    let Some([began, ended]) = aborted.filter(|_| open.epoch.0 == epoch) else {
        return Ok(open.epoch.0 < epoch);
    };
    // A missing marker alone proves nothing: the log may have deleted it, or its clock may be slow.
    // The middle is furthest from the markers on both sides, which other clocks have stamped.
    Ok((began - LINGER_MS..=ended).contains(&open.last_timestamp.0)
        && !log.has_marker_since(producer, Timestamp(began.midpoint(ended)))?)
}

/// The first offset of a producer's open transaction.
fn open_since(log: &Log, producer: ProducerId) -> Option<Offset> {
    log.active_producers().iter().find(|it| it.producer_id == producer)?.txn_start
}

fn is_older(log: &Log, offset: Offset, epoch: LeaderEpoch) -> bool {
    log.epoch_of(offset).is_some_and(|it| it < epoch)
}
