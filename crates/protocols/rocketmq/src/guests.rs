//! Shows the gRPC consumers of this node as members of their groups. The coordinator calls such
//! members *guests*. Only tools see them, because leases need no membership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::groups::member_list::{
    Filter, Filters, Member, MemberListRequest, MemberRegistration, Queues, RENEWAL_PERIOD,
};
use env::clock::{sleep, timeout};
use futures_util::{StreamExt, stream};

use crate::agent::RocketAgent;
use crate::sessions::table::Session;
use crate::shared::GrpcServerState;

/// How often a node looks for new consumers, and how long it waits for a coordinator.
const SCAN_PERIOD: Duration = Duration::from_secs(1);

/// The shortest time between two scans. A scan reads all sessions, so many new consumers should
/// share one.
const SCAN_PAUSE: Duration = Duration::from_millis(50);

const CALLS_AT_ONCE: usize = 64;

/// A client may use several nodes, so its connections are not told apart.
const ANY_CONNECTION_ID: u64 = 0;

/// A gRPC consumer in one group, as it is reported to the coordinator.
pub(crate) struct ConsumerRegistration {
    agent: RocketAgent,
    group: Arc<str>,
    queues: Queues,
    filters: Filters,
}

/// Registers this node's live gRPC consumers at their group coordinators, and keeps renewing them.
/// They join as *guests*: admin tools list them, but they take no part in partition assignment.
pub(crate) async fn maintain_registrations(server: Arc<GrpcServerState>) {
    loop {
        // The pause lets many new consumers share one scan of the sessions.
        sleep(SCAN_PAUSE).await;
        timeout(SCAN_PERIOD, server.sessions.group_registered.notified()).await;
        let now = server.now();
        let mut due_registrations = Vec::new();
        for session in server.sessions.all() {
            let mut state = session.lock();
            if now < state.alive_until
                && now >= state.next_registration_at
                && !state.subscriptions.is_empty()
            {
                state.next_registration_at = now + RENEWAL_PERIOD;
                due_registrations.extend(registrations_of(&server, &state));
            }
        }

        let register = |registration: ConsumerRegistration| async move {
            let ConsumerRegistration {
                agent,
                group,
                queues,
                filters,
            } = registration;
            let member = Member {
                id: agent.client_id().clone(),
                host: agent.caller().address().to_string().into(),
                profile: "".into(),
            };
            let member_registration = MemberRegistration {
                member,
                queues,
                filters,
                connection: ANY_CONNECTION_ID,
                is_renewal: false,
                is_observer: true,
            };
            // After a failure, the next renewal registers the consumer.
            drop(
                agent
                    .call_coordinator(
                        &group,
                        MemberListRequest::Register(member_registration),
                        SCAN_PERIOD,
                    )
                    .await,
            );
        };
        stream::iter(due_registrations)
            .for_each_concurrent(CALLS_AT_ONCE, register)
            .await;
    }
}

/// Builds one registration for each consumer group of a session, with all partitions and the
/// filters of its subscribed topics.
pub(crate) fn registrations_of(
    server: &GrpcServerState,
    session: &Session,
) -> Vec<ConsumerRegistration> {
    let mut by_group = BTreeMap::<Arc<str>, ConsumerRegistration>::new();
    for ((group, topic), subscription) in &session.subscriptions {
        let partition_count = server
            .topic(topic)
            .map_or(0, |topic| topic.partitions.len());
        let registration = by_group
            .entry(group.clone())
            .or_insert_with(|| ConsumerRegistration {
                agent: subscription.agent.clone(),
                group: group.clone(),
                queues: Queues::new(),
                filters: Filters::new(),
            });

        registration
            .queues
            .push((topic.clone(), (0..).take(partition_count).collect()));
        if let Some(text) = &subscription.filter {
            let filter = Filter {
                is_sql: false,
                text: text.to_string().into(),
            };
            registration.filters.push((topic.clone(), filter));
        }
    }
    by_group.into_values().collect()
}

/// Removes a stopping consumer from the member lists of its groups. Errors are ignored, since a
/// membership expires without renewals.
pub(crate) async fn leave_groups(registrations: Vec<ConsumerRegistration>) {
    let leave = |registration: ConsumerRegistration| async move {
        let call =
            MemberListRequest::Leave(registration.agent.client_id().clone(), ANY_CONNECTION_ID);
        drop(
            registration
                .agent
                .call_coordinator(&registration.group, call, SCAN_PERIOD)
                .await,
        );
    };
    stream::iter(registrations)
        .for_each_concurrent(CALLS_AT_ONCE, leave)
        .await;
}
