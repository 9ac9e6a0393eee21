//! Shows the consumers of this node as members of their groups. Only tools see that: leases need no membership.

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

/// Each look reads all sessions, so a crowd of new consumers shares one.
const PAUSE: Duration = Duration::from_millis(50);

const CALLS_AT_ONCE: usize = 64;

/// A client may use several nodes, so its connections are not told apart.
const CONNECTION: u64 = 0;

/// A consumer in one group.
type Guest = (RocketAgent, Arc<str>, (Queues, Filters));

/// Vouches for the living consumers.
pub(crate) async fn keep(shared: Arc<Shared>) {
    loop {
        sleep(PAUSE).await;
        timeout(PERIOD, shared.sessions.registered.notified()).await;
        let now = shared.now();
        let mut due = Vec::new();
        for session in shared.sessions.all() {
            let mut state = session.lock();
            if now < state.alive_until && now >= state.shown_until && !state.read.is_empty() {
                state.shown_until = now + RENEWAL_PERIOD;
                due.extend(groups(&shared, &state));
            }
        }

        let attend = |(agent, group, (queues, filters)): Guest| async move {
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
    let mut groups = BTreeMap::<_, (RocketAgent, (Queues, Filters))>::new();
    for ((group, topic), read) in &session.read {
        let count = shared.topic(topic).map_or(0, |it| it.partitions.len());
        let (_, (queues, filters)) =
            groups.entry(group.clone()).or_insert_with(|| (read.agent.clone(), Default::default()));
        queues.push((topic.clone(), (0..).take(count).collect()));
        let filter =
            read.filter.as_ref().map(|it| Filter { is_sql: false, text: it.to_string().into() });
        filters.extend(filter.map(|it| (topic.clone(), it)));
    }
    groups.into_iter().map(|(group, (agent, queues))| (agent, group, queues)).collect()
}

/// Removes a consumer that stops.
pub(crate) async fn leave(groups: Vec<Guest>) {
    let leave = |(agent, group, _): Guest| async move {
        drop(
            agent
                .call_member_list(&group, Call::Leave(agent.client().clone(), CONNECTION), PERIOD)
                .await,
        );
    };
    stream::iter(groups).for_each_concurrent(CALLS_AT_ONCE, leave).await;
}
