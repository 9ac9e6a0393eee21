//! The locks with which ordered consumers keep a queue to themselves.

use broker::groups::member_list;
use std::collections::HashSet;
use std::sync::Arc;

use broker::access::Action;
use gateway::TopicAndPartition;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::offsets;
use crate::limits::ID_BYTES_MAX;
use crate::remoting::call::Call;
use crate::remoting::frame::Frame;
use crate::remoting::refusal::{Code, Result};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Body {
    consumer_group: String,
    client_id: Arc<str>,
    mq_set: Option<Vec<Queue>>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Queue {
    topic: String,
    broker_name: String,
    queue_id: i32,
}

struct LockRequest {
    group: Arc<str>,
    client: Arc<str>,
    /// The requested queues that exist and that the caller may read.
    queues: Vec<(TopicAndPartition, Queue)>,
}

impl LockRequest {
    /// Parses and checks the body of a request about queue locks. Leaves out the queues that are invalid or that the caller may not read.
    fn read(call: &Call) -> Result<LockRequest> {
        let Body { consumer_group, client_id, mq_set } = call.json()?;
        let group = call.group(&consumer_group, Action::Read)?;
        Code::Illegal.unless(
            (1..=ID_BYTES_MAX).contains(&client_id.len()),
            "the client id is missing or too long",
        )?;

        let place = |it: Queue| {
            Some((call.topic(&it.topic, Action::Read).ok()?.place(it.queue_id).ok()?, it))
        };
        Ok(LockRequest {
            group,
            client: client_id,
            queues: mq_set.into_iter().flatten().filter_map(place).collect(),
        })
    }

    fn places(&self) -> Vec<TopicAndPartition> {
        self.queues.iter().map(|it| it.0.clone()).collect()
    }
}

/// Asks the coordinator for the locks on some queues, and answers with those that were granted. Marks the client as an ordered consumer.
pub(crate) async fn lock(call: &Call) -> Result<Frame> {
    let locking = LockRequest::read(call)?;
    if let Some(membership) = call.client.state.lock().groups.get_mut(&locking.group) {
        membership.is_orderly = true;
    }

    let asked = member_list::Call::Lock(locking.client.clone(), locking.places());
    let locked: HashSet<_> = call
        .agent
        .call_member_list(&locking.group, asked, call.time_left())
        .await?
        .locked
        .into_iter()
        .collect();
    let granted: Vec<_> = locking
        .queues
        .iter()
        .filter(|(place, _)| locked.contains(place))
        .map(|(_, queue)| queue)
        .collect();
    Ok(Frame::of(json!({"lockOKMQSet": granted})))
}

pub(crate) async fn unlock(call: &Call) -> Result<Frame> {
    let locking = LockRequest::read(call)?;
    // The next owner of the lock has to find the last offset. If that cannot be stored, the lock stays until it expires.
    offsets::store_for(call, &locking.group).await?;
    let asked = member_list::Call::Unlock(locking.client.clone(), locking.places());
    call.agent.call_member_list(&locking.group, asked, call.time_left()).await?;
    Ok(Frame::default())
}
