//! Subjects, reminders and JetStream's consumers in the views of `insight`. A plain subscriber has
//! no backlog, because nothing is kept for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::access::{Action, Resource};
use futures_util::future::BoxFuture;
use gateway::{Agent, Gateway, Kind, Result};
use insight::permission::{PermissionDecision, PermissionQuery};
use insight::{
    DeliveryStatus, Inspect, Inspector, MessageLocation, Question, ReaderBacklog, ReaderProgress,
    RecordFilter, RequiredPermission, RouteOutcome, RoutePlan, RouteStep,
};
use subjects::service::Mode;

use crate::driver::jetstream::inspection::consumer_filter;
use crate::driver::router::SubjectRouter;
use crate::driver::routing::needs_no_read_permission;
use crate::driver::shards::HostedActors;
use crate::driver::table::Subscriber;

/// The subscribers that a route names, and those that it names because they nearly match.
const LISTED_SUBSCRIBERS_MAX: usize = 200;
const NEAR_MISSES_MAX: usize = 20;

pub(crate) struct SubjectInspector(pub Arc<SubjectRouter>);

impl Inspect for SubjectInspector {
    /// Reports the reminders (stored timers) of this node's actors as one consumer for each
    /// service, whose backlog counts them as running, due or delayed. Reports them only if
    /// `includes_all` is set. The consumers of this node's streams follow.
    fn reader_backlogs<'a>(
        &'a self,
        inspector: &'a Inspector,
        includes_all: bool,
    ) -> BoxFuture<'a, Vec<ReaderBacklog>> {
        Box::pin(async move {
            let now_ms = inspector.internal_client.now_ms();
            let mut services = BTreeMap::<String, ReaderBacklog>::new();
            inspector
                .internal_client
                .drivers
                .for_each_machine(|HostedActors { shard, .. }| {
                    for (service, due_ms, is_running) in includes_all
                        .then(|| shard.reminders())
                        .into_iter()
                        .flatten()
                    {
                        if !services.contains_key(service) {
                            services.insert(
                                service.to_owned(),
                                ReaderBacklog::new(
                                    "reminders",
                                    service,
                                    None,
                                    RequiredPermission::Cluster,
                                ),
                            );
                        }

                        let Some(ReaderBacklog { backlog, .. }) = services.get_mut(service) else {
                            continue;
                        };
                        let is_due = due_ms <= now_ms;
                        *backlog.in_flight.get_or_insert(0) += i64::from(is_running);
                        *backlog.waiting.get_or_insert(0) += i64::from(is_due && !is_running);
                        backlog.delayed += i64::from(!is_due && !is_running);
                        backlog.oldest = backlog
                            .oldest
                            .into_iter()
                            .chain(is_due.then_some(due_ms))
                            .min();
                    }
                });

            let consumers = self.0.jetstream_backlogs(includes_all).await;
            services.into_values().chain(consumers).collect()
        })
    }

    fn reader_progress<'a>(
        &'a self,
        _: &'a Inspector,
        name: &'a str,
    ) -> BoxFuture<'a, Vec<ReaderProgress>> {
        Box::pin(async move { self.0.jetstream_progress(name) })
    }

    fn record_filter<'a>(&self, progress: &'a ReaderProgress) -> Option<RecordFilter<'a>> {
        consumer_filter(progress)
    }

    fn exhausted_memory_settings(&self) -> Vec<&'static str> {
        Vec::from_iter(
            self.0
                .lacks_stream_memory()
                .then_some("nats.stream.index.bytes"),
        )
    }

    fn delivery_statuses<'a>(
        &'a self,
        _: &'a Inspector,
        location: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async move { self.0.jetstream_statuses(location) })
    }

    /// Explains whether the ACLs allow an action on NATS subjects. `None` if the query is about
    /// another kind of resource.
    fn authorize(&self, gateway: &Gateway, query: &PermissionQuery) -> Option<PermissionDecision> {
        let subject = query.resource().nats_filter()?;
        if query.action == Action::Read && needs_no_read_permission(subject) {
            let reason = "inboxes and notices need no ACL, and reach only their own user".into();
            return Some(PermissionDecision {
                allowed: true,
                reason,
            });
        }

        let image = gateway.image();
        // A worker's permission is about the service, and not about the topic of its events.
        let is_worker_permission = query.action == Action::Alter;
        let topic = if is_worker_permission {
            ""
        } else {
            image.services().topic_of(subject)
        };
        Some(
            gateway
                .guard()
                .explain_nats_subject(
                    query.principal_and_address(),
                    query.action,
                    (subject, topic),
                )
                .into(),
        )
    }

    fn plan_route(&self, agent: &Agent, question: &Question) -> Option<Result<RoutePlan>> {
        (question.protocol == "nats").then(|| self.explain_route(agent, question))
    }
}

