//! What operators see of sessions and retained messages, and do to them.

pub mod request;
#[cfg(feature = "http")]
pub(crate) mod routes;
mod subscribing;

use crate::agent::MqttAgent;
use broker::access::{Action, QuotaKind};
use gateway::{Eviction, Kind, Result, incomplete, no_such};

use crate::machine::{Branch, Census, Message, Page, Reply, Request, Subscription, Summary};
use crate::record;

/// The most times that a deletion evicts a client that keeps reconnecting.
const EVICTIONS_MAX: usize = 5;
/// The most sessions in one answer.
const LISTED_MAX: usize = 1_001;

impl MqttAgent {
    /// Counts the sessions and the retained messages of the cluster.
    pub async fn count_sessions(&self) -> Result<Census> {
        self.require_for_cluster(Action::Describe)?;
        let replies = self.fanout.remote.ask_all(Request::Census).await?.into_iter();
        replies
            .map(|it| if let Reply::Census(census) = it { Ok(census) } else { Err(incomplete()) })
            .sum()
    }

    /// The topic mappings of this node. Each is a prefix of MQTT topic names, with the topic that stores their messages.
    pub fn rules(&self) -> Result<Vec<(String, String)>> {
        self.require_for_cluster(Action::Describe)?;
        Ok(self
            .gateway()
            .config()
            .mqtt
            .rules()
            .map(|it| (it.prefix.to_string(), it.topic.to_string()))
            .collect())
    }

    /// Whether this node has a listener for MQTT.
    pub fn is_served(&self) -> Result<bool> {
        self.require_for_cluster(Action::Describe)?;
        Ok(!self.gateway().config().mqtt.listeners.is_empty())
    }

    /// Lists up to `count` sessions whose client ids begin with `prefix` and sort after `after`.
    pub async fn sessions(&self, prefix: &str, after: &str, count: usize) -> Result<Vec<Summary>> {
        self.require_for_cluster(Action::Describe)?;
        let count = count.min(LISTED_MAX);
        let request = Request::List { prefix: prefix.to_owned(), after: after.to_owned(), count };
        let mut all = Vec::new();
        for reply in self.fanout.remote.ask_all(request).await? {
            let Reply::Listed(some) = reply else { return Err(incomplete()) };
            all.extend(some);
        }

        all.sort_unstable_by(|one, other| one.client.cmp(&other.client));
        all.truncate(count);
        Ok(all)
    }

    /// One session with its subscriptions.
    pub async fn session(&self, client: &str) -> Result<(Summary, Vec<Subscription>)> {
        self.require_for_cluster(Action::Describe)?;
        match self.ask_about(client, Request::Describe(client.into())).await? {
            Reply::Described(summary, subscriptions) => Ok((*summary, subscriptions)),
            _ => Err(incomplete()),
        }
    }

    /// Ends the connection of a client. Its will is published.
    pub async fn disconnect(&self, client: &str) -> Result<()> {
        self.require_for_cluster(Action::Alter)?;
        let holder = self.session(client).await?.0.holder;
        let holder = holder.ok_or_else(|| {
            Kind::Conflict.because("The client has a session, but no connection.")
        })?;
        self.fanout.remote.evict(holder, Eviction::Operator).await;
        self.audit("DisconnectMqttClient", client, Ok(()))
    }

    /// Ends the connection and the session of a client.
    pub async fn delete_session(&self, client: &str) -> Result<()> {
        self.require_for_cluster(Action::Alter)?;
        for evictions in 0..EVICTIONS_MAX {
            match self.ask_about(client, Request::Delete(client.into())).await {
                Ok(Reply::Held(holder)) => {
                    self.fanout.remote.evict(holder, Eviction::Operator).await;
                }
                Err(error) if !error.is(Kind::NotFound) || evictions == 0 => return Err(error),
                // After an eviction, `NotFound` is a success too: the session may have ended with its connection.
                _ => return self.audit("DeleteMqttSession", client, Ok(())),
            }
        }
        Err(Kind::Conflict.because("The client keeps coming back, or its node does not answer."))
    }

    /// The next retained messages of a filter that the caller may read.
    pub async fn retained(&self, filter: &str, after: &str) -> Result<Page> {
        Kind::Invalid.unless(
            names::is_filter(filter),
            "A filter has levels between slashes. + and a final # are whole levels.",
        )?;

        let remote = &self.fanout.remote;
        let config = self.gateway().config();
        self.require_name(Action::Read, filter, &config.mqtt.rule_for(filter).topic)?;
        self.require_service()?;

        // The barrier makes the page include what the caller has published before.
        let partitions =
            crate::driver::mapping::all(remote.node(), |prefix| names::reaches(filter, prefix));
        let mut page = remote.retained(filter, after, remote.barrier(&partitions).await?).await?;
        let now_ms = remote.now_ms();
        page.found.retain(|it| {
            it.message.expires_ms.is_none_or(|it| it > now_ms) && self.may_read_kept(it)
        });
        self.pay(QuotaKind::Fetch, page.found.iter().map(|it| it.message.payload.len()).sum())
            .await;
        Ok(page)
    }

    /// The levels that follow a prefix in the names of retained messages, and whether there are more.
    pub async fn branches(&self, prefix: &str) -> Result<(Vec<Branch>, bool)> {
        self.require_for_cluster(Action::Describe)?;
        // The caller sees what it has published before: each shard waits for the barrier.
        let remote = &self.fanout.remote;
        let barrier = remote.barrier(&crate::driver::mapping::all(remote.node(), |_| true)).await?;
        remote.ask_all(Request::after(barrier)).await?;
        let mut all = Vec::new();
        let mut has_more = false;
        for reply in self.fanout.remote.ask_all(Request::Branches(prefix.to_owned())).await? {
            let Reply::Branches(some, is_cut) = reply else { return Err(incomplete()) };
            all.extend(some);
            has_more |= is_cut;
        }

        all.retain(|it| it.kept.as_ref().is_none_or(|it| self.may_read_kept(&it.0)));
        all.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        all.dedup_by(|one, other| one.path == other.path);
        Ok((all, has_more))
    }

    /// Publishes one message.
    pub async fn publish(&self, message: &Message) -> Result<()> {
        Kind::Invalid.unless(
            names::is_name(&message.name),
            "A name is not empty, and has no +, # or control character.",
        )?;
        Kind::Invalid.unless(message.qos <= 2, "The QoS is 0, 1 or 2.")?;

        let remote = &self.fanout.remote;
        let config = self.gateway().config();
        self.require_publishing(&config.mqtt, &message.name)?;
        self.require_service()?;
        if message.is_retained {
            remote.ensure_shards().await?;
        }

        self.pay(QuotaKind::Produce, record::size_of(message)).await;
        remote.publish(message, self.client(), self.caller().who()).await
    }

    /// Sends a request to the shard of a client's session. Fails with "no such session" if the session or the state topic is missing.
    async fn ask_about(&self, client: &str, request: Request) -> Result<Reply> {
        match self.fanout.remote.ask(client, request).await {
            Ok(Reply::Gone) => Err(no_such("MQTT session", client)),
            Err(error) if error.is(Kind::NoTopic) => Err(no_such("MQTT session", client)),
            outcome => outcome,
        }
    }
}
