//! Asks the running instances of services what they are, with the services API of NATS's clients.
//!
//! Their answers are their own words. One that cannot be read is left out.

use crate::agent::NatsAgent;
use env::clock::timeout;
use gateway::Result;
use serde::{Deserialize, Serialize};
use subjects::Message;

use crate::driver::routing::Audience;
use crate::driver::sink::Round;
use crate::limits::{INSTANCES_MAX, INSTANCES_WAIT};

/// A running application that uses the NATS services API.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = "ServiceInstance"))]
pub struct Instance {
    /// The name of its service.
    pub name: String,
    /// Its own id.
    pub id: String,
    /// The version of its service.
    #[serde(default)]
    pub version: String,
    /// When it started.
    #[serde(default)]
    pub started: String,
    /// The endpoints that the instance serves.
    #[serde(default)]
    pub endpoints: Option<Vec<Endpoint>>,
}

/// A subject that an instance answers on, with the instance's own counts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = "ServiceEndpoint"))]
#[serde(default)]
pub struct Endpoint {
    /// Its name.
    pub name: String,
    /// Its subject or filter.
    pub subject: String,
    /// The requests so far.
    pub num_requests: u64,
    /// The failed requests.
    pub num_errors: u64,
    /// The last error.
    pub last_error: Option<String>,
    /// The mean time of a request, in nanoseconds.
    pub average_processing_time: f64,
}

impl NatsAgent {
    /// The instances that answer within a moment, by name.
    pub async fn service_instances(&self) -> Result<Vec<Instance>> {
        self.require_for_cluster(broker::access::Action::Describe)?;
        let (mut watch, reply) = self.new_inbox().await?;
        let router = &self.router;
        let mut all = Vec::<Instance>::new();
        let question = Message { subject: "$SRV.STATS", reply: &reply, ..Message::default() };
        let is_heard = router.route(
            &router.table.read(),
            question,
            Audience::All(Some(watch.client.client())),
            &mut Round::default(),
        );

        let collecting = async {
            while is_heard
                && all.len() < INSTANCES_MAX
                && let Ok(answers) = watch.next().await
            {
                let small = answers.iter().filter(|it| it.payload.len() <= 64 << 10);
                all.extend(small.filter_map(|it| serde_json::from_slice(&it.payload).ok()));
            }
        };

        timeout(INSTANCES_WAIT, collecting).await;
        all.sort_unstable_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));
        all.truncate(INSTANCES_MAX);
        Ok(all)
    }
}
