//! SyncLiteSubscription. A lite topic is the records of one key, which a group reads as a keyed
//! queue.
//!
//! Only the session has the set of a client. The client sends all of it again every 30 seconds.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::TopicImage;
use broker::access::Action;
use tokio::sync::watch;

use crate::call::Call;
use crate::limits::{LITE_TAIL_MAX, LITE_TOPICS_MAX};
use crate::message::check_lite_topic;
use crate::proto::{LiteRequest, LiteStart};
use crate::status::{Code, Result};
use gateway::{KeySeekTarget, LiteTopics, Position};

/// The values of `action`.
const ADD: i32 = 0;
const REMOVE: i32 = 1;
const REPLACE: i32 = 2;
const CLEAR: i32 = 3;

/// The values of `policy` that move a group.
const POLICY_FIRST: i32 = 1;
const POLICY_END: i32 = 2;

/// Handles SyncLiteSubscription: changes the set of lite topics that the caller reads in a group. A
/// lite topic is the records of one key in a topic. For added ones, this first moves the group to
/// the requested start.
pub(crate) async fn handle(call: &Call, request: LiteRequest) -> Result<()> {
    let group = call.authorized_group(&request.group)?;
    let topic = call.authorized_topic(&request.topic, Action::Read)?;
    check_lite_topic_count(request.lite_topics.len())?;
    request
        .lite_topics
        .iter()
        .try_for_each(|name| check_lite_topic(name))?;

    let names: BTreeSet<Arc<str>> = request.lite_topics.into_iter().map(Into::into).collect();
    let session = call.touch_session()?;
    let generation = Some(call.state_generation(&topic.name)?);
    // Store that the group reads by key, again after the topic was recreated or a group was reset.
    if call
        .subscription(&mut session.lock(), &group, &topic.name)?
        .marked_keyed_in
        != generation
    {
        call.agent.mark_keyed(&group, &topic).await?;
        call.subscription(&mut session.lock(), &group, &topic.name)?
            .marked_keyed_in = generation;
    }

    if let Some(start) = parse_start(&request.start)?
        && request.action == ADD
    {
        for key in &names {
            call.agent
                .seek_key(group.clone(), &topic, key.clone(), start, call.time_left())
                .await?;
        }
    }

    let mut session = session.lock();
    session.is_lite = Some(true);
    let subscription = call.subscription(&mut session, &group, &topic.name)?;
    let old_names = subscription.lite_topics.borrow().clone();
    let new_names = match request.action {
        ADD => &*old_names | &names,
        REMOVE => &*old_names - &names,
        REPLACE => names,
        CLEAR => BTreeSet::new(),
        _ => return Err(Code::BadRequest.with_message("the action is unknown")),
    };

    check_lite_topic_count(new_names.len())?;
    let reservation = subscription
        .lite_reservation
        .get_or_insert(call.reserve_session_entries(0)?);
    Code::Busy.ensure(
        reservation.resize(new_names.len(), crate::limits::SESSION_ITEMS_MAX),
        crate::sessions::TOO_MANY_ITEMS,
    )?;
    subscription.lite_topics.send_replace(Arc::new(new_names));
    Ok(())
}

/// Returns a watch on the lite topics that the caller subscribes to, or `None` for an ordinary
/// consumer. A lite topic is a sub-topic: the records with one key.
///
/// A receive request does not say which kind of consumer sends it. The client's settings do, but
/// after a failover they may arrive later. Until then, the group's stored "reads by key" flag
/// decides. So a lite consumer never gets the messages of other lite topics.
pub(super) async fn watch_lite_topics(
    call: &Call,
    group: &Arc<str>,
    topic: &TopicImage,
) -> Result<Option<watch::Receiver<LiteTopics>>> {
    let session = call.touch_session()?;
    if session.lock().is_lite.is_none() {
        let is_keyed = Box::pin(call.agent.is_keyed(group, topic)).await?;
        session.lock().is_lite.get_or_insert(is_keyed);
    }
    let mut session = session.lock();
    let topics = call
        .subscription(&mut session, group, &topic.name)?
        .lite_topics
        .subscribe();
    Ok((session.is_lite == Some(true)).then_some(topics))
}

fn check_lite_topic_count(count: usize) -> Result<()> {
    Code::TooManyLiteTopics.ensure(
        count <= LITE_TOPICS_MAX.into(),
        format_args!("a client can read {LITE_TOPICS_MAX} lite topics"),
    )
}

/// Parses where a new subscription to a lite topic (the records of one key) begins. `None` if the
/// group continues from its stored position.
fn parse_start(requested: &LiteStart) -> Result<Option<KeySeekTarget>> {
    Ok(Some(match *requested {
        LiteStart {
            offset: Some(offset),
            ..
        } => KeySeekTarget::Offset(offset),
        LiteStart { time: Some(ms), .. } => KeySeekTarget::At(Position::Time(ms)),
        LiteStart {
            tail: Some(count), ..
        } => {
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            Code::BadOffset.ensure(
                count <= LITE_TAIL_MAX,
                format_args!(
                    "a subscription can start with the last 0 to {LITE_TAIL_MAX} messages"
                ),
            )?;
            KeySeekTarget::Tail(count)
        }
        LiteStart {
            policy: POLICY_FIRST,
            ..
        } => KeySeekTarget::At(Position::Start),
        LiteStart {
            policy: POLICY_END, ..
        } => KeySeekTarget::At(Position::End),
        LiteStart { .. } => return Ok(None),
    }))
}
