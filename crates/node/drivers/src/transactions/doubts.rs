//! Keeps two transactions of a producer apart when a recovery has lost what lay between them.
//!
//! Clients before version 2 use one epoch for many transactions, so only markers separate them. A partition that has lost a marker
//! would join two transactions. A coordinator that has lost the end of one would commit the next with the old marker.
//!
//! So their commits record where the transaction starts in each partition. After a recovery, a marker commits only the transaction
//! that starts there. No clock takes part.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinators::transactions::{EndRequest, Ending, Start, TransactionError};
use env::clock::Deadline;
use futures_util::future::join_all;
use log::Log;
use metadata::NodeId;
use records::{LeaderEpoch, Offset, ProducerId};
use replicas::TopicRef;
use replicas::asking::{encode, read_answer};
use replication::Partition;

use super::driver::Transactions;
use crate::asking::{ANSWER_WITHIN, DriverQuestion, Open, Place, may_ask};
use crate::positions::forced_epoch;

/// A commit waits this long for the leaders of its partitions, which outlasts a failover. Then its client has to try again.
const LEADERS_WITHIN: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(20);

impl Transactions {
    /// Whether the producer's open transaction began before an unclean election of the partition. It must get no further
    /// record and no commit, so its client aborts it.
    pub(super) fn is_open_across_loss(&self, partition: &Partition, producer: ProducerId) -> bool {
        let loss = self.loss_of(partition);
        let log = (loss > LeaderEpoch::ZERO).then(|| partition.open_log()).flatten();
        log.and_then(|it| open_in(&it, producer, loss)).is_some_and(|it| it.is_across_loss)
    }

    /// Refuses the commit of a transaction for which that holds in any partition, and fills in where it starts.
    #[env::boxed]
    pub(super) async fn prepare_commit(
        &self,
        request: &mut EndRequest,
    ) -> Result<(), TransactionError> {
        let image = self.node.image();
        let id = &request.transactional_id;
        let mut places = Vec::new();
        let has_one_epoch = request.version < 2;
        let matters = |(topic, number): &&Place| {
            has_one_epoch
                || image.topic(topic).is_some_and(|it| forced_epoch(&image, it.id, *number).0 > 0)
        };

        // A shard that is still loading matches no transaction.
        let mut checked = (u64::MAX, records::Timestamp::NONE);
        let mut losses = 0;
        if let Some(shard) = self.coordinator.shard_of(id) {
            shard.look(|it| {
                checked = it.shard.mark_of(id);
                losses = it.shard.losses_of(id);
                places.extend(it.shard.open_partitions(id).filter(matters).cloned());
            });
        }

        request.checked = Some(checked);
        let until = Deadline::after(LEADERS_WITHIN);
        let open = loop {
            match self.ask_leaders(request.producer.id, &places).await {
                Some(open) => break open,
                None if until.has_passed() => return Err(TransactionError::ConcurrentTransactions),
                None => env::clock::sleep(ASK_EVERY).await,
            }
        };

        // A partition may have lost all records of the transaction, or its first ones.
        let has_new_loss =
            self.losses_in(&places).iter().map(|it| i64::from(it.1)).sum::<i64>() != losses;
        if has_new_loss || open.iter().any(|it| it.1.is_across_loss) {
            return Err(TransactionError::Abortable);
        }
        if has_one_epoch {
            request.starts = open.into_iter().map(|(place, it)| (place, it.start())).collect();
        }
        Ok(())
    }

    /// Whether a commit marker would commit another transaction of its producer in a partition. That one has lost its own
    /// outcome, so it gets an abort marker. `None` if no leader can tell yet.
    pub(super) async fn has_other_open(&self, ending: &Ending, place: &Place) -> Option<bool> {
        let image = self.node.image();
        let known = image.topic(&place.0).and_then(|it| it.partition(place.1));
        let may_have_lost =
            known.is_some_and(|it| it.leader.is_none() || it.safety.forced_epoch().0 > 0);
        if !ending.committed || !(may_have_lost || ending.may_be_over) {
            return Some(false);
        }

        let places = std::slice::from_ref(place);
        let open = Box::pin(self.ask_leaders(ending.producer_id, places)).await?;
        Some(open.first().is_some_and(|(_, open)| {
            let is_own = match ending.version {
                ..2 => ending.starts.get(place).is_some_and(|it| it.is(open.start())),
                _ => open.producer_epoch >= ending.epoch.0 - 1,
            };
            !is_own && (open.is_across_loss || ending.may_be_over)
        }))
    }

