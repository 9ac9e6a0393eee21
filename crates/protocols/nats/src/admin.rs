//! What operators see of services and do to them.

pub mod instances;
pub mod request;
#[cfg(feature = "http")]
pub(crate) mod routes;

use crate::agent::NatsAgent;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use actors::Figures;
use broker::CreateTopic;
use broker::access::{Action, Resource};
use broker::internal::ACTORS_TOPIC;
use gateway::limits::NODE_WAIT;
use gateway::{Kind, Result, insist, no_such, unavailable};
use serde::{Deserialize, Serialize};
use subjects::service::Mode;
use subjects::{Message, Owned, headers};

use crate::driver::answering::keep_busiest;
use crate::driver::router::SubjectRouter;
use crate::driver::signal::{NodeAnswer, Question};
use crate::driver::sink::Round;
use crate::session::OWN;

/// The most actors in one answer.
const LISTED_MAX: usize = 10_000;

/// A declared service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Service {
    /// Its pattern.
    pub pattern: Arc<str>,
    /// Its declaration.
    pub mode: Mode,
    /// The connections that subscribe to it in a queue group.
    pub workers: usize,
    /// Its live actors, or its running timers.
    pub live: u64,
    /// The calls that wait or run.
    pub waiting: u64,
    /// The service's calls, ticks or stored events. The count of a node or partition resets when the node restarts or the partition moves.
    pub calls: u64,
    /// Those of them that have failed.
    pub errors: u64,
    /// The calls in a second, over the last few.
    pub calls_per_second: f64,
    /// The errors in a second, over the last few.
    pub errors_per_second: f64,
}

/// An actor with an activation.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct LiveActor {
    /// Its key.
    pub key: String,
    /// The connection of the actor's worker: the node, and the connection's number on that node.
    pub worker: String,
    /// Its calls that wait or run.
    pub waiting: usize,
}

impl NatsAgent {
    /// Declares a service, or changes its options. Returns once all live nodes act on it.
    pub async fn declare_service(&self, pattern: &str, mode: Mode) -> Result<()> {
        self.require_for_cluster(Action::Alter)?;
        let image = self.gateway().image();
        let remote = self.router.remote();
        image.services().check(pattern, &mode).map_err(|it| Kind::Invalid.because(it))?;

        match &mode {
            Mode::Keyed(_) => {
                drop(remote.ensure(ACTORS_TOPIC, remote.replicas.auto_create(ACTORS_TOPIC)).await?);
            }
            Mode::Timed { .. } => {}
            // ACLs on the service's subjects will open the topic to others, so the caller must be able to write and read it.
            Mode::Bound(topic) => {
                self.require_change(Action::Write, topic)?;
                self.require(Action::Read, Resource::topic(topic))?;
                if image.topic(topic).is_none() {
                    self.create_missing_topic(CreateTopic {
                        name: topic.to_string(),
                        ..CreateTopic::default()
                    })
                    .await?;
                }
            }
        }
        self.audit("DeclareService", pattern, self.router.declare(pattern, Some(mode)).await)
    }

    /// Deletes a declaration. With `purges`, the states, reminders and replies of its actors go too, also those of an earlier one.
    pub async fn delete_service(&self, pattern: &str, purges: bool) -> Result<()> {
        self.require_for_cluster(Action::Alter)?;
        let image = self.gateway().image();
        let router = &self.router;
        let mut is_found = image.services().get(pattern).is_some();
        if is_found {
            self.audit("DeleteService", pattern, router.declare(pattern, None).await)?;
        }

        let shards_to_purge =
            if purges { image.topic(ACTORS_TOPIC).map_or(0, |it| it.partitions.len()) } else { 0 };
        for number in (0..).take(shards_to_purge) {
            let purge = || async move {
                let node = router
                    .leader_of(number)
                    .ok_or_else(|| unavailable("A partition of __actors has no leader."))?;
                match router.ask(node, Question::Purge(pattern.to_owned(), number), NODE_WAIT).await
                {
                    Some(NodeAnswer::Purged(has_found)) => Ok(has_found),
                    _ => Err(unavailable("Some states are not deleted yet; try again.")),
                }
            };
            is_found |= insist(purge).await?;
        }

        match (is_found, purges) {
            (false, _) => Err(no_such("service", pattern)),
            (true, true) => self.audit("PurgeService", pattern, Ok(())),
            (true, false) => Ok(()),
        }
    }

