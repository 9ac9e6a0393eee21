//! What operators see of sessions and retained messages, and do to them.

pub mod request;
#[cfg(feature = "http")]
pub(crate) mod routes;
mod subscribing;

use crate::agent::MqttAgent;
use broker::SubmitMode;
use broker::access::{Action, QuotaKind};
use broker::admin::{Administration, ChangePlan, ExecutionMode, SingleOperation};
use gateway::{Eviction, Kind, Result, incomplete_response, not_found};

use crate::machine::{Branch, Message, Page, Reply, Request, ShardStats, Subscription, Summary};
use crate::record;

/// The most times that a deletion evicts a client that keeps reconnecting.
const EVICTIONS_MAX: usize = 5;
/// The most sessions in one response.
const LISTED_SESSIONS_MAX: usize = 1_001;

/// The admin operation that ends the connection or the session of a client.
struct EndClient {
    agent: MqttAgent,
    client_id: String,
    ending: Ending,
}

#[derive(Clone, Copy)]
enum Ending {
    Connection,
    Session,
}

impl SingleOperation for EndClient {
    type Output = ();
    type Error = gateway::Error;

    async fn plan(&mut self, _: &Administration) -> ChangePlan {
        let name = match self.ending {
            Ending::Connection => "DisconnectMqttClient",
            Ending::Session => "DeleteMqttSession",
        };
        ChangePlan::new(name, &self.client_id, Vec::new())
    }

    async fn apply(self, _: &Administration, mode: &SubmitMode) -> Result<()> {
        let (agent, client_id) = (self.agent, self.client_id);
        agent.require_node_available()?;
        match (mode, self.ending) {
            (SubmitMode::ValidateOnly, _) => agent.session(&client_id).await.map(drop),
            (_, Ending::Connection) => agent.evict_client(&client_id).await,
            (_, Ending::Session) => agent.evict_and_delete(&client_id).await,
        }
    }
}

impl MqttAgent {
    /// Counts the sessions and the retained messages of the cluster.
    pub async fn count_sessions(&self) -> Result<ShardStats> {
        self.require_cluster_permission(Action::Describe)?;
        let replies = self
            .fanout
            .shard_client
            .call_all_shards(Request::Stats)
            .await?
            .into_iter();
        replies
            .map(|reply| {
                if let Reply::Stats(census) = reply {
                    Ok(census)
                } else {
                    Err(incomplete_response())
                }
            })
            .sum()
    }

    /// The topic mappings of this node. Each is a prefix of MQTT topic names, with the topic that
    /// stores their messages.
    pub fn topic_mappings(&self) -> Result<Vec<(String, String)>> {
        self.require_cluster_permission(Action::Describe)?;
        Ok(self
            .gateway()
            .config()
            .mqtt
            .mapping_rules()
            .map(|mapping| (mapping.prefix.to_string(), mapping.topic.to_string()))
            .collect())
    }

    /// Whether this node has a listener for MQTT.
    pub fn has_listener(&self) -> Result<bool> {
        self.require_cluster_permission(Action::Describe)?;
        Ok(!self.gateway().config().mqtt.listeners.is_empty())
    }

    /// Lists up to `count` sessions whose client ids begin with `prefix` and sort after `after`.
    pub async fn sessions(&self, prefix: &str, after: &str, count: usize) -> Result<Vec<Summary>> {
        self.require_cluster_permission(Action::Describe)?;
        let count = count.min(LISTED_SESSIONS_MAX);
        let request = Request::List {
            prefix: prefix.to_owned(),
            after: after.to_owned(),
            count,
        };
        let mut sessions = Vec::new();
        for reply in self.fanout.shard_client.call_all_shards(request).await? {
            let Reply::Listed(shard_sessions) = reply else {
                return Err(incomplete_response());
            };
            sessions.extend(shard_sessions);
        }

        sessions.sort_unstable_by(|one, other| one.client.cmp(&other.client));
        sessions.truncate(count);
        Ok(sessions)
    }

    /// One session with its subscriptions.
    pub async fn session(&self, client_id: &str) -> Result<(Summary, Vec<Subscription>)> {
        self.require_cluster_permission(Action::Describe)?;
        match self
            .call_session_shard(client_id, Request::Describe(client_id.into()))
            .await?
        {
            Reply::Described(summary, subscriptions) => Ok((*summary, subscriptions)),
            _ => Err(incomplete_response()),
        }
    }

    /// Ends the connection of a client. Its will is published.
    pub async fn disconnect(&self, client_id: &str) -> Result<()> {
        self.end_client(client_id, Ending::Connection).await
    }

    /// Deletes the session of a client, and ends its connection.
    pub async fn delete_session(&self, client_id: &str) -> Result<()> {
        self.end_client(client_id, Ending::Session).await
    }

    async fn end_client(&self, client_id: &str, ending: Ending) -> Result<()> {
        let operation = EndClient {
            agent: self.clone(),
            client_id: client_id.to_owned(),
            ending,
        };
        self.execute(operation, ExecutionMode::Apply).await
    }

    async fn evict_client(&self, client_id: &str) -> Result<()> {
        let (summary, _) = self.session(client_id).await?;
        let holder = summary
            .holder
            .ok_or_else(|| Kind::Conflict.error("The client has a session, but no connection."))?;
        self.fanout
            .shard_client
            .evict(holder, Eviction::Operator)
            .await;
        Ok(())
    }

