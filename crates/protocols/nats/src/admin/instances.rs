//! Asks the running instances of services what they are, with the services API of NATS's clients.
//!
//! The instances describe themselves. A response that cannot be parsed is left out.

use crate::agent::NatsAgent;
use env::clock::timeout;
use gateway::Result;
use serde::{Deserialize, Serialize};
use subjects::Message;

use crate::driver::routing::Audience;
use crate::driver::sink::DeliveryBatch;
use crate::limits::{INSTANCES_MAX, INSTANCES_WAIT};

/// A larger response of an instance is skipped.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// A running application that uses the NATS services API.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "ServiceInstance")
)]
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
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "ServiceEndpoint")
)]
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
    /// Broadcasts `$SRV.STATS`, the discovery request of NATS's services API, and returns the
    /// instances that respond within `INSTANCES_WAIT`, sorted by name. Oversized or malformed
    /// responses are skipped.
    pub async fn service_instances(&self) -> Result<Vec<Instance>> {
        self.require_cluster_permission(broker::access::Action::Describe)?;
        let (mut inbox, reply) = self.new_inbox().await?;
        let router = &self.router;
        let mut instances = Vec::<Instance>::new();
        let request = Message {
            subject: "$SRV.STATS",
            reply: &reply,
            ..Message::default()
        };
        let has_subscribers = router.route(
            &router.table.read(),
            request,
            Audience::All(Some(inbox.client.state())),
            &mut DeliveryBatch::default(),
        );

        let collecting = async {
            while has_subscribers
                && instances.len() < INSTANCES_MAX
                && let Ok(responses) = inbox.next().await
            {
                let small = responses
                    .iter()
                    .filter(|response| response.payload.len() <= RESPONSE_BYTES_MAX);
                instances.extend(
                    small.filter_map(|response| serde_json::from_slice(&response.payload).ok()),
                );
            }
        };

        // The number of instances is unknown, so the timeout is the normal end of the collection.
        timeout(INSTANCES_WAIT, collecting).await;
        instances
            .sort_unstable_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));
        instances.truncate(INSTANCES_MAX);
        Ok(instances)
    }
}