    /// The declared services, with the figures of the nodes that answer.
    pub async fn services(&self) -> Result<Vec<Service>> {
        self.require_for_cluster(Action::Describe)?;
        let router = &self.router;
        let services = self.gateway().image().services().clone();
        if services.iter().next().is_none() {
            return Ok(Vec::new());
        }

        let mut sums = BTreeMap::<Arc<str>, (Figures, [f64; 2])>::new();
        for told in router.ask_all(Question::Figures).await {
            let NodeAnswer::Figures(all) = told else { continue };
            for (pattern, figures, [calls, errors]) in all {
                let sum = sums.entry(pattern).or_default();
                *sum = (sum.0 + figures, [sum.1[0] + calls, sum.1[1] + errors]);
            }
        }

        let members = {
            let table = router.table.read();
            let others = table
                .others
                .iter()
                .flat_map(|(node, it)| it.interests.values().map(|it| (*node, it)));
            let all = table.own.values().map(|it| (router.here, it)).chain(others);
            Vec::from_iter(
                all.filter(|it| it.1.queue.is_some() && !it.1.filter.starts_with(['*', '>']))
                    .map(|(node, it)| (node, it.clone())),
            )
        };

        let describe = |(pattern, mode): (&Arc<str>, &Mode)| {
            let (Figures { live, waiting, calls, errors }, [calls_per_second, errors_per_second]) =
                sums.get(pattern).copied().unwrap_or_default();
            let serving = members.iter().filter(|it| subjects::overlap(pattern, &it.1.filter));
            let workers = serving.map(|(node, it)| (node, it.client)).collect::<HashSet<_>>().len();
            Service {
                pattern: pattern.clone(),
                mode: mode.clone(),
                workers,
                live,
                waiting,
                calls,
                errors,
                calls_per_second,
                errors_per_second,
            }
        };
        Ok(services.iter().map(describe).collect())
    }

    /// Up to `count` live actors of a service, the busiest first.
    pub async fn live_actors(&self, pattern: &str, count: usize) -> Result<Vec<LiveActor>> {
        self.require_for_cluster(Action::Describe)?;
        self.gateway()
            .image()
            .services()
            .get(pattern)
            .ok_or_else(|| no_such("service", pattern))?;

        let count = count.min(LISTED_MAX);
        let mut all = Vec::new();
        for told in self.router.ask_all(Question::Actors(pattern.to_owned(), count)).await {
            all.extend(if let NodeAnswer::Actors(some) = told { some } else { Vec::new() });
        }

        keep_busiest(&mut all, count);
        Ok(all
            .into_iter()
            .map(|(key, it, waiting)| LiveActor {
                key,
                worker: format!("{}-{:x}", it.node, it.id),
                waiting,
            })
            .collect())
    }

    /// Carries out a client's request to the broker. `$WALSER.DECLARE` has a pattern and a mode in JSON.
    pub(crate) fn take_request(&self, request: Owned) -> crate::session::Pause {
        let agent = self.clone();
        Box::pin(async move {
            let requested = serde_json::from_slice::<(String, Mode)>(&request.payload);
            let outcome = match (request.subject.strip_prefix(OWN), requested) {
                (Some("DECLARE"), Ok((pattern, mode)))
                    if agent.gateway().image().services().get(&pattern) == Some(&mode) =>
                {
                    Ok(())
                }
                (Some("DECLARE"), Ok((pattern, mode))) => {
                    agent.declare_service(&pattern, mode).await
                }
                (Some("DECLARE"), Err(error)) => Err(Kind::Invalid.because(error)),
                _ => Err(Kind::Invalid.because("The broker does not know this request.")),
            };

            let headers = outcome.err().map_or_else(Vec::new, |error| match error.kind {
                Kind::Denied => headers::error(403, &error.message),
                Kind::Unavailable => headers::error(503, &error.message),
                _ => headers::error(400, &error.message),
            });
            agent.router.reply(
                Message { subject: &request.reply, headers: &headers, ..Message::default() },
                &mut Round::default(),
            );
        })
    }
}

impl SubjectRouter {
    async fn declare(self: &Arc<SubjectRouter>, pattern: &str, mode: Option<Mode>) -> Result<()> {
        Box::pin(self.node().declare(pattern, mode))
            .await?
            .map_err(|it| Kind::Invalid.because(it))?;
        self.spread_metadata().await;
        Ok(())
    }

    /// Waits until all live nodes have the metadata that this one has.
    pub(crate) async fn spread_metadata(self: &Arc<SubjectRouter>) {
        self.ask_all(Question::Follows(self.node().image().version())).await;
    }
}
