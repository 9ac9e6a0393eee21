//! Heartbeats, leaving, and the list of members from which clients divide the queues.
//!
//! The node vouches for a client at the coordinator more often than the client sends heartbeats. So
//! the coordinator can tell a dead node from a quiet client.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::groups::member_list::{
    self, Filter, Filters, Member, MemberRegistration, RENEWAL_PERIOD,
};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::json;

use super::offsets;
use crate::agent::RocketAgent;
use crate::driver::rpc::CheckerSupport;
use crate::limits::ID_BYTES_MAX;
use crate::remoting::call::{Call, to_broker_group_name, to_broker_topic_name};
use crate::remoting::client::{Client, ClientState, Membership, Role};
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;
use crate::remoting::limits::{CALL_TIME, ITEM_BYTES, PARALLEL_MAX, SILENCE_MAX};

/// A client counts as the reader of a queue for so long after a pull.
const ACTIVE_READER_TIMEOUT: Duration = Duration::from_secs(25);

const CONSUME_FROM_TIMESTAMP: &str = "CONSUME_FROM_TIMESTAMP";

/// Why a client is reported to its group's coordinator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JoinReason {
    /// The client itself has sent a request.
    ClientRequest,
    /// The node keeps the membership alive between the client's heartbeats.
    Renewal,
}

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
        Filter {
            is_sql,
            text: self.sub_string.clone().unwrap_or_else(|| "*".into()),
        }
    }
}

/// Records a heartbeat's producer and consumer groups in the client's state. This runs at once, so
/// that the pulls behind the heartbeat see its subscriptions.
///
/// Returns the broker's name of each consumer group or its error, so that a rejected group does not
/// harm the others.
pub(crate) fn record_heartbeat(call: &Call) -> Result<Vec<Result<Arc<str>>>> {
    let Heartbeat {
        client_id,
        producer_data_set,
        consumer_data_set,
    } = call.parse_json_body()?;
    let is_valid_id =
        (1..=ID_BYTES_MAX).contains(&client_id.len()) && !client_id.contains(char::is_control);
    Code::Illegal.ensure(
        is_valid_id,
        "the client id is missing, too long, or has control characters",
    )?;
    for group in producer_data_set
        .iter()
        .flatten()
        .filter(|group| group.group_name.len() <= ID_BYTES_MAX)
    {
        call.client
            .register_producer(&call.agent, &group.group_name, CheckerSupport::Unknown)?;
    }

    let mut groups: Vec<_> = consumer_data_set
        .iter()
        .flatten()
        .map(|group| record_membership(call, &client_id, group))
        .collect();
    // Wake the pulls that wait for a newer subscription.
    call.client.state_changed.notify_waiters();
    // Only the first error is reported, so a run of errors need not be kept.
    groups.dedup_by(|one, other| one.is_err() && other.is_err());
    Ok(groups)
}

/// Creates or updates this node's record of the client's membership in one consumer group of a
/// heartbeat. Returns the broker's name of the group.
fn record_membership(call: &Call, client_id: &Arc<str>, data: &Group) -> Result<Arc<str>> {
    let client = &call.client;
    let group = call.authorized_group(&data.group_name, Action::Read)?;
    let mut filters = Filters::new();
    let mut versions = HashMap::new();
    for subscription in data.subscription_data_set.iter().flatten() {
        let Ok(topic) =
            to_broker_topic_name(call.gateway(), &subscription.topic).map(Arc::<str>::from)
        else {
            continue;
        };
        if versions
            .insert(topic.clone(), subscription.sub_version)
            .is_none()
        {
            filters.push((topic, subscription.filter()));
        }
    }

    let start = normalize_enum_value(
        data.consume_from_where.as_deref(),
        "CONSUME_FROM_LAST_OFFSET",
        &["CONSUME_FROM_FIRST_OFFSET", CONSUME_FROM_TIMESTAMP],
    );
    let consume_type = normalize_enum_value(
        data.consume_type.as_deref(),
        "CONSUME_PASSIVELY",
        &["CONSUME_ACTIVELY"],
    );
    let model = normalize_enum_value(
        data.message_model.as_deref(),
        "CLUSTERING",
        &["BROADCASTING"],
    );
    // The coordinator stores this text only for mqadmin's `consumerConnection`.
    let profile = format!(
        "{} {} {} {consume_type} {model} {start}",
        call.request.language,
        call.request.version,
        client.address.port()
    );

    let member = Member {
        id: client_id.clone(),
        host: client.host.as_str().into(),
        profile: profile.into(),
    };

    let filter_bytes: usize = filters
        .iter()
        .map(|(topic, filter)| topic.len() + filter.text.len() + 128)
        .sum();
    let reservation = client.reserve_state(&call.agent, 2 * ITEM_BYTES + filter_bytes)?;
    let agent = call.agent.clone();
    let now = client.registry.now();
    let starts_at_time = start == CONSUME_FROM_TIMESTAMP;

    match client.state.lock().groups.entry(group.clone()) {
        Entry::Occupied(membership) => {
            let membership = membership.into_mut();
            membership.agent = agent;
            membership.member = member;
            membership.filters = filters;
            membership.subscription_versions = versions;
            membership.last_heartbeat = now;
            membership.starts_from_timestamp = starts_at_time;
            membership.reservation = reservation;
        }
        Entry::Vacant(vacant) => {
            let client_group_name = data.group_name.clone();
            let _registry_entry = client
                .registry
                .register(client, Role::Consumer(group.clone()));
            vacant.insert(Membership {
                agent,
                client_group_name,
                member,
                filters,
                subscription_versions: versions,
                starts_from_timestamp: starts_at_time,
                is_orderly: false,
                last_heartbeat: now,
                members_hash: None,
                reservation,
                _registry_entry,
            });
        }
    }
    Ok(group)
}