    /// What a producer has open in these partitions; `None` unless all their leaders answer. A deleted partition has nothing
    /// open, and an earlier release cannot be asked.
    async fn ask_leaders(
        &self,
        producer: ProducerId,
        places: &[Place],
    ) -> Option<Vec<(Place, Open)>> {
        let image = self.node.image();
        let mut by_leader = BTreeMap::<NodeId, Vec<Place>>::new();
        for place in places.iter().filter(|_| may_ask(&image)) {
            if let Some(partition) = image.topic(&place.0).and_then(|it| it.partition(place.1)) {
                by_leader.entry(partition.leader?).or_default().push(place.clone());
            }
        }

        let asking = by_leader.into_iter().map(async |(leader, places)| {
            let open: Vec<Option<Open>> = if leader == self.node.id {
                self.open_in_led(producer, &places).await.ok()?
            } else {
                let question = encode(&DriverQuestion::Transaction(producer.0, places.clone()));
                let asked = self.replicas.peers.question(leader, question);
                read_answer(&env::clock::timeout(ANSWER_WITHIN, asked).await?.ok()?).ok()?
            };
            Some(places.into_iter().zip(open).filter_map(|(place, it)| Some((place, it?))))
        });
        let answers: Option<Vec<_>> = join_all(Vec::from_iter(asking)).await.into_iter().collect();
        Some(answers?.into_iter().flatten().collect())
    }

    /// The leader's side of that.
    pub(crate) async fn open_in_led(
        &self,
        producer: ProducerId,
        places: &[Place],
    ) -> Result<Vec<Option<Open>>, String> {
        let mut all = Vec::with_capacity(places.len());
        for (topic, number) in places {
            let partition =
                self.replicas.topic(TopicRef::Name(topic)).and_then(|it| it.partition(*number));
            let partition: Arc<Partition> = partition.map_err(|error| error.to_string())?;
            if !partition.is_leader() || self.node.is_cut_off() {
                return Err(format!("this node does not lead {topic}-{number}"));
            }

            let loss = self.loss_of(&partition);
            let log = match partition.open_log() {
                Some(log) => log,
                None => {
                    let opened = self.replicas.cold_reads.run(move || partition.log()).await;
                    opened.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?
                }
            };
            all.push(open_in(&log, producer, loss));
        }
        Ok(all)
    }

    /// Those that have had an unclean election, each with a checksum of its last. So no change in one makes up for that in another.
    pub(super) fn losses_in(&self, places: &[Place]) -> Vec<(Place, u32)> {
        let image = self.node.image();
        let loss = |place: &Place| {
            let topic = image.topic(&place.0)?.id;
            let epoch = Some(forced_epoch(&image, topic, place.1).0).filter(|it| *it > 0)?;
            let parts = [&topic.0.as_bytes()[..], &place.1.to_be_bytes(), &epoch.to_be_bytes()];
            Some((place.clone(), records::crc::crc32c_parts(&parts)))
        };
        places.iter().filter_map(loss).collect()
    }

    fn loss_of(&self, partition: &Partition) -> LeaderEpoch {
        forced_epoch(&self.node.image(), partition.id().topic_id, partition.id().index)
    }
}

impl Open {
    fn start(self) -> Start {
        Start { offset: Offset(self.offset), epoch: self.epoch.map(LeaderEpoch) }
    }
}

/// A producer's open transaction in a log whose last unclean election began the epoch `loss`.
fn open_in(log: &Log, producer: ProducerId, loss: LeaderEpoch) -> Option<Open> {
    let (producer_epoch, offset) = log.open_transaction(producer)?;
    // If the first record is deleted, the oldest one that is left is at least as young.
    let oldest = log.epoch_of(offset.max(log.log_start()));
    Some(Open {
        producer_epoch: producer_epoch.0,
        offset: offset.0,
        epoch: log.epoch_of(offset).map(|it| it.0),
        is_across_loss: oldest.is_some_and(|it| it < loss),
    })
}