    /// Deletes the session of a client. If the client is connected, this first disconnects it, and
    /// then tries again.
    async fn evict_and_delete(&self, client_id: &str) -> Result<()> {
        for evictions in 0..EVICTIONS_MAX {
            match self
                .call_session_shard(client_id, Request::Delete(client_id.into()))
                .await
            {
                Ok(Reply::InUseBy(holder)) => {
                    self.fanout
                        .shard_client
                        .evict(holder, Eviction::Operator)
                        .await;
                }
                Err(error) if !error.is(Kind::NotFound) || evictions == 0 => return Err(error),
                // After an eviction, `NotFound` is a success too: the session may have ended with
                // its connection.
                _ => return Ok(()),
            }
        }
        Err(Kind::Conflict.error("The client keeps coming back, or its node does not answer."))
    }

    /// Lists the next page of retained messages that match `filter`, after the MQTT topic `after`.
    /// It omits those that have expired or that the caller may not read.
    pub async fn retained(&self, filter: &str, after: &str) -> Result<Page> {
        Kind::Invalid.ensure(
            names::is_valid_filter(filter),
            "A filter has levels between slashes. + and a final # are whole levels.",
        )?;

        let shard_client = &self.fanout.shard_client;
        let config = self.gateway().config();
        self.authorize(Action::Read, filter, &config.mqtt.rule_for(filter).topic)?;
        self.require_node_available()?;

        // The shards first catch up to the present end offsets, so that the page includes what the
        // caller has published before.
        let partitions = crate::driver::mapping::mapped_partitions(shard_client.node(), |prefix| {
            names::overlaps_prefix(filter, prefix)
        });
        let mut page = shard_client
            .fetch_retained(filter, after, shard_client.end_offsets(&partitions).await?)
            .await?;
        let now_ms = shard_client.now_ms();
        page.found.retain(|retained| {
            retained
                .message
                .expires_ms
                .is_none_or(|expires_ms| expires_ms > now_ms)
                && self.may_read_retained(retained)
        });
        self.charge_quota_and_wait(
            QuotaKind::Fetch,
            page.found
                .iter()
                .map(|retained| retained.message.payload.len())
                .sum(),
        )
        .await;
        Ok(page)
    }

    /// Lists the topic levels directly below `prefix` that have retained messages, from all shards.
    /// Also returns whether the list is truncated.
    ///
    /// A branch is either a longer prefix, or an MQTT topic with its retained message (`kept`).
    /// Messages that the caller may not read are left out.
    pub async fn branches(&self, prefix: &str) -> Result<(Vec<Branch>, bool)> {
        self.require_cluster_permission(Action::Describe)?;
        // Each shard first catches up to the present end offsets, so that the caller sees what it
        // has published before.
        let shard_client = &self.fanout.shard_client;
        let end_offsets = shard_client
            .end_offsets(&crate::driver::mapping::mapped_partitions(
                shard_client.node(),
                |_| true,
            ))
            .await?;
        shard_client
            .call_all_shards(Request::wait_for_scan(end_offsets))
            .await?;
        let mut branches = Vec::new();
        let mut has_more = false;
        for reply in self
            .fanout
            .shard_client
            .call_all_shards(Request::Branches(prefix.to_owned()))
            .await?
        {
            let Reply::Branches(shard_branches, is_truncated) = reply else {
                return Err(incomplete_response());
            };
            branches.extend(shard_branches);
            has_more |= is_truncated;
        }

        branches.retain(|branch| {
            branch
                .kept
                .as_ref()
                .is_none_or(|(retained, _)| self.may_read_retained(retained))
        });
        branches.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        branches.dedup_by(|one, other| one.path == other.path);
        Ok((branches, has_more))
    }

    /// Validates one message, checks the caller's permission and quota, and publishes it.
    pub async fn publish(&self, message: &Message) -> Result<()> {
        Kind::Invalid.ensure(
            names::is_valid_topic(&message.name),
            "A name is not empty, and has no +, # or control character.",
        )?;
        Kind::Invalid.ensure(message.qos <= 2, "The QoS is 0, 1 or 2.")?;

        let shard_client = &self.fanout.shard_client;
        let config = self.gateway().config();
        self.authorize_publish(&config.mqtt, &message.name)?;
        self.require_node_available()?;
        if message.is_retained {
            shard_client.ensure_shards().await?;
        }

        self.charge_quota_and_wait(QuotaKind::Produce, record::size_of(message))
            .await;
        shard_client
            .publish(
                message,
                self.client_id(),
                self.caller().principal_and_address(),
            )
            .await
    }

    /// Sends a request to the shard of a client's session. Fails with "no such session" if the
    /// session or the state topic is missing.
    async fn call_session_shard(&self, client_id: &str, request: Request) -> Result<Reply> {
        match self.fanout.shard_client.call(client_id, request).await {
            Ok(Reply::Gone) => Err(not_found("MQTT session", client_id)),
            Err(error) if error.is(Kind::NoTopic) => Err(not_found("MQTT session", client_id)),
            outcome => outcome,
        }
    }
}
