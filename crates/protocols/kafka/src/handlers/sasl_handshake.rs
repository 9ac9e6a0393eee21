//! SaslHandshake (17), versions 0 and 1: chooses the mechanism of a login, or of a later one on the same
//! connection (KIP-368).

use std::sync::Arc;

use wire::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use wire::{ErrorCode, Str};

use crate::answer::Reply;
use crate::call::Call;
use crate::shared::Shared;

pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: SaslHandshakeRequest) -> Reply {
    let guard = shared.broker.guard();
    let login = guard.begin_login(&shared.listener, &request.mechanism, call.peer.ip());
    let error = if login.is_some() { ErrorCode::None } else { ErrorCode::UnsupportedSaslMechanism };
    if let Some(rights) = &call.rights {
        *rights.peer.login.lock() = login;
    }
    let mechanisms =
        guard.mechanisms(&shared.listener).iter().map(|it| Str::from_static(it.name())).collect();
    Reply::Now(call.answer(&SaslHandshakeResponse { error_code: error.number(), mechanisms }))
}
