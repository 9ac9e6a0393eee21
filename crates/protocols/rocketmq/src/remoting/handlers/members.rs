//! Heartbeats, leaving, and the list of members from which clients divide the queues.
//!
//! The node vouches for a client at the coordinator more often than the client sends heartbeats. So the coordinator can
//! tell a dead node from a quiet client.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::groups::member_list::{self, Attendance, Filter, Filters, Member, RENEWAL_PERIOD};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::json;

use super::offsets;
use crate::agent::RocketAgent;
use crate::limits::ID_BYTES_MAX;
use crate::remoting::call::{Call, group_name, topic_name};
use crate::remoting::client::{Client, Membership, Role, State};
use crate::remoting::frame::Frame;
use crate::remoting::limits::{CALL_TIME, ITEM_BYTES, PARALLEL_MAX, SILENCE_MAX};
use crate::remoting::refusal::{Code, Result};

/// A client counts as the reader of a queue for so long after a pull.
const READING_TIME: Duration = Duration::from_secs(25);

const FROM_TIME: &str = "CONSUME_FROM_TIMESTAMP";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Heartbeat {
    #[serde(rename = "clientID")]
    client_id: Arc<str>,
    producer_data_set: Option<Vec<Group>>,
    consumer_data_set: Option<Vec<Group>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    group_name: String,
    consume_type: Option<String>,
    message_model: Option<String>,
    consume_from_where: Option<String>,
    subscription_data_set: Option<Vec<Subscription>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Subscription {
    topic: String,
    sub_string: Option<Arc<str>>,
    expression_type: Option<String>,
    #[serde(default)]
    sub_version: i64,
}

impl Subscription {
    pub(crate) fn filter(&self) -> Filter {
        let is_sql = self.expression_type.as_deref() == Some("SQL92");
        Filter { is_sql, text: self.sub_string.clone().unwrap_or_else(|| "*".into()) }
    }
}

/// Records a heartbeat in the client's state, before any later pull starts. Returns one result for each consumer group, so that a refused
/// group does not harm the others.
pub(crate) fn note_heartbeat(call: &Call) -> Result<Vec<Result<Arc<str>>>> {
    let Heartbeat { client_id, producer_data_set, consumer_data_set } = call.json()?;
    let is_plain =
        (1..=ID_BYTES_MAX).contains(&client_id.len()) && !client_id.contains(char::is_control);
    Code::Illegal
        .unless(is_plain, "the client id is missing, too long, or has control characters")?;
    for group in producer_data_set.iter().flatten().filter(|it| it.group_name.len() <= ID_BYTES_MAX)
    {
        let is_proven = false;
        call.client.note_producer(&call.agent, &group.group_name, is_proven)?;
    }

    let mut groups: Vec<_> =
        consumer_data_set.iter().flatten().map(|it| note_group(call, &client_id, it)).collect();
    call.client.changes.notify_waiters();
    groups.dedup_by(|one, other| one.is_err() && other.is_err());
    Ok(groups)
}

/// Creates or updates the client's membership in one group of a heartbeat. Returns Walser's name of the group.
fn note_group(call: &Call, id: &Arc<str>, data: &Group) -> Result<Arc<str>> {
    let client = &call.client;
    let group = call.group(&data.group_name, Action::Read)?;
    let mut filters = Filters::new();
    let mut versions = HashMap::new();
    for subscription in data.subscription_data_set.iter().flatten() {
        let Ok(topic) = topic_name(call.gateway(), &subscription.topic).map(Arc::<str>::from)
        else {
            continue;
        };
        if versions.insert(topic.clone(), subscription.sub_version).is_none() {
            filters.push((topic, subscription.filter()));
        }
    }

    let start = known_word(
        data.consume_from_where.as_deref(),
        "CONSUME_FROM_LAST_OFFSET",
        &["CONSUME_FROM_FIRST_OFFSET", FROM_TIME],
    );
    let consume_type =
        known_word(data.consume_type.as_deref(), "CONSUME_PASSIVELY", &["CONSUME_ACTIVELY"]);
    let model = known_word(data.message_model.as_deref(), "CLUSTERING", &["BROADCASTING"]);
    let profile = format!(
        "{} {} {} {consume_type} {model} {start}",
        call.request.language,
        call.request.version,
        client.address.port()
    );

    let member =
        Member { id: id.clone(), host: client.host.as_str().into(), profile: profile.into() };

    let filter_bytes: usize =
        filters.iter().map(|(topic, filter)| topic.len() + filter.text.len() + 128).sum();
    let items = client.items(&call.agent, 2 * ITEM_BYTES + filter_bytes)?;
    let agent = call.agent.clone();
    let heard = client.directory.now();
    let starts_at_time = start == FROM_TIME;

    match client.state.lock().groups.entry(group.clone()) {
        Entry::Occupied(known) => {
            let known = known.into_mut();
            known.agent = agent;
            known.member = member;
            known.filters = filters;
            known.versions = versions;
            known.heard = heard;
            known.starts_at_time = starts_at_time;
            known.items = items;
        }
        Entry::Vacant(free) => {
            let asked = data.group_name.clone();
            let _listing = client.directory.list(client, Role::Consumer(group.clone()));
            free.insert(Membership {
                agent,
                asked,
                member,
                filters,
                versions,
                starts_at_time,
                is_orderly: false,
                heard,
                fingerprint: None,
                items,
                _listing,
            });
        }
    }
    Ok(group)
}

/// The word among `others` that equals `given` in any case, or else `usual`. mqadmin fails on a word that it does not know.
fn known_word(given: Option<&str>, usual: &'static str, others: &[&'static str]) -> &'static str {
    let Some(given) = given else { return usual };
    others.iter().copied().find(|word| given.eq_ignore_ascii_case(word)).unwrap_or(usual)
}

