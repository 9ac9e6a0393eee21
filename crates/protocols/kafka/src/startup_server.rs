//! Answers messages of other nodes while this one starts.
//!
//! A node needs the other nodes to start: their votes, and the metadata that it has missed. So they
//! must be able to reach its quorum before it serves anything else. When the start is complete, the
//! listener goes to the [`Server`](crate::listener::Server), and the other nodes connect again.
//!
//! Clients get no answer until then. A client would cache the short list of APIs that are served
//! now, and librdkafka would report that the broker lacks features.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use broker::link::Hello;
use broker::security::limits::LOGIN_WITHIN;
use broker::security::{AdmittedConnection, SecurityGuard};
use broker::{NodeInStartup, NodeMessageHandler};
use bytes::BytesMut;
use env::net::{Listener, Stream};
use listeners::{ConnectionCounter, ConnectionLimits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use wire::messages::api_versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
use wire::messages::envelope::EnvelopeRequest;
use wire::{ApiKey, Message, frame};

use crate::handlers::envelope;

/// The largest request. Entries and snapshots travel on the link.
const FRAME_BYTES_MAX: usize = 80 << 20;

/// Serves a listener while the node starts. Only other nodes get answers.
pub struct StartupServer {
    close: oneshot::Sender<()>,
    serving: JoinHandle<Listener>,
}

impl StartupServer {
    /// Serves the connections of `listener`.
    #[must_use]
    pub fn open(waiting: &NodeInStartup, listener: Listener) -> StartupServer {
        let (close, closed) = oneshot::channel();
        let node = StartingNode {
            messages: NodeMessageHandler::Starting(waiting.clone()),
            guard: waiting.guard().clone(),
            listener: waiting.config().node_listener.as_str().into(),
        };
        StartupServer {
            close,
            serving: env::spawn(serve(node, listener, closed)),
        }
    }

    /// Ends all connections, and returns the listener. `None` if the task failed.
    pub async fn close(self) -> Option<Listener> {
        let _ = self.close.send(());
        self.serving.await.ok()
    }
}

/// The node that starts.
#[derive(Clone)]
struct StartingNode {
    messages: NodeMessageHandler,
    guard: Arc<SecurityGuard>,
    listener: Arc<str>,
}

/// Accepts connections while this node starts, and serves those of other nodes, whose votes it
/// needs. Returns the listener once `closed` fires.
async fn serve(
    node: StartingNode,
    mut listener: Listener,
    closed: oneshot::Receiver<()>,
) -> Listener {
    // No limit here, because the guard already limits unauthenticated connections.
    let unlimited = (usize::MAX, "none");
    let counts = ConnectionCounter::new(
        "kafka",
        move |_| ConnectionLimits {
            total: unlimited,
            per_ip: unlimited,
        },
        None,
    );
    let serve = |stream, peer: SocketAddr, _| {
        let serving = serve_startup_connection(node.clone(), stream, peer.ip());
        async { _ = serving.await }
    };
    tokio::select! {
        biased;
        _ = closed => {}
        never = listeners::accept_loop(&mut listener, &counts, None, serve) => match never {},
    }
    listener
}

/// The client ids of nodes that exchange metadata, and of the command line when it asks about
/// recovery.
const INTERNAL_CLIENT_IDS: [&str; 2] = ["walser-node", broker::questions::OPERATOR_CLIENT_ID];

/// Serves one connection while the node starts. Other nodes get responses to ApiVersions and to
/// Envelope, which carries quorum messages and recovery queries. Ordinary clients get none until
/// the start is complete. The result only serves to end the connection with `?`.
async fn serve_startup_connection(
    node: StartingNode,
    stream: Stream,
    address: IpAddr,
) -> Option<()> {
    let StartingNode {
        messages,
        guard,
        listener,
    } = node;
    let _unauthenticated_permit = guard.track_unauthenticated(address)?;
    let AdmittedConnection {
        mut stream, caller, ..
    } = env::clock::timeout(LOGIN_WITHIN, guard.admit(&listener, stream, address)).await??;
    if !guard.is_auth_disabled() && !caller.is_node() {
        env::clock::sleep(LOGIN_WITHIN).await;
        return None;
    }

    let mut buffer = BytesMut::new();
    loop {
        while let Some(mut request) = frame::take_frame(&mut buffer, FRAME_BYTES_MAX).ok()? {
            let header = frame::decode_request_header(&mut request).ok()?;
            let version = header.api_version;
            let correlation_id = header.correlation_id;
            let is_node = header
                .client_id
                .as_deref()
                .is_some_and(|name| INTERNAL_CLIENT_IDS.contains(&name));
            let response = match header.api_key {
                // The connection ends when the start is complete, and the client connects again.
                _ if !is_node => return std::future::pending().await,
                ApiKey::ApiVersions if ApiVersionsRequest::VERSIONS.contains(&version) => {
                    frame::encode_response(version, correlation_id, &startup_api_versions()).ok()?
                }
                ApiKey::Envelope => {
                    let request = EnvelopeRequest::decode_exact(request, version).ok()?;
                    // The peer wants to turn the connection into a link, which carries RPCs between
                    // nodes.
                    if let Some(hello) = Hello::decode(&request.request_data) {
                        let link = messages.link()?;
                        let upgrade_response = frame::encode_response(
                            version,
                            correlation_id,
                            &envelope::envelope_response(Some(Vec::new())),
                        )
                        .ok()?;
                        stream.write_all(&upgrade_response.to_bytes()?).await.ok()?;
                        return link.accept(&mut stream, &hello).await.ok();
                    }
                    let payload = messages.handle_message(&request.request_data).await;
                    frame::encode_response(
                        version,
                        correlation_id,
                        &envelope::envelope_response(payload),
                    )
                    .ok()?
                }
                _ => return None,
            };
            stream.write_all(&response.to_bytes()?).await.ok()?;
            stream.flush().await.ok()?;
        }
        if stream.read_buf(&mut buffer).await.ok()? == 0 {
            return None;
        }
    }
}

/// The ApiVersions response of a node that is still starting. It advertises no API but ApiVersions
/// itself. A pseudo-feature tells Walser's own clients that the node is Walser, and its level says
/// which extensions it has.
fn startup_api_versions() -> ApiVersionsResponse {
    let versions = ApiVersionsRequest::VERSIONS;
    let api_versions = ApiVersion {
        api_key: ApiKey::ApiVersions.number(),
        min_version: *versions.start(),
        max_version: *versions.end(),
    };
    let walser = wire::messages::api_versions::FinalizedFeatureKey {
        name: wire::Str::from_static(wire::WALSER),
        max_version_level: broker::read::STORED_ISOLATION_FEATURE_LEVEL,
        min_version_level: 1,
    };
    ApiVersionsResponse {
        api_keys: vec![api_versions],
        finalized_features: vec![walser],
        finalized_features_epoch: 0,
        ..ApiVersionsResponse::default()
    }
}