/// Maps a client's value of an enum to a known spelling: the one among `others` that equals `value`
/// in any letter case, or else `default`. mqadmin, RocketMQ's admin tool, fails on a value that it
/// does not know.
fn normalize_enum_value(
    value: Option<&str>,
    default: &'static str,
    others: &[&'static str],
) -> &'static str {
    let Some(value) = value else { return default };
    others
        .iter()
        .copied()
        .find(|word| value.eq_ignore_ascii_case(word))
        .unwrap_or(default)
}

/// Registers the client at the coordinator of each group in its heartbeat, and then responds. One
/// group's error does not stop the others, and the first error is returned.
pub(crate) async fn complete_heartbeat(
    call: &Call,
    groups: Vec<Result<Arc<str>>>,
) -> Result<Frame> {
    let joins = groups.into_iter().map(|group| async {
        join_group(
            &call.client,
            &group?,
            JoinReason::ClientRequest,
            call.time_left(),
        )
        .await
    });
    let outcomes: Vec<_> = stream::iter(joins.collect::<Vec<_>>())
        .buffered(PARALLEL_MAX)
        .collect()
        .await;
    outcomes
        .into_iter()
        .collect::<Result<()>>()
        .map(|()| Frame::default())
}

/// Registers or renews a client at its group's coordinator, and tells the client to rebalance if
/// the members have changed. Does nothing if the client has left the group.
async fn join_group(
    client: &Client,
    group: &Arc<str>,
    reason: JoinReason,
    timeout: Duration,
) -> Result<()> {
    let Some((agent, request)) = build_join_request(client, &client.state.lock(), group, reason)
    else {
        return Ok(());
    };
    let response = agent
        .call_coordinator(
            group,
            member_list::MemberListRequest::Register(request),
            timeout,
        )
        .await?;
    client.notify_if_members_changed(group, response.fingerprint);
    Ok(())
}

/// Builds the request that reports a client to its group's coordinator, with the partitions that it
/// has pulled lately. Also returns the agent with the client's permissions. `None` if the client
/// has left the group.
fn build_join_request(
    client: &Client,
    state: &ClientState,
    group: &Arc<str>,
    reason: JoinReason,
) -> Option<(Arc<RocketAgent>, MemberRegistration)> {
    let membership = state.groups.get(group)?;
    let now = client.registry.now();
    let mut queues = BTreeMap::<Arc<str>, Vec<i32>>::new();
    let exists = |topic: &str, queue: i32| {
        let image = client.registry.gateway.image();
        image
            .topic(topic)
            .is_some_and(|topic| topic.partition(queue).is_some())
    };
    for ((cursor_group, (topic, queue)), cursor) in &state.cursors {
        let is_reading = cursor
            .last_pull_at
            .is_some_and(|last_pull_at| now < last_pull_at + ACTIVE_READER_TIMEOUT);
        if cursor_group == group && is_reading && exists(topic, *queue) {
            queues.entry(topic.clone()).or_default().push(*queue);
        }
    }
    for queue_ids in queues.values_mut() {
        queue_ids.sort_unstable();
    }

    let request = MemberRegistration {
        member: membership.member.clone(),
        queues: queues.into_iter().collect(),
        filters: membership.filters.clone(),
        connection: client.connection_id,
        // Only a member that the coordinator has confirmed can be renewed.
        is_renewal: reason == JoinReason::Renewal && membership.members_hash.is_some(),
        is_observer: false,
    };
    Some((membership.agent.clone(), request))
}

