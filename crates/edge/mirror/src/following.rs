//! What the controller's node does for a mirror: it follows the source's topics, groups, ACLs and schemas, and ends a promotion.

pub(crate) mod checklist;
pub(crate) mod groups;
mod promotion;
mod revocations;
mod round;
pub(crate) mod rules;
pub(crate) mod schemas;
pub(crate) mod scope;
pub(crate) mod settings;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, sleep, timeout};
use futures_util::future::join_all;
use metadata::mirrors::{Mirror, Stage};

use self::round::{ErrorAsText, Round};
use crate::limits::{ROUND_PAUSE, SLOW_ROUND_PAUSE};
use crate::mirrors::{Mirrors, Part};
use crate::patterns;
use crate::source::Source;

/// How often a promotion is looked at.
const PROMOTION_PAUSE: Duration = Duration::from_millis(200);

pub(crate) async fn run(mirrors: Arc<Mirrors>, name: String) {
    join_all([Part::Quick, Part::Rules, Part::Slow].map(|it| repeat(&mirrors, &name, it))).await;
}

/// Runs one part of the controller's work for a mirror in a loop, and publishes its problems. Idles unless this node is the controller,
/// and ends when the mirror is deleted.
async fn repeat(mirrors: &Mirrors, name: &str, part: Part) {
    let mut source = None;
    let mut cache = groups::GroupCache::default();
    let mut reconnects_at = Deadline::after(SLOW_ROUND_PAUSE);
    loop {
        let image = mirrors.node().image();
        let began = Deadline::after(Duration::ZERO);
        let Some(mirror) = image.mirror(name) else { return };
        let is_controller = mirrors.node().quorum_status().leader == Some(mirrors.node().id);

        // A round with a source that hangs must not outlast a forced promotion.
        let changed = changed(mirrors, name, mirror, is_controller);
        let working = async {
            let problems = match (
                is_controller && (part != Part::Rules || mirror.choice.acls),
                mirror.stage,
                part,
            ) {
                (true, Stage::Opening, Part::Quick) => {
                    promotion::finish(mirrors, name, mirror).await.err().into_iter().collect()
                }
                (true, Stage::Copying | Stage::Promoting, _)
                | (true, Stage::Promoted, Part::Slow) => {
                    work(mirrors, name, mirror, part, &mut source, &mut cache).await
                }
                _ => {
                    source = None;
                    cache = groups::GroupCache::default();
                    Vec::new()
                }
            };

            // An operator may have corrected the source's file.
            if !problems.is_empty() && reconnects_at.has_passed() {
                source = None;
                reconnects_at = Deadline::after(SLOW_ROUND_PAUSE);
            }

            // The quick part names all that a promotion waits for.
            let is_shown = part == Part::Quick || mirror.stage != Stage::Promoting;
            mirrors.note_problems(name, part, if is_shown { problems } else { Vec::new() });
            sleep(match (mirror.stage, part) {
                (Stage::Promoting | Stage::Opening, Part::Quick) => {
                    PROMOTION_PAUSE.max(began.elapsed())
                }
                (_, Part::Quick | Part::Rules) => ROUND_PAUSE.max(began.elapsed()),
                (_, Part::Slow) => SLOW_ROUND_PAUSE.max(began.elapsed() * 4),
            })
            .await;
        };

        tokio::select! {
            () = working => {}
            () = changed => mirrors.note_problems(name, part, Vec::new()),
        }
    }
}

/// Waits until the mirror's stage, patterns or source id differ from `known`, or until this node becomes or stops being the controller.
async fn changed(mirrors: &Mirrors, name: &str, known: &Mirror, was_controller: bool) {
    let node = mirrors.node();
    let mut applied = mirrors.node().applied.subscribe();
    let is_same = |it: &Mirror| {
        (it.stage, &it.choice, &it.cluster_id) == (known.stage, &known.choice, &known.cluster_id)
    };

    while node.image().mirror(name).is_some_and(is_same)
        && (node.quorum_status().leader == Some(node.id)) == was_controller
    {
        if let Some(Err(_)) = timeout(SLOW_ROUND_PAUSE, applied.changed()).await {
            return std::future::pending().await;
        }
    }
}

/// Runs one round of a part of the controller's work, and returns its problems. `kept` caches the client of the source between rounds.
#[env::boxed]
async fn work(
    mirrors: &Mirrors,
    name: &str,
    mirror: &Mirror,
    part: Part,
    kept: &mut Option<Source>,
    cache: &mut groups::GroupCache,
) -> Vec<String> {
    let connecting = async {
        let source = match kept.take() {
            Some(source) => source,
            None => mirrors.connect(&mirror.source).await?,
        };
        source.cluster.refresh().await.text()?;
        source.expect(&mirror.cluster_id)?;
        Ok((source, mirrors.own.connect().await.map_err(|it| it.message)?))
    };
    let round = match connecting.await {
        Ok((source, own)) => Round { mirrors, name, mirror, source: kept.insert(source), own },
        // After a promotion, the source may be shut down.
        Err(_) if mirror.stage == Stage::Promoted => return Vec::new(),
        Err(problem) => {
            // A forced promotion would keep these offsets.
            let moved = match mirrors.own.connect().await {
                Ok(own) => groups::moved(&own, cache).await,
                Err(_) => Vec::new(),
            };
            return std::iter::once(problem).chain(moved).collect();
        }
    };

    match (mirror.stage, part) {
        (Stage::Promoted, _) => promotion::late_records(&round).await,
        (_, Part::Quick) => {
            let mut problems = topics::follow(&round).await;
            if mirror.stage == Stage::Promoting {
                problems.extend(promotion::keep_copying(&round).await.err());
            }
            let is_whole = problems.is_empty();
            if mirror.stage == Stage::Promoting && is_whole && promotion::is_sealed(&round) {
                return promotion::release(&round, cache).await;
            }
            let is_last = false;
            problems.extend(groups::follow(&round, cache, is_last).await.problems);
            problems
        }
        (_, Part::Rules) => rules::follow(&round, false).await.unwrap_or_else(|it| vec![it]),
        (_, Part::Slow) => {
            let mut problems = unmatched(&round).await;
            problems.extend(settings::follow(&round).await);
            problems.extend(schemas::follow(&round).await.err());
            problems
        }
    }
}

/// Names the patterns that may be mistyped, and the topics that are passed over. No promotion waits for them, and the quick part reports a source that fails.
async fn unmatched(round: &Round<'_>) -> Vec<String> {
    let choice = &round.mirror.choice;
    let mut problems = Vec::new();
    let mut check = |kind: &str, patterns: &[String], names: Vec<&str>| {
        problems.extend(
            patterns::unmatched(patterns, &names)
                .into_iter()
                .map(|it| format!("'{it}' matches no {kind} that the source shows to this user")),
        );
    };
    let mut passed_over = Vec::new();
    if let Ok(topics) = round.source.cluster.topics().await {
        let names = Vec::from_iter(topics.iter().map(|it| &*it.name));
        passed_over = topics::passed_over(round, &names).await;
        check("topic", &choice.topics, names);
    }

    if !choice.groups.is_empty()
        && let Ok(groups) = round.theirs().list_groups_of(false).await
    {
        check("group", &choice.groups, groups.iter().map(|it| &*it.id).collect());
    }
    [problems, passed_over].concat()
}
