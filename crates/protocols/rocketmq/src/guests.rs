//! Shows the consumers of this node as members of their groups. Only tools see that: leases need no membership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::groups::member_list::{Attendance, Call, Member, Queues, RENEWAL_PERIOD};
use futures_util::{StreamExt, stream};

use crate::agent::RocketAgent;
use crate::sessions::table::Session;
use crate::shared::Shared;

/// How often a node looks for new consumers, and how long it waits for a coordinator.
const PERIOD: Duration = Duration::from_secs(1);

const CALLS_AT_ONCE: usize = 64;

/// A client may use several nodes, so its connections are not told apart.
const CONNECTION: u64 = 0;

/// Vouches for the living consumers.
pub(crate) async fn keep(shared: Arc<Shared>) {
    loop {
        env::clock::sleep(PERIOD).await;
        let (now, mut due) = (shared.now(), Vec::new());
        for session in shared.sessions.all() {
            let mut state = session.lock();
            if now < state.alive_until && now >= state.shown_until && !state.read.is_empty() {
                state.shown_until = now + RENEWAL_PERIOD;
                due.extend(groups(&shared, &state));
            }
        }
        let attend = |(agent, group, queues): (RocketAgent, Arc<str>, Queues)| async move {
            let member = Member {
                id: agent.client().clone(),
                host: agent.caller().address().to_string().into(),
                profile: "".into(),
            };
            let attendance = Attendance {
                member,
                queues,
                filters: Vec::new(),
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
pub(crate) fn groups(shared: &Shared, session: &Session) -> Vec<(RocketAgent, Arc<str>, Queues)> {
    let mut groups = BTreeMap::<_, (RocketAgent, Queues)>::new();
    for ((group, topic), read) in &session.read {
        let count = shared.topic(topic).map_or(0, |it| it.partitions.len());
        let (_, queues) =
            groups.entry(group.clone()).or_insert_with(|| (read.agent.clone(), Queues::new()));
        queues.push((topic.clone(), (0..).take(count).collect()));
    }
    groups.into_iter().map(|(group, (agent, queues))| (agent, group, queues)).collect()
}

/// Removes a consumer that stops.
pub(crate) async fn leave(groups: Vec<(RocketAgent, Arc<str>, Queues)>) {
    let leave = |(agent, group, _): (RocketAgent, Arc<str>, Queues)| async move {
        drop(
            agent
                .call_member_list(&group, Call::Leave(agent.client().clone(), CONNECTION), PERIOD)
                .await,
        );
    };
    stream::iter(groups).for_each_concurrent(CALLS_AT_ONCE, leave).await;
}
