//! The time between accepting a connection and serving it: TLS, and the first login.
//!
//! An unauthenticated client may send a few small requests, one at a time, and only for version
//! negotiation and SASL. It gets nothing from the memory budget, and nothing that it sends is
//! decompressed. Nothing is read past the last frame of the SASL exchange.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::security::AdmittedConnection;
use broker::security::limits::{LOGIN_REQUEST_BYTES_MAX, LOGIN_REQUESTS_MAX, LOGIN_WITHIN};
use bytes::Bytes;
use env::net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use wire::ApiKey;

use crate::dispatch::dispatch;
use crate::handlers::sasl_authenticate;
use crate::output::Chunk;
use crate::reply::Reply;
use crate::server_state::ServerState;
use crate::session::{AuthState, Session};

/// Runs the TLS handshake and, if the listener requires it, SASL authentication. Returns the stream
/// and its session, or `None` if there are too many unauthenticated connections, or if the client
/// fails or takes too long.
pub(crate) async fn authenticate_connection(
    server: &Arc<ServerState>,
    stream: Stream,
    address: SocketAddr,
) -> Option<(Stream, Session)> {
    let guard = server.broker.guard();
    let _unauthenticated_permit = guard.track_unauthenticated(address.ip())?;
    let authentication = async {
        let AdmittedConnection {
            mut stream,
            caller,
            needs_login,
        } = guard
            .admit(&server.listener_name, stream, address.ip())
            .await?;
        let mut session = Session::new(address);
        if needs_login {
            run_sasl_exchange(server, &mut stream, &mut session).await?;
        } else if !guard.is_auth_disabled() {
            // The listener needs no SASL, so the handshake has already established the principal.
            *session.peer(&server.broker).auth_state.lock() = AuthState::Authenticated(caller);
        }
        Some((stream, session))
    };
    env::clock::timeout(LOGIN_WITHIN, authentication).await?
}

/// Handles the requests of an unauthenticated client until the SASL exchange has succeeded. `None`
/// if it fails or takes too many requests.
async fn run_sasl_exchange(
    server: &Arc<ServerState>,
    stream: &mut Stream,
    session: &mut Session,
) -> Option<()> {
    let peer = session.peer(&server.broker).clone();
    // After version 0 of the handshake, SASL messages are bare frames without a request header.
    let mut expects_raw_sasl = false;
    for _ in 0..LOGIN_REQUESTS_MAX {
        let frame = read_login_frame(stream).await?;
        if expects_raw_sasl {
            let (challenge, _) = sasl_authenticate::process_sasl_message(&peer, &frame)
                .await
                .ok()?;
            let len = u32::try_from(challenge.len()).ok()?.to_be_bytes();
            stream
                .write_all(&[&len, challenge.as_bytes()].concat())
                .await
                .ok()?;
        } else {
            let header = wire::frame::decode_request_header(&mut frame.clone()).ok()?;
            expects_raw_sasl = header.api_key == ApiKey::SaslHandshake && header.api_version == 0;
            write_reply(stream, dispatch(server, session, frame).ok()?).await?;
        }

        stream.flush().await.ok()?;
        match *peer.auth_state.lock() {
            AuthState::Unauthenticated => {}
            AuthState::Authenticated(_) => return Some(()),
            AuthState::Failed => return None,
        }
    }
    None
}

/// Reads exactly one frame from an unauthenticated client. The buffer grows with the bytes that
/// arrive, not with the length that they declare. `None` if the frame is too large or incomplete.
async fn read_login_frame(stream: &mut Stream) -> Option<Bytes> {
    let len = usize::try_from(stream.read_u32().await.ok()?).ok()?;
    if len > LOGIN_REQUEST_BYTES_MAX {
        return None;
    }

    let mut frame = Vec::new();
    let bytes_read = stream.take(len as u64).read_to_end(&mut frame).await.ok()?;
    (bytes_read == len).then(|| frame.into())
}

/// Waits for the response to a request during authentication, and writes it to the stream. `None`
/// if the write fails, or if the reply is of a kind that authentication never produces: no
/// response, a protocol upgrade or file data.
async fn write_reply(stream: &mut Stream, reply: Reply) -> Option<()> {
    let response = match reply {
        Reply::Now(response) => response,
        Reply::Later(parked) => parked.future.await,
        Reply::Nothing | Reply::Upgrade(_) => return None,
    };
    for chunk in response.chunks {
        let Chunk::Bytes(bytes) = chunk else {
            return None;
        };
        stream.write_all(&bytes).await.ok()?;
    }
    Some(())
}
