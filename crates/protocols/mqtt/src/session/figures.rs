//! The figures below `$SYS`, with Mosquitto's names. They are those of the client's node, have QoS 0, and are stored nowhere.

use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::access::Action;
use env::clock::{Deadline, Timer};

use super::{Session, SysStatistics, in_slot};
use crate::agent::MqttAgent;
use crate::machine::{Census, Message, SessionShard, Subscription};
use crate::metrics::{CONNECTIONS, DELIVERED, PUBLISHED, dropped_in_all};

/// Mosquitto's `sys_interval`.
const PERIOD: Duration = Duration::from_secs(10);

/// The current figures as messages, in reverse order.
fn measure(agent: &MqttAgent) -> Vec<Message> {
    let remote = &agent.fanout.remote;
    let mut shards = Vec::new();
    remote.drivers.look(|it: &SessionShard| shards.push(it.census()));
    let census: Census = shards.into_iter().sum();
    let [received, sent] = agent.gateway().connections().traffic_of("mqtt");
    let connected = CONNECTIONS.load(Relaxed) as u64;
    let [published, delivered] = [&PUBLISHED, &DELIVERED].map(|it| it.load(Relaxed));
    let away = census.sessions.saturating_sub(census.connected) as u64;
    let counts = [
        ("clients/connected", connected),
        ("clients/disconnected", away),
        ("clients/total", connected + away),
        ("bytes/received", received),
        ("bytes/sent", sent),
        ("messages/received", published),
        ("messages/sent", delivered),
        ("publish/messages/received", published),
        ("publish/messages/sent", delivered),
        ("publish/messages/dropped", dropped_in_all()),
        ("retained messages/count", census.retained as u64),
    ];

    let texts = [
        ("version", concat!("walser version ", env!("CARGO_PKG_VERSION")).to_owned()),
        (
            "uptime",
            format!("{} seconds", remote.router.now().saturating_sub(agent.fanout.began).as_secs()),
        ),
    ];

    let all = texts.into_iter().chain(counts.map(|(name, count)| (name, count.to_string())));
    all.rev()
        .map(|(name, text)| Message {
            name: format!("$SYS/broker/{name}"),
            payload: text.into(),
            ..Message::default()
        })
        .collect()
}

impl Session {
    /// Starts to send the broker's statistics to a new subscription, if it is below `$SYS` and not shared.
    pub(super) fn begin_figures(&mut self, slot: u64, subscription: &Subscription) {
        if subscription.filter.starts_with("$SYS/") && subscription.membership.is_none() {
            let mut slots = self.figures.take().map(|it| it.slots).unwrap_or_default();
            slots.retain(|it| *it != slot && self.subscription(*it).is_some());
            slots.push(slot);
            let timer = Timer::at(Deadline::after(Duration::ZERO));
            self.figures =
                Some(Box::new(SysStatistics { timer, due: Vec::new(), slots, is_first: true }));
        }
    }

    /// The next figure that the client subscribes to and may read, with its subscription.
    pub(super) fn poll_figure(&mut self, context: &mut Context<'_>) -> Poll<(u64, Message)> {
        let Some(SysStatistics { timer, due, slots, is_first }) = self.figures.as_deref_mut()
        else {
            return Poll::Pending;
        };
        loop {
            let Some(message) = due.pop() else {
                ready!(timer.poll(context));
                *timer = Timer::at(Deadline::after(PERIOD));
                *due = measure(&self.agent);
                let is_retained = std::mem::take(is_first);
                for message in due.iter_mut() {
                    message.is_retained = is_retained;
                }
                continue;
            };

            let config = self.agent.gateway().config();
            let selects = |slot: &&u64| {
                in_slot(&self.subscriptions, **slot)
                    .is_some_and(|it| names::matches(&it.filter, &message.name))
            };

            if let Some(slot) = slots.iter().find(selects)
                && self.agent.may_name(
                    Action::Read,
                    &message.name,
                    &config.mqtt.rule_for(&message.name).topic,
                )
            {
                return Poll::Ready((*slot, message));
            }
        }
    }
}