/// Answers a heartbeat once the coordinators have its client.
pub(crate) async fn confirm(call: &Call, groups: Vec<Result<Arc<str>>>) -> Result<Frame> {
    let attending = groups.into_iter().map(|group| async {
        let is_renewal = false;
        attend(&call.client, &group?, is_renewal, call.time_left()).await
    });
    let outcomes: Vec<_> =
        stream::iter(attending.collect::<Vec<_>>()).buffered(PARALLEL_MAX).collect().await;
    outcomes.into_iter().collect::<Result<()>>().map(|()| Frame::default())
}

/// Registers or renews a client at its group's coordinator, and tells the client if the members have changed.
async fn attend(
    client: &Client,
    group: &Arc<str>,
    is_renewal: bool,
    within: Duration,
) -> Result<()> {
    let Some((agent, attendance)) = attendance(client, &client.state.lock(), group, is_renewal)
    else {
        return Ok(());
    };
    let answer =
        agent.call_member_list(group, member_list::Call::Attend(attendance), within).await?;
    client.note_members(group, answer.fingerprint);
    Ok(())
}

/// What the coordinator is told about a client, with the queues that it has pulled lately. `None` if it has left the group.
fn attendance(
    client: &Client,
    state: &State,
    group: &Arc<str>,
    is_renewal: bool,
) -> Option<(Arc<RocketAgent>, Attendance)> {
    let membership = state.groups.get(group)?;
    let now = client.directory.now();
    let mut queues = BTreeMap::<Arc<str>, Vec<i32>>::new();
    let exists = |topic: &str, queue: i32| {
        let image = client.directory.gateway.image();
        image.topic(topic).is_some_and(|topic| topic.partition(queue).is_some())
    };
    for ((cursor_group, (topic, queue)), cursor) in &state.cursors {
        let is_reading = cursor.pulled.is_some_and(|pulled| now < pulled + READING_TIME);
        if cursor_group == group && is_reading && exists(topic, *queue) {
            queues.entry(topic.clone()).or_default().push(*queue);
        }
    }
    for numbers in queues.values_mut() {
        numbers.sort_unstable();
    }

    let attendance = Attendance {
        member: membership.member.clone(),
        queues: queues.into_iter().collect(),
        filters: membership.filters.clone(),
        connection: client.number,
        is_renewal: is_renewal && membership.fingerprint.is_some(),
        is_guest: false,
    };
    Some((membership.agent.clone(), attendance))
}