impl SubjectInspector {
    /// Explains where a message on a subject would go: its service, its subscribers, and the
    /// filters that nearly match.
    fn explain_route(&self, agent: &Agent, query: &Question) -> Result<RoutePlan> {
        let is_subject = |text: &&str| {
            subjects::is_valid_filter(text)
                && !text.split('.').any(|token| token == "*" || token == ">")
        };
        let subject = query
            .to
            .as_deref()
            .or(query.key.as_deref())
            .filter(is_subject);
        let subject =
            subject.ok_or_else(|| Kind::Invalid.error("Give a subject without * and >."))?;
        agent.require(Action::Describe, Resource::CLUSTER)?;

        let table = self.0.table.read();
        let mut plan = RoutePlan::default();
        let selection = table.subject_tree.select(subject);
        let service = table.services.find_covering(subject);
        let has_workers = !selection.queue_groups().is_empty();
        if let Some((pattern, mode)) = service {
            let (gets_message, reason) = match mode {
                Mode::Bound(topic) => {
                    plan.topics.push((topic.clone(), Some(subject.into())));
                    (true, "it stores its events")
                }
                _ if has_workers => (true, "one of its workers gets the call"),
                _ => (false, "no worker subscribes to it in a queue group"),
            };
            plan.steps.push(RouteStep::new(
                "service",
                pattern,
                RouteOutcome::receives_if(gets_message),
                reason,
            ));
        }

        let subscribers = selection
            .ungrouped()
            .chain(selection.members(None, None, 0))
            .take(LISTED_SUBSCRIBERS_MAX);
        plan.steps.extend(subscribers.map(|member| {
            let (filter, queue) = match member {
                Subscriber::Local(subscription) => (&subscription.filter, &subscription.queue),
                Subscriber::Remote(_, interest, _) => (&interest.filter, &interest.queue),
            };

            // A client needs only the name of an inbox to send to it, so the view hides that name.
            let identity = member.identity();
            let filter = if subjects::inbox_of(filter).is_some() {
                "_INBOX"
            } else {
                filter
            };
            let may_read = self
                .0
                .may_read(identity, subject, table.services.topic_of(subject));
            let reason = match queue {
                _ if !may_read => {
                    format!("its filter '{filter}' matches, but it may not read the subject")
                }
                Some(group) => format!(
                    "its filter '{filter}' matches; one member of the group '{group}' gets it"
                ),
                None => format!("its filter '{filter}' matches"),
            };
            RouteStep::new(
                "subscriber",
                &format!("{} at {}", identity.principal, identity.address),
                RouteOutcome::receives_if(may_read),
                reason,
            )
        }));

        if plan.steps.is_empty() {
            plan.steps.push(RouteStep::new(
                "subject",
                subject,
                RouteOutcome::Misses,
                "nobody subscribes to it, and no service stores it",
            ));
        }

        let remote_interests = table
            .remote_nodes
            .values()
            .flat_map(|node| node.interests.values());
        let near_misses = table
            .local_interests
            .values()
            .chain(remote_interests)
            .filter(|interest| {
                insight::route::is_near_miss(&interest.filter, subject, '.')
                    && subjects::inbox_of(&interest.filter).is_none()
                    && !subjects::covers(&interest.filter, subject)
            });
        plan.steps
            .extend(near_misses.take(NEAR_MISSES_MAX).map(|interest| {
                let identity = format!(
                    "{} at {}",
                    interest.identity.principal, interest.identity.address
                );
                RouteStep::new(
                    "subscriber",
                    &identity,
                    RouteOutcome::Misses,
                    format!("its filter '{}' does not match", interest.filter),
                )
            }));
        Ok(plan)
    }
}
