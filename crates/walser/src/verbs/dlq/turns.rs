//! Sends the chosen dead letters to the broker, which redrives or discards them in turns.

use std::collections::{BTreeMap, HashSet};

use dead_letters::{Action, Counts, DeadLetter, LetterId, REMEMBERED_MAX, SourceRecord};
use gateway::admin::{LetterAction, SettleLetters, SettledLetters};

use crate::cli::SettleArgs;
use crate::failure::Failure;
use crate::verbs::recover::{Node, failure_of};

/// The most dead letters that one request names.
const LETTERS_MAX: usize = 20_000;

pub(super) struct Turns<'a> {
    node: &'a Node,
    args: &'a SettleArgs,
    action: LetterAction,
    /// The dead letters that wait for a turn, and their records.
    chosen: BTreeMap<LetterId, SourceRecord>,
    /// A record with several dead letters is sent only once.
    sent: HashSet<SourceRecord>,
    pub counts: Counts,
}

impl<'a> Turns<'a> {
    pub fn new(node: &'a Node, args: &'a SettleArgs, action: Action<'_>) -> Turns<'a> {
        let action = match action {
            Action::Redrive { to } => LetterAction::Redrive(to.map(str::to_owned)),
            Action::Discard => LetterAction::Discard,
        };
        let (chosen, sent, counts) = Default::default();
        Turns { node, args, action, chosen, sent, counts }
    }

    pub fn choose(&mut self, letter: &DeadLetter) {
        self.chosen.insert(letter.id(), letter.source_record());
    }

    pub fn chosen_count(&self) -> u64 {
        self.chosen.len() as u64
    }

    pub fn is_full(&self) -> bool {
        self.chosen.len() >= LETTERS_MAX
    }

    /// Runs one turn, which may leave some of the chosen letters for the next.
    pub async fn run(&mut self) -> Result<(), Failure> {
        let request = SettleLetters {
            topic: self.args.target.topic.clone(),
            letters: self.chosen.keys().copied().collect(),
            sent: self
                .chosen
                .values()
                .filter(|source| self.sent.contains(source))
                .cloned()
                .collect(),
            action: self.action.clone(),
            includes_settled: self.args.letters.include_settled,
            rate: self.args.rate,
        };
        let SettledLetters { counts, sent, rest, failure } = self.node.administer(request).await?;

        self.counts.add(counts);
        if self.sent.len() >= REMEMBERED_MAX {
            self.sent.clear();
        }
        self.sent.extend(sent);
        self.chosen.retain(|letter, _| rest.contains(letter));
        failure.map_or(Ok(()), |error| Err(failure_of(error)))
    }
}
