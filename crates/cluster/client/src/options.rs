//! Options of connections, with their defaults and the reasons for them.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use access::Secret;
use access::scram::Mechanism;

use crate::error::ClientError;

/// Opens connections to a node in this process.
#[derive(Clone)]
pub struct Pipes(pub Arc<dyn Fn() -> env::net::Stream + Send + Sync>);

impl Debug for Pipes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pipes")
    }
}

/// Opens the connection to an address without the network, or returns `None` to use the network.
#[derive(Clone)]
pub struct Dialer(pub Arc<Dial>);

type Dial = dyn Fn(&str) -> Option<env::net::Stream> + Send + Sync;

impl Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dialer")
    }
}

/// Options of connections and of everything built on them.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Client id. Brokers log it and apply quotas by it.
    pub client_id: String,
    /// How to log in. TLS comes with the network of the `Env`.
    pub login: Option<Login>,
    /// How a client inside a node reaches some addresses.
    pub dialer: Option<Dialer>,
    /// Time limit for connecting, including version negotiation.
    pub connect_timeout: Duration,
    /// Time limit for a request that does not wait on the server by design.
    pub request_timeout: Duration,
    /// The longest response that is accepted. We choose Fetch's limits, so only a peer that is not
    /// a broker exceeds this.
    pub frame_len_max: usize,
    /// How long a topic that is being created may stay unknown. A cluster that creates no topics
    /// gives the same answer, so this is also how long it takes to learn that.
    pub topic_creation_timeout: Duration,
    /// Age at which cached topic metadata is read again.
    pub metadata_age_max: Duration,
    /// The first wait before a retry. It doubles with each attempt.
    pub backoff_min: Duration,
    /// The longest wait before a retry.
    pub backoff_max: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            client_id: "walser".to_owned(),
            login: None,
            dialer: None,
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            frame_len_max: 128 * 1024 * 1024,
            topic_creation_timeout: Duration::from_secs(5),
            metadata_age_max: Duration::from_secs(300),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
        }
    }
}

impl ClientOptions {
    /// The defaults with another client id.
    #[must_use]
    pub fn named(client_id: impl Into<String>) -> Self {
        ClientOptions {
            client_id: client_id.into(),
            ..ClientOptions::default()
        }
    }
}

/// How a client logs in.
#[derive(Clone, Debug)]
pub struct Login {
    /// The mechanism.
    pub mechanism: Mechanism,
    /// The user, or the id of a delegation token.
    pub user: String,
    /// The password, or the bearer token.
    pub password: Secret,
    /// Whether `user` and `password` are those of a delegation token.
    pub is_delegation_token: bool,
    /// Gives the bearer token in place of `password`.
    pub token_source: Option<Arc<dyn TokenSource>>,
    /// The names and values that go with a bearer token (KIP-342).
    pub extensions: Vec<(String, String)>,
}

/// The future of a bearer token.
pub type PendingToken<'a> = Pin<Box<dyn Future<Output = Result<Secret, ClientError>> + Send + 'a>>;

/// Issues bearer tokens. Each new connection asks it, because tokens expire.
pub trait TokenSource: Debug + Send + Sync {
    /// A token that is valid now.
    fn token(&self) -> PendingToken<'_>;
}
