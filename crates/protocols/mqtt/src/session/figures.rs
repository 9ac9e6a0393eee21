//! The statistics below `$SYS`, with Mosquitto's names. They are those of the client's node, have
//! QoS 0, and are stored nowhere.

use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::access::Action;
use env::clock::{Deadline, Timer};

use super::{Session, SysStatistics, find_subscription};
use crate::agent::MqttAgent;
use crate::machine::{Message, SessionShard, ShardStats, Subscription};
use crate::metrics::{CONNECTIONS, DELIVERED, PUBLISHED, total_dropped};

/// Mosquitto's `sys_interval`.
const PERIOD: Duration = Duration::from_secs(10);

/// The node's current `$SYS` statistics as messages, in reverse order.
fn collect_sys_messages(agent: &MqttAgent) -> Vec<Message> {
    let shard_client = &agent.fanout.shard_client;
    let mut shards = Vec::new();
    shard_client
        .drivers
        .for_each_machine(|shard: &SessionShard| shards.push(shard.stats()));
    let stats: ShardStats = shards.into_iter().sum();
    let [received, sent] = agent.gateway().connections().traffic_of("mqtt");
    let connected = CONNECTIONS.load(Relaxed) as u64;
    let [published, delivered] = [&PUBLISHED, &DELIVERED].map(|counter| counter.load(Relaxed));
    let offline = stats.sessions.saturating_sub(stats.connected) as u64;
    let counts = [
        ("clients/connected", connected),
        ("clients/disconnected", offline),
        ("clients/total", connected + offline),
        ("bytes/received", received),
        ("bytes/sent", sent),
        ("messages/received", published),
        ("messages/sent", delivered),
        ("publish/messages/received", published),
        ("publish/messages/sent", delivered),
        ("publish/messages/dropped", total_dropped()),
        ("retained messages/count", stats.retained as u64),
    ];

    let texts = [
        (
            "version",
            concat!("walser version ", env!("CARGO_PKG_VERSION")).to_owned(),
        ),
        (
            "uptime",
            format!(
                "{} seconds",
                shard_client
                    .router
                    .now()
                    .saturating_sub(agent.fanout.started_at)
                    .as_secs()
            ),
        ),
    ];

    let values = texts
        .into_iter()
        .chain(counts.map(|(name, count)| (name, count.to_string())));
    values
        .rev()
        .map(|(name, text)| Message {
            name: format!("$SYS/broker/{name}"),
            payload: text.into(),
            ..Message::default()
        })
        .collect()
}

impl Session {
    /// Starts to send the broker's statistics to a new subscription, if it is below `$SYS` and not
    /// shared.
    pub(super) fn start_sys_stats(&mut self, subscription_key: u64, subscription: &Subscription) {
        if subscription.filter.starts_with("$SYS/") && subscription.membership.is_none() {
            let mut subscription_keys = self
                .sys_stats
                .take()
                .map(|stats| stats.subscription_keys)
                .unwrap_or_default();
            subscription_keys.retain(|other_subscription_key| {
                *other_subscription_key != subscription_key
                    && self.subscription(*other_subscription_key).is_some()
            });
            subscription_keys.push(subscription_key);
            let timer = Timer::at(Deadline::after(Duration::ZERO));
            self.sys_stats = Some(Box::new(SysStatistics {
                timer,
                unsent: Vec::new(),
                subscription_keys,
                is_first: true,
            }));
        }
    }

    /// The next `$SYS` statistic that the client subscribes to and may read, with the key of its
    /// subscription. New values are collected once per `PERIOD`.
    pub(super) fn poll_sys_stat(&mut self, context: &mut Context<'_>) -> Poll<(u64, Message)> {
        let Some(SysStatistics {
            timer,
            unsent,
            subscription_keys,
            is_first,
        }) = self.sys_stats.as_deref_mut()
        else {
            return Poll::Pending;
        };
        loop {
            let Some(message) = unsent.pop() else {
                ready!(timer.poll(context));
                *timer = Timer::at(Deadline::after(PERIOD));
                *unsent = collect_sys_messages(&self.agent);
                let is_retained = std::mem::take(is_first);
                for message in unsent.iter_mut() {
                    message.is_retained = is_retained;
                }
                continue;
            };

            let config = self.agent.gateway().config();
            let matches_message = |subscription_key: &&u64| {
                find_subscription(&self.subscriptions, **subscription_key)
                    .is_some_and(|subscription| names::matches(&subscription.filter, &message.name))
            };

            if let Some(subscription_key) = subscription_keys.iter().find(matches_message)
                && self.agent.is_authorized(
                    Action::Read,
                    &message.name,
                    &config.mqtt.rule_for(&message.name).topic,
                )
            {
                return Poll::Ready((*subscription_key, message));
            }
        }
    }
}
