//! SaslAuthenticate (36), versions 0 to 2: one step of a login. A later login has to be by the same user.

use std::sync::Arc;

use broker::security::Step;
use broker::security::limits::LOGIN_REQUEST_BYTES_MAX;
use wire::ErrorCode;
use wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::session::{LoginState, Peer};
use crate::shared::Shared;

/// Runs one step of the SASL exchange, and answers with the broker's next message and the lifetime of the session.
pub(crate) fn handle(_: &Arc<Shared>, call: Call, request: SaslAuthenticateRequest) -> Reply {
    // A longer message fails as a malformed one.
    let message = if request.auth_bytes.len() <= LOGIN_REQUEST_BYTES_MAX {
        request.auth_bytes.to_vec()
    } else {
        Vec::new()
    };
    Reply::later(async move {
        let stepped = match &call.rights {
            Some(rights) => step(&rights.peer, &message).await,
            None => Err(no_login()),
        };
        let (answer, session_lifetime_ms) = stepped.clone().unwrap_or_default();
        let (error_code, error_message) = Fault::fields(stepped.map(drop));
        call.answer(&SaslAuthenticateResponse {
            error_code,
            error_message,
            auth_bytes: answer.into(),
            session_lifetime_ms,
        })
    })
}

/// Passes one SASL message of the client to the running login. Returns the answer, and the lifetime of a completed login in
/// milliseconds; 0 means no limit.
pub(crate) async fn step(peer: &Peer, message: &[u8]) -> Result<(String, i64), Fault> {
    let login = peer.login.lock().take().ok_or_else(no_login)?;
    let stepped = login.step(message).await;
    let mut login_state = peer.login_state.lock();
    let reason = match (stepped, &*login_state) {
        (Ok((answer, Step::More(login))), _) => {
            *peer.login.lock() = Some(login);
            return Ok((answer, 0));
        }
        (Ok((_, Step::Done(caller))), LoginState::Known(before))
            if caller.principal() != before.principal() =>
        {
            "A connection cannot change its user.".to_owned()
        }
        (Ok((answer, Step::Done(caller))), _) => {
            let now_ms = peer.broker.env().clock.wall_ms();
            let lifetime_ms = caller
                .expires_ms()
                .map_or(0, |at| at.saturating_sub(now_ms).clamp(1, LIFETIME_MS_MAX));
            *login_state = LoginState::Known(caller);
            return Ok((answer, lifetime_ms));
        }
        (Err(failed), _) => failed.to_string(),
    };
    *login_state = LoginState::Refused;
    Err(Fault::new(ErrorCode::SaslAuthenticationFailed, reason))
}

/// Timers of some clients overflow above this.
const LIFETIME_MS_MAX: i64 = i32::MAX as i64;

fn no_login() -> Fault {
    Fault::new(
        ErrorCode::IllegalSaslState,
        "No authentication is under way; SaslHandshake begins one.",
    )
}
