//! Sends the selected dead letters to the broker, which redrives or discards them in batches.

use std::collections::{BTreeMap, HashSet};

use dead_letters::{
    DeadLetter, DeadLetterId, SENT_RECORDS_MAX, SettleAction, SettlementCounts, SourcePosition,
};
use gateway::admin::{DeadLetterAction, SettleDeadLetters, SettledDeadLetters};

use crate::cli::SettleArgs;
use crate::failure::Failure;
use crate::verbs::recover::{NodeClient, admin_failure};

/// The most dead letters that one request names.
const BATCH_SIZE_MAX: usize = 20_000;

/// The dead letters that wait to be sent to the broker, and the totals of the earlier batches.
pub(super) struct SettleBatch<'a> {
    node: &'a NodeClient,
    args: &'a SettleArgs,
    action: DeadLetterAction,
    /// The dead letters of the next request, and their original records.
    pending: BTreeMap<DeadLetterId, SourcePosition>,
    /// The original records that are redriven already. A record with several dead letters is sent
    /// only once.
    redriven: HashSet<SourcePosition>,
    pub counts: SettlementCounts,
}

impl<'a> SettleBatch<'a> {
    /// Creates an empty batch of dead letters, which `node` is to redrive or discard as `action`
    /// says.
    pub fn new(
        node: &'a NodeClient,
        args: &'a SettleArgs,
        action: SettleAction<'_>,
    ) -> SettleBatch<'a> {
        let action = match action {
            SettleAction::Redrive { target_topic: to } => {
                DeadLetterAction::Redrive(to.map(str::to_owned))
            }
            SettleAction::Discard => DeadLetterAction::Discard,
        };
        let (pending, redriven, counts) = Default::default();
        SettleBatch {
            node,
            args,
            action,
            pending,
            redriven,
            counts,
        }
    }

    pub fn add(&mut self, dead_letter: &DeadLetter) {
        self.pending
            .insert(dead_letter.id(), dead_letter.source_position());
    }

    pub fn pending_count(&self) -> u64 {
        self.pending.len() as u64
    }

    pub fn is_full(&self) -> bool {
        self.pending.len() >= BATCH_SIZE_MAX
    }

    /// Asks the broker to redrive or discard the pending dead letters. Those that it has no time
    /// for stay pending. The request names the records that earlier batches have redriven, so that
    /// a record with several dead letters is sent only once.
    pub async fn send(&mut self) -> Result<(), Failure> {
        let request = SettleDeadLetters {
            topic: self.args.target.topic.clone(),
            letters: self.pending.keys().copied().collect(),
            sent: self
                .pending
                .values()
                .filter(|source| self.redriven.contains(source))
                .cloned()
                .collect(),
            action: self.action.clone(),
            includes_settled: self.args.letters.include_settled,
            rate: self.args.rate,
        };
        let SettledDeadLetters {
            counts,
            sent,
            rest: unfinished,
            failure,
        } = self.node.call_admin(request).await?;

        self.counts.add(counts);
        // Bounds the memory, at the price of sending such a record again.
        if self.redriven.len() >= SENT_RECORDS_MAX {
            self.redriven.clear();
        }
        self.redriven.extend(sent);
        self.pending.retain(|id, _| unfinished.contains(id));
        failure.map_or(Ok(()), |error| Err(admin_failure(error)))
    }
}