/// Renews a client's group memberships at the coordinators. This runs once per `RENEWAL_PERIOD`.
///
/// It also cleans up: the client leaves the groups without recent heartbeats or valid credentials.
/// Its unused producer groups and cursors (positions in partitions) are dropped.
pub(crate) async fn renew_memberships(client: Arc<Client>) {
    let now = client.registry.now();
    let auth = client.registry.gateway.guard();
    let (expired, groups): (Vec<_>, Vec<_>) = {
        let state = &mut *client.state.lock();
        state
            .producers
            .retain(|_, producer| now < producer.last_heartbeat + SILENCE_MAX);
        state.cursors.retain(|_, cursor| {
            cursor
                .read_ahead
                .take_if(|read_ahead| !read_ahead.is_fresh(now));
            now < cursor.last_used_at + SILENCE_MAX
        });

        let groups_with_cursors: HashSet<_> =
            state.cursors.keys().map(|(group, _)| group).collect();
        state
            .reader_entries
            .retain(|group, _| groups_with_cursors.contains(group));

        let expired = state
            .groups
            .extract_if(|_, membership| {
                now >= membership.last_heartbeat + SILENCE_MAX
                    || !auth.is_login_current(membership.agent.caller())
            })
            .collect();
        (expired, state.groups.keys().cloned().collect())
    };

    // The calls get only a part of the period, so that a slow coordinator does not delay the next
    // renewal.
    send_leave_requests(&client, expired, RENEWAL_PERIOD / 4).await;
    let client = &client;
    // After a failure, the next period renews the membership.
    let renew = |group| async move {
        drop(join_group(client, &group, JoinReason::Renewal, RENEWAL_PERIOD / 4).await);
    };
    stream::iter(groups)
        .for_each_concurrent(PARALLEL_MAX, renew)
        .await;
}

/// Removes a client from a producer group, a consumer group or both. Flushes a consumer's offsets
/// first, for the next owner of its partitions.
pub(crate) async fn unregister_client(call: &Call) -> Result<Frame> {
    let field = |name| {
        call.request
            .fields
            .get(name)
            .filter(|value| !value.is_empty())
    };
    if let Some(group) = field("producerGroup") {
        call.client.state.lock().producers.remove(group);
    }

    if let Some(group) = field("consumerGroup") {
        let group = to_broker_group_name(group)?;
        let flush_result = offsets::flush_for_group(call, &group).await;
        let membership = call.client.state.lock().groups.remove_entry(&*group);
        send_leave_requests(
            &call.client,
            membership.into_iter().collect(),
            call.time_left(),
        )
        .await;
        // The client leaves even if the flush has failed. Its unflushed cursors then stay for
        // another try.
        flush_result?;
        call.client
            .state
            .lock()
            .cursors
            .retain(|(cursor_group, _), cursor| **cursor_group != *group || !cursor.is_flushed);
    }
    Ok(Frame::default())
}

/// Forgets all state of a client, and removes it from its groups.
pub(crate) async fn leave_all_groups(client: &Client) {
    let ClientState { groups, .. } = std::mem::take(&mut *client.state.lock());
    send_leave_requests(client, groups.into_iter().collect(), CALL_TIME).await;
}

/// Tells the coordinators that a client has left these groups. If that fails, the membership
/// expires without renewals.
async fn send_leave_requests(
    client: &Client,
    groups: Vec<(Arc<str>, Membership)>,
    timeout: Duration,
) {
    // The registry entries are dropped before the wait: a heartbeat may register the client again
    // meanwhile.
    let groups: Vec<_> = groups
        .into_iter()
        .map(|(group, membership)| (group, membership.agent, membership.member.id))
        .collect();
    let requests =
        stream::iter(groups).for_each_concurrent(PARALLEL_MAX, |(group, agent, id)| async move {
            let leave = member_list::MemberListRequest::Leave(id, client.connection_id);
            drop(agent.call_coordinator(&group, leave, timeout).await);
        });
    requests.await;
}

/// Lists the members of a group. Registers the caller again first if the coordinator has lost it.
///
/// A client that is missing from the list drops its queues. After an error or a timeout it keeps
/// them.
pub(crate) async fn list_members(call: &Call) -> Result<Frame> {
    let group = call.authorized_group(call.required_field("consumerGroup")?, Action::Describe)?;
    let caller_id = call
        .client
        .state
        .lock()
        .groups
        .get(&group)
        .map(|membership| membership.member.id.clone());
    let fetch_members = || {
        call.agent.call_coordinator(
            &group,
            member_list::MemberListRequest::Members,
            call.time_left(),
        )
    };

    let mut members = fetch_members().await?.members;
    if caller_id.is_some_and(|id| members.iter().all(|member| member.id != id)) {
        join_group(
            &call.client,
            &group,
            JoinReason::ClientRequest,
            call.time_left(),
        )
        .await?;
        members = fetch_members().await?.members;
    }

    Code::Failed.ensure(!members.is_empty(), "the group has no consumer")?;
    Ok(Frame::with_body(
        json!({"consumerIdList": members.iter().map(|member| &member.id).collect::<Vec<_>>()}),
    ))
}
