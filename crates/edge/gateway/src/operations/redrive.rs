//! Redrives and discards dead letters in turns.
//!
//! One turn reads the ledger, sends records, and enters their letters in the ledger. A lease in the
//! metadata keeps other turns on the topic out meanwhile, and a turn goes on if its client leaves.
//! So neither a second redrive nor a killed one repeats a dead letter. A node that dies in a turn can.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use broker::TopicImage;
use broker::access::{Action, QuotaKind, Resource};
use dead_letters::{Counts, Extent, LEDGER, LetterId, Pace, SourceRecord};
use env::clock::{Deadline, sleep, timeout};
use records::Offset;
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::error::{Kind, Result, unavailable};

/// The lease of a turn ends after this time, if its node has died.
const LEASE_TIME: Duration = Duration::from_secs(20);
/// A turn gives up so long before its lease ends, so that its last batches arrive before another turn looks.
const MARGIN: Duration = Duration::from_secs(5);
/// How long a turn waits for those of others.
const TURN_WAIT: Duration = Duration::from_secs(25);
/// How often it asks for the lease meanwhile.
pub const TURN_PAUSE: Duration = Duration::from_millis(50);
/// After this time, a turn of the command line takes no further letter.
const TAKING_TIME: Duration = Duration::from_secs(1);

/// One turn for the command line, which has chosen the dead letters.
#[derive(Debug, Serialize, Deserialize)]
pub struct SettleLetters {
    /// The dead-letter topic.
    pub topic: String,
    /// The dead letters.
    pub letters: BTreeSet<LetterId>,
    /// Those of their records that an earlier turn has sent for another dead letter.
    pub sent: Vec<SourceRecord>,
    /// What happens to them.
    pub action: LetterAction,
    /// Whether a letter counts that is settled already.
    pub includes_settled: bool,
    /// The most letters per second.
    pub rate: Option<NonZeroU32>,
}

/// A [`dead_letters::Action`] that owns its topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LetterAction {
    /// Redrive, to this topic or to the source.
    Redrive(Option<String>),
    /// Discard.
    Discard,
}

impl LetterAction {
    /// The same action, as the ledger's code takes it.
    #[must_use]
    pub fn borrowed(&self) -> dead_letters::Action<'_> {
        match self {
            LetterAction::Redrive(to) => dead_letters::Action::Redrive { to: to.as_deref() },
            LetterAction::Discard => dead_letters::Action::Discard,
        }
    }
}

/// What a turn has done.
#[derive(Debug, Serialize, Deserialize)]
pub struct SettledLetters {
    /// What has become of the letters that it took.
    pub counts: Counts,
    /// The records that are sent.
    pub sent: Vec<SourceRecord>,
    /// The letters that it had no time for.
    pub rest: BTreeSet<LetterId>,
    /// Why it has stopped early.
    pub failure: Option<crate::error::Error>,
}

impl Agent {
    /// Runs `work`, which settles dead letters of `topic`, while no other turn on that topic does.
    pub async fn in_turn<T>(&self, topic: &TopicImage, work: impl Future<Output = T>) -> Result<T> {
        self.require_reading_letters(&topic.name)?;
        self.require(Action::Write, Resource::topic(LEDGER))?;
        self.pay(QuotaKind::Produce, 0).await;
        let node = self.gateway.remote().node();
        let name = format!("{LEDGER} {}", topic.id);
        let holder = node.env.random.next_u64();

        let until = Deadline::after(TURN_WAIT);
        let safe_time = loop {
            let asked_at = node.env.clock.monotonic();
            if node.lease(&name, holder, Some(LEASE_TIME)).await? {
                let spent = node.env.clock.monotonic().saturating_sub(asked_at);
                break LEASE_TIME.saturating_sub(MARGIN + spent);
            }
            Kind::Conflict.unless(
                !until.has_passed(),
                "Another redrive or discard works on this topic. Wait for its end.",
            )?;
            sleep(TURN_PAUSE).await;
        };

        // After a timeout, batches may still be under way, so the lease runs out by itself.
        let outcome = timeout(safe_time, work).await.ok_or_else(|| {
            unavailable("A topic of these dead letters takes no records. Try again later.")
        })?;
        let _ = node.lease(&name, holder, None).await;
        Ok(outcome)
    }

    /// Carries out one turn, also if the caller stops waiting.
    pub async fn settle_letters(&self, request: SettleLetters) -> Result<SettledLetters> {
        let agent = self.clone();
        let turn = env::spawn(async move {
            let topic = agent.gateway.topic(&request.topic)?;
            agent.in_turn(&topic, Box::pin(agent.take_letters(&topic, request))).await?
        });
        turn.await.map_err(unavailable)?
    }

    async fn take_letters(
        &self,
        topic: &TopicImage,
        request: SettleLetters,
    ) -> Result<SettledLetters> {
        let SettleLetters { mut letters, sent, action, includes_settled, rate, .. } = request;
        let narrow = |(partition, held): Extent| {
            let number = partition.partition;
            let mut chosen =
                letters.range((number, i64::MIN, i64::MIN)..=(number, i64::MAX, i64::MAX));
            let first = Offset(chosen.clone().next()?.1);
            let end = Offset(chosen.next_back()?.1.saturating_add(1));
            Some((partition, held.start.max(first)..held.end.min(end)))
        };
        let mut cursor = self.letters(topic, narrow).await?;
        cursor.begin(action.borrowed(), broker::admin::Mode::Apply).await?;
        cursor.assume_sent(sent);

        let mut pace = Pace::new(self.gateway.env(), rate);
        let taking = async {
            let mut until = None;
            while !until.is_some_and(Deadline::has_passed) {
                let Some(letter) = cursor.read().await? else {
                    letters.clear();
                    break;
                };
                let Some(letter) = letter else { continue };
                if !letters.remove(&letter.id()) {
                    continue;
                }
                until.get_or_insert_with(|| Deadline::after(TAKING_TIME));
                if includes_settled || !letter.is_settled {
                    pace.wait().await;
                    cursor.take(letter).await?;
                }
            }
            Ok(())
        };
        let taken: Result<()> = taking.await;

        let sent = cursor.sent();
        let (counts, failure) = cursor.save(taken.err()).await;
        // The next turn begins at once, so the last letter's share of the time has to pass here.
        pace.wait().await;
        Ok(SettledLetters { counts, sent, rest: letters, failure })
    }
}
