//! Searches by key or id, at the leader of a partition.

use broker::TopicRef;
use broker::read::{BUCKET_WAIT, Isolation, downloaded};
use broker::search::{Direction, STEP_BYTES, Search};
use messages::derived_id;
use records::{Offset, Record, Timestamp};
use std::sync::Arc;

use super::Leader;
use crate::error::Result;
use crate::finding::SearchStep;
use crate::stored::{Response, Stored};

impl Leader {
    /// Runs one step of a search in a partition that this node leads. [`SearchStep`] describes the reply.
    pub(super) async fn find(self: Arc<Leader>, ask: SearchStep) -> Result<Response> {
        let SearchStep { topic: (name, id), stretch, sought } = ask;
        let number = stretch.partition;
        let offsets = stretch.offsets;
        let partition = self.replicas.topic(TopicRef::Id(id))?.partition(number)?;
        let direction = if stretch.is_backward { Direction::Backward } else { Direction::Forward };
        let isolation = if stretch.is_uncommitted {
            Isolation::ClientUncommitted
        } else {
            Isolation::Committed
        };

        let downloads = self.replicas.downloads.clone();
        let searching = downloaded(&self.replicas.cold_reads, BUCKET_WAIT, move || {
            let also = sought.term.place_in(&name, number).map(Offset);
            let matches = |record: &Record<'_>, offset: Offset, time: Timestamp| {
                let derived = || derived_id(&name, number, offset.0, time.0);
                sought.term.is_in(record, || (also == Some(offset)).then(derived))
            };
            // A delayed record's id names where it has waited, and the index lacks its copy.
            let may_be_delayed = also.is_some() && partition.delays_delivery();
            let term = sought.term.indexed().filter(|_| !may_be_delayed);
            let times = sought.times.clone();
            let count = sought.count;
            let search =
                Search { term, also, matches: &matches, times, count, direction, isolation };
            search.step(&downloads, &partition, Offset(offsets.start)..Offset(offsets.end))
        });

        let step = searching.await?;
        let offset = match (direction, step.rest.is_empty()) {
            (Direction::Forward, false) => step.rest.start.0,
            (Direction::Forward, true) => offsets.end,
            (Direction::Backward, false) => step.rest.end.0,
            (Direction::Backward, true) => offsets.start,
        };

        let messages = step.entries.into_iter().map(|it| Stored::new(number, 1, it)).collect();
        Ok(Response {
            offset,
            messages,
            is_early: step.read_bytes >= STEP_BYTES,
            ..Response::default()
        })
    }
}
