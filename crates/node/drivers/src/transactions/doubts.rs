//! Keeps two transactions of a producer apart when a recovery has lost what lay between them.
//!
//! Clients before version 2 use one epoch for many transactions, so only markers separate them. A partition that has lost a marker
//! would join two transactions. A coordinator that has lost the end of one would commit the next with the old marker.

use std::sync::Arc;

use records::{LeaderEpoch, ProducerId, Timestamp};
use replicas::TopicRef;
use replicas::asking::ask;
use replication::Partition;

use super::driver::Transactions;
use crate::asking::{ANSWER_WITHIN, DriverQuestion, Place, may_ask};
use crate::positions::last_loss;

impl Transactions {
    /// Whether the producer's open transaction began before the partition lost its end. It must get no further record, so its
    /// client aborts it.
    pub(super) fn is_open_across_loss(&self, partition: &Partition, producer: ProducerId) -> bool {
        let loss = last_loss(&self.node.image(), partition.id().topic_id, partition.id().index);
        let Some(log) = (loss > LeaderEpoch::ZERO).then(|| partition.open_log()).flatten() else {
            return false;
        };
        let is_older = |offset| log.epoch_of(offset).is_some_and(|it| it < loss);
        is_older(partition.last_stable())
            && log
                .active_producers()
                .iter()
                .any(|it| it.producer_id == producer && it.txn_start.is_some_and(is_older))
    }

    /// Sorts partitions into those with a marker of the producer from this time on, those without, and those that cannot tell yet.
    pub(super) async fn sort_by_marker(
        &self,
        places: Vec<Place>,
        producer: ProducerId,
        since: Timestamp,
    ) -> [Vec<Place>; 3] {
        let (image, [mut marked, mut unmarked, mut unknown]) =
            (self.node.image(), <[Vec<Place>; 3]>::default());
        for place in places {
            let known = image.topic(&place.0).and_then(|it| it.partition(place.1));
            let is_marked = match known.filter(|_| may_ask(&image)).map(|it| it.leader) {
                None => Some(false),
                Some(None) => None,
                Some(Some(leader)) if leader == self.node.id => {
                    self.is_marked_here(&place, producer.0, since.0).await.ok()
                }
                Some(Some(leader)) => {
                    let question = DriverQuestion::MarkedSince(place.clone(), producer.0, since.0);
                    ask(&self.node.quorum, leader, &question, 10 * ANSWER_WITHIN).await.ok()
                }
            };
            match is_marked {
                Some(true) => marked.push(place),
                Some(false) => unmarked.push(place),
                None => unknown.push(place),
            }
        }
        [marked, unmarked, unknown]
    }

    /// The leader's side of that. Without an open transaction another marker does no harm, so the log is not searched.
    pub(crate) async fn is_marked_here(
        &self,
        (topic, number): &Place,
        producer: i64,
        since: i64,
    ) -> Result<bool, String> {
        let partition =
            self.replicas.topic(TopicRef::Name(topic)).and_then(|it| it.partition(*number));
        let partition: Arc<Partition> = partition.map_err(|error| error.to_string())?;
        let search = move || {
            let (log, producer) = (partition.log()?, ProducerId(producer));
            let is_open = log
                .active_producers()
                .iter()
                .any(|it| it.producer_id == producer && it.txn_start.is_some());
            if is_open { log.has_marker_since(producer, Timestamp(since)) } else { Ok(false) }
        };
        let found =
            self.replicas.cold_reads.run(search).await.map_err(|error| error.to_string())?;
        found.map_err(|error| error.to_string())
    }
}
