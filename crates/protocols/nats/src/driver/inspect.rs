//! Subjects and reminders in the views of `insight`. A plain subscriber has no backlog, because nothing is kept for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::access::{Action, Resource};
use futures_util::future::BoxFuture;
use gateway::{Agent, Gateway, Kind, Result};
use insight::permission::{PermissionQuery, Verdict};
use insight::{Inspect, Inspector, Need, Question, Reader, RoutePlan, Step};
use subjects::service::Mode;

use crate::driver::router::SubjectRouter;
use crate::driver::routing::needs_no_read_permission;
use crate::driver::shards::HostedActors;
use crate::driver::table::Member;

/// The subscribers that a route names, and those that it names because they nearly match.
const NAMED_MAX: usize = 200;
const MISSES_MAX: usize = 20;

pub(crate) struct Subjects(pub Arc<SubjectRouter>);

impl Inspect for Subjects {
    /// One reader for each service with reminders in this node's shards, which counts them as running, due or delayed. Without `all`,
    /// there are none.
    fn readers<'a>(&'a self, here: &'a Inspector, all: bool) -> BoxFuture<'a, Vec<Reader>> {
        Box::pin(async move {
            let now_ms = here.remote.now_ms();
            let mut services = BTreeMap::<String, Reader>::new();
            here.remote.drivers.look(|HostedActors { shard, .. }| {
                for (service, due_ms, is_running) in
                    all.then(|| shard.reminders()).into_iter().flatten()
                {
                    if !services.contains_key(service) {
                        services.insert(
                            service.to_owned(),
                            Reader::new("reminders", service, None, Need::Cluster),
                        );
                    }

                    let Some(Reader { backlog, .. }) = services.get_mut(service) else { continue };
                    let is_due = due_ms <= now_ms;
                    *backlog.in_flight.get_or_insert(0) += i64::from(is_running);
                    *backlog.waiting.get_or_insert(0) += i64::from(is_due && !is_running);
                    backlog.delayed += i64::from(!is_due && !is_running);
                    backlog.oldest =
                        backlog.oldest.into_iter().chain(is_due.then_some(due_ms)).min();
                }
            });
            services.into_values().collect()
        })
    }

    fn authorize(&self, gateway: &Gateway, query: &PermissionQuery) -> Option<Verdict> {
        let subject = query.resource().subjects()?;
        if query.action == Action::Read && needs_no_read_permission(subject) {
            let reason = "inboxes and notices need no ACL, and reach only their own user".into();
            return Some(Verdict { allowed: true, reason });
        }

        let image = gateway.image();
        // A worker's permission is about the service, and not about the topic of its events.
        let is_work = query.action == Action::Alter;
        let topic = if is_work { "" } else { image.services().topic_of(subject) };
        Some(gateway.guard().explain_subjects(query.who(), query.action, (subject, topic)).into())
    }

    fn route(&self, agent: &Agent, question: &Question) -> Option<Result<RoutePlan>> {
        (question.protocol == "nats").then(|| self.explain(agent, question))
    }
}

impl Subjects {
    /// Explains where a message on a subject would go: its service, its subscribers, and the filters that nearly match.
    fn explain(&self, agent: &Agent, question: &Question) -> Result<RoutePlan> {
        let is_subject =
            |it: &&str| subjects::is_filter(it) && !it.split('.').any(|it| it == "*" || it == ">");
        let subject = question.to.as_deref().or(question.key.as_deref()).filter(is_subject);
        let subject =
            subject.ok_or_else(|| Kind::Invalid.because("Give a subject without * and >."))?;
        agent.require(Action::Describe, Resource::CLUSTER)?;

        let table = self.0.table.read();
        let mut routed = RoutePlan::default();
        let selection = table.router.select(subject);
        let service = table.services.of(subject);
        let has_workers = !selection.groups().is_empty();
        if let Some((pattern, mode)) = service {
            let (gets_message, why) = match mode {
                Mode::Bound(topic) => {
                    routed.topics.push((topic.clone(), Some(subject.into())));
                    (true, "it stores its events")
                }
                _ if has_workers => (true, "one of its workers gets the call"),
                _ => (false, "no worker subscribes to it in a queue group"),
            };
            routed.steps.push(Step::new("service", pattern, gets_message, why));
        }

        let all = selection.plain().chain(selection.members(None, None, 0)).take(NAMED_MAX);
        routed.steps.extend(all.map(|member| {
            let (filter, queue) = match member {
                Member::Local(it) => (&it.filter, &it.queue),
                Member::Remote(_, it) => (&it.filter, &it.queue),
            };

            // A client needs only the name of an inbox to send to it, so the view hides that name.
            let who = member.who();
            let filter = if subjects::inbox_of(filter).is_some() { "_INBOX" } else { filter };
            let may_read = self.0.may_read(who, subject, table.services.topic_of(subject));
            let why = match queue {
                _ if !may_read => {
                    format!("its filter '{filter}' matches, but it may not read the subject")
                }
                Some(group) => format!(
                    "its filter '{filter}' matches; one member of the group '{group}' gets it"
                ),
                None => format!("its filter '{filter}' matches"),
            };
            Step::new("subscriber", &format!("{} at {}", who.principal, who.address), may_read, why)
        }));

        if routed.steps.is_empty() {
            let gets_message = false;
            routed.steps.push(Step::new(
                "subject",
                subject,
                gets_message,
                "nobody subscribes to it, and no service stores it",
            ));
        }

        let remote = table.others.values().flat_map(|it| it.interests.values());
        let misses = table.own.values().chain(remote).filter(|it| {
            insight::route::is_near(&it.filter, subject, '.')
                && subjects::inbox_of(&it.filter).is_none()
                && !subjects::covers(&it.filter, subject)
        });
        routed.steps.extend(misses.take(MISSES_MAX).map(|it| {
            let who = format!("{} at {}", it.who.principal, it.who.address);
            let gets_message = false;
            Step::new(
                "subscriber",
                &who,
                gets_message,
                format!("its filter '{}' does not match", it.filter),
            )
        }));
        Ok(routed)
    }
}