/// Renews a client's memberships at the coordinators, and forgets what it no longer uses.
pub(crate) async fn renew(client: Arc<Client>) {
    let now = client.directory.now();
    let guard = client.directory.gateway.guard();
    let (silent, groups): (Vec<_>, Vec<_>) = {
        let state = &mut *client.state.lock();
        state.producers.retain(|_, producing| now < producing.heard + SILENCE_MAX);
        state.cursors.retain(|_, cursor| {
            cursor.read_ahead.take_if(|read_ahead| !read_ahead.is_fresh(now));
            now < cursor.used + SILENCE_MAX
        });

        let with_cursors: HashSet<_> = state.cursors.keys().map(|(group, _)| group).collect();
        state.as_reader.retain(|group, _| with_cursors.contains(group));

        let silent = state
            .groups
            .extract_if(|_, membership| {
                now >= membership.heard + SILENCE_MAX
                    || !guard.is_current(membership.agent.caller())
            })
            .collect();
        (silent, state.groups.keys().cloned().collect())
    };

    depart_all(&client, silent, RENEWAL_PERIOD / 4).await;
    let client = &client;
    let is_renewal = true;
    let renew =
        |group| async move { drop(attend(client, &group, is_renewal, RENEWAL_PERIOD / 4).await) };
    stream::iter(groups).for_each_concurrent(PARALLEL_MAX, renew).await;
}

/// Removes a client from a producer group, a consumer group or both. Stores a consumer's offsets first.
pub(crate) async fn leave(call: &Call) -> Result<Frame> {
    let field = |name| call.request.fields.get(name).filter(|it| !it.is_empty());
    if let Some(group) = field("producerGroup") {
        call.client.state.lock().producers.remove(group);
    }

    if let Some(group) = field("consumerGroup") {
        let group = group_name(group)?;
        let stored = offsets::store_for(call, &group).await;
        let left = call.client.state.lock().groups.remove_entry(&*group);
        depart_all(&call.client, left.into_iter().collect(), call.time_left()).await;
        stored?;
        call.client
            .state
            .lock()
            .cursors
            .retain(|(cursor_group, _), cursor| **cursor_group != *group || !cursor.is_stored);
    }
    Ok(Frame::default())
}

/// Forgets all state of a client, and removes it from its groups.
pub(crate) async fn leave_all(client: &Client) {
    let State { groups, .. } = std::mem::take(&mut *client.state.lock());
    depart_all(client, groups.into_iter().collect(), CALL_TIME).await;
}

/// Tells the coordinators that a client has left these groups. If that fails, the membership expires without renewals.
async fn depart_all(client: &Client, groups: Vec<(Arc<str>, Membership)>, within: Duration) {
    // The entries of the directory go now: a heartbeat may list the client again meanwhile.
    let groups: Vec<_> =
        groups.into_iter().map(|(group, it)| (group, it.agent, it.member.id)).collect();
    let departing =
        stream::iter(groups).for_each_concurrent(PARALLEL_MAX, |(group, agent, id)| async move {
            let leave = member_list::Call::Leave(id, client.number);
            drop(agent.call_member_list(&group, leave, within).await);
        });
    departing.await;
}

/// Lists the members of a group. Registers the caller again first if the coordinator has lost it.
///
/// A client that is missing from the list drops its queues. After an error or a timeout it keeps them.
pub(crate) async fn list(call: &Call) -> Result<Frame> {
    let group = call.group(call.text("consumerGroup")?, Action::Describe)?;
    let own_id = call.client.state.lock().groups.get(&group).map(|it| it.member.id.clone());
    let ask_members =
        || call.agent.call_member_list(&group, member_list::Call::Members, call.time_left());

    let mut members = ask_members().await?.members;
    if own_id.is_some_and(|id| members.iter().all(|member| member.id != id)) {
        let is_renewal = false;
        attend(&call.client, &group, is_renewal, call.time_left()).await?;
        members = ask_members().await?.members;
    }

    Code::Failed.unless(!members.is_empty(), "the group has no consumer")?;
    Ok(Frame::of(json!({"consumerIdList": members.iter().map(|it| &it.id).collect::<Vec<_>>()})))
}
