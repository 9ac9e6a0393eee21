//! Shows the gRPC consumers of this node as members of their groups. The coordinator calls such members *guests*. Only tools see them,
//! because leases need no membership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::groups::member_list::{
    Attendance, Call, Filter, Filters, Member, Queues, RENEWAL_PERIOD,
};
use env::clock::{sleep, timeout};
use futures_util::{StreamExt, stream};

use crate::agent::RocketAgent;
use crate::sessions::table::Session;
use crate::shared::Shared;

/// How often a node looks for new consumers, and how long it waits for a coordinator.
const PERIOD: Duration = Duration::from_secs(1);

/// The shortest time between two scans. A scan reads all sessions, so many new consumers should share one.
const PAUSE: Duration = Duration::from_millis(50);

const CALLS_AT_ONCE: usize = 64;

/// A client may use several nodes, so its connections are not told apart.
const CONNECTION: u64 = 0;

/// A consumer in one group.
pub(crate) struct Guest {
    agent: RocketAgent,
    group: Arc<str>,
    queues: Queues,
    filters: Filters,
}

/// Registers the living consumers at their coordinators, and keeps renewing them.
pub(crate) async fn maintain(shared: Arc<Shared>) {
    loop {
        sleep(PAUSE).await;
        timeout(PERIOD, shared.sessions.registered.notified()).await;
        let now = shared.now();
        let mut due = Vec::new();
        for session in shared.sessions.all() {
            let mut state = session.lock();
            if now < state.alive_until
                && now >= state.shown_until
                && !state.subscriptions.is_empty()
            {
                state.shown_until = now + RENEWAL_PERIOD;
                due.extend(groups(&shared, &state));
            }
        }

        let attend = |guest: Guest| async move {
            let Guest { agent, group, queues, filters } = guest;
            let member = Member {
                id: agent.client().clone(),
                host: agent.caller().address().to_string().into(),
                profile: "".into(),
            };
            let attendance = Attendance {
                member,
                queues,
                filters,
                connection: CONNECTION,
                is_renewal: false,
                is_guest: true,
            };
            drop(agent.call_member_list(&group, Call::Attend(attendance), PERIOD).await);
        };
        stream::iter(due).for_each_concurrent(CALLS_AT_ONCE, attend).await;
    }
}

/// The groups of a session, each with the partitions of its topics.
pub(crate) fn groups(shared: &Shared, session: &Session) -> Vec<Guest> {
    let mut guests = BTreeMap::<Arc<str>, Guest>::new();
    for ((group, topic), subscription) in &session.subscriptions {
        let partition_count = shared.topic(topic).map_or(0, |it| it.partitions.len());
        let guest = guests.entry(group.clone()).or_insert_with(|| Guest {
            agent: subscription.agent.clone(),
            group: group.clone(),
            queues: Queues::new(),
            filters: Filters::new(),
        });

        guest.queues.push((topic.clone(), (0..).take(partition_count).collect()));
        if let Some(text) = &subscription.filter {
            let filter = Filter { is_sql: false, text: text.to_string().into() };
            guest.filters.push((topic.clone(), filter));
        }
    }
    guests.into_values().collect()
}

/// Removes a consumer that stops from the member lists of its groups.
pub(crate) async fn leave(groups: Vec<Guest>) {
    let leave = |guest: Guest| async move {
        let call = Call::Leave(guest.agent.client().clone(), CONNECTION);
        drop(guest.agent.call_member_list(&guest.group, call, PERIOD).await);
    };
    stream::iter(groups).for_each_concurrent(CALLS_AT_ONCE, leave).await;
}
