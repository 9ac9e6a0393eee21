//! The time between accepting a connection and serving it: TLS, and the first login.
//!
//! A client that has not logged in (a stranger) may send a few small requests, one at a time, and only for version negotiation
//! and SASL. It gets nothing from the byte budget, and nothing that it sends is decompressed. Nothing is read past the last frame
//! of the login.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::security::Admitted;
use broker::security::limits::{LOGIN_REQUEST_BYTES_MAX, LOGIN_REQUESTS_MAX, LOGIN_WITHIN};
use bytes::Bytes;
use env::net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use wire::ApiKey;

use crate::answer::Reply;
use crate::dispatch::dispatch;
use crate::handlers::sasl_authenticate;
use crate::output::Piece;
use crate::session::{LoginState, Session};
use crate::shared::Shared;

/// Runs TLS and the login. Returns the stream and its session, or `None` if the client is refused or too slow.
pub(crate) async fn admit(
    shared: &Arc<Shared>,
    stream: Stream,
    address: SocketAddr,
) -> Option<(Stream, Session)> {
    let guard = shared.broker.guard();
    let _counted = guard.count_stranger(address.ip())?;
    let admitted = async {
        let Admitted { mut stream, caller, needs_login } =
            guard.admit(&shared.listener, stream, address.ip()).await?;
        let mut session = Session::new(address);
        if needs_login {
            log_in(shared, &mut stream, &mut session).await?;
        } else if !guard.is_open() {
            *session.peer(&shared.broker).login_state.lock() = LoginState::Known(caller);
        }
        Some((stream, session))
    };
    env::clock::timeout(LOGIN_WITHIN, admitted).await?
}

/// Answers requests until the SASL exchange has succeeded. `None` if it fails or takes too many requests.
async fn log_in(shared: &Arc<Shared>, stream: &mut Stream, session: &mut Session) -> Option<()> {
    let peer = session.peer(&shared.broker).clone();
    // After version 0 of the handshake, SASL messages are bare frames without a request header.
    let mut is_bare = false;
    for _ in 0..LOGIN_REQUESTS_MAX {
        let frame = read_frame(stream).await?;
        if is_bare {
            let (answer, _) = sasl_authenticate::step(&peer, &frame).await.ok()?;
            let len = u32::try_from(answer.len()).ok()?.to_be_bytes();
            stream.write_all(&[&len, answer.as_bytes()].concat()).await.ok()?;
        } else {
            let header = wire::frame::decode_request_header(&mut frame.clone()).ok()?;
            is_bare = header.api_key == ApiKey::SaslHandshake && header.api_version == 0;
            write_reply(stream, dispatch(shared, session, frame).ok()?).await?;
        }

        stream.flush().await.ok()?;
        match *peer.login_state.lock() {
            LoginState::Stranger => {}
            LoginState::Known(_) => return Some(()),
            LoginState::Refused => return None,
        }
    }
    None
}

/// Reads exactly one frame. The buffer grows with the bytes that arrive, not with the length that they declare.
async fn read_frame(stream: &mut Stream) -> Option<Bytes> {
    let len = usize::try_from(stream.read_u32().await.ok()?).ok()?;
    if len > LOGIN_REQUEST_BYTES_MAX {
        return None;
    }

    let mut frame = Vec::new();
    let read = stream.take(len as u64).read_to_end(&mut frame).await.ok()?;
    (read == len).then(|| frame.into())
}

/// Waits for a reply and writes it to the stream. `None` if the write fails, or if the reply is of a kind that no login has.
async fn write_reply(stream: &mut Stream, reply: Reply) -> Option<()> {
    let answer = match reply {
        Reply::Now(answer) => answer,
        Reply::Later(parked) => parked.future.await,
        Reply::Nothing | Reply::Upgrade(_) => return None,
    };
    for piece in answer.pieces {
        let Piece::Bytes(bytes) = piece else { return None };
        stream.write_all(&bytes).await.ok()?;
    }
    Some(())
}
