//! Sends the selected dead letters to the broker, which redrives or discards them in batches.

use std::collections::{BTreeMap, HashSet};

use dead_letters::{Action, Counts, DeadLetter, LetterId, REMEMBERED_MAX, SourceRecord};
use gateway::admin::{LetterAction, SettleLetters, SettledLetters};

use crate::cli::SettleArgs;
use crate::failure::Failure;
use crate::verbs::recover::{NodeClient, admin_failure};

/// The most dead letters that one request names.
const BATCH_SIZE_MAX: usize = 20_000;

/// The dead letters that wait to be sent to the broker, and the totals of the earlier batches.
pub(super) struct SettleBatch<'a> {
    node: &'a NodeClient,
    args: &'a SettleArgs,
    action: LetterAction,
    /// The dead letters of the next request, and their original records.
    pending: BTreeMap<LetterId, SourceRecord>,
    /// The original records that are redriven already. A record with several dead letters is sent only once.
    redriven: HashSet<SourceRecord>,
    pub counts: Counts,
}

impl<'a> SettleBatch<'a> {
    /// Creates an empty batch of dead letters, which `node` is to redrive or discard as `action` says.
    pub fn new(node: &'a NodeClient, args: &'a SettleArgs, action: Action<'_>) -> SettleBatch<'a> {
        let action = match action {
            Action::Redrive { to } => LetterAction::Redrive(to.map(str::to_owned)),
            Action::Discard => LetterAction::Discard,
        };
        let (pending, redriven, counts) = Default::default();
        SettleBatch { node, args, action, pending, redriven, counts }
    }

    pub fn add(&mut self, dead_letter: &DeadLetter) {
        self.pending.insert(dead_letter.id(), dead_letter.source_record());
    }

    pub fn pending_count(&self) -> u64 {
        self.pending.len() as u64
    }

    pub fn is_full(&self) -> bool {
        self.pending.len() >= BATCH_SIZE_MAX
    }

    /// Asks the broker to redrive or discard the pending dead letters. Those that it has no time for stay pending. The request names the records that earlier batches have redriven, so that a record with several dead letters is sent only once.
    pub async fn send(&mut self) -> Result<(), Failure> {
        let request = SettleLetters {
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
        let SettledLetters { counts, sent, rest: unfinished, failure } =
            self.node.call_admin(request).await?;

        self.counts.add(counts);
        // Bounds the memory, at the price of sending such a record again.
        if self.redriven.len() >= REMEMBERED_MAX {
            self.redriven.clear();
        }
        self.redriven.extend(sent);
        self.pending.retain(|id, _| unfinished.contains(id));
        failure.map_or(Ok(()), |error| Err(admin_failure(error)))
    }
}
