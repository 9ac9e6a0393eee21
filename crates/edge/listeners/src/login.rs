//! The login of protocols that send a user name and a password.

use security::{Caller, ConnectionInfo, LoginError, SecurityGuard};

/// With this user name, the password is a bearer token.
pub const BEARER_USER: &str = "$bearer";

/// Authenticates a client by certificate, bearer token or password. `certified` is the user that
/// its TLS certificate alone identifies. With the user name `BEARER_USER`, the password is a token.
/// On a broker that requires no authentication, every client is anonymous.
///
/// Returns `None` if the client has sent no credentials, and the broker requires them.
#[env::boxed]
pub async fn log_in(
    authenticator: &SecurityGuard,
    (connection_info, certified): (ConnectionInfo, Option<Caller>),
    user: Option<&str>,
    password: &[u8],
) -> Option<Result<Caller, LoginError>> {
    let password = str::from_utf8(password).unwrap_or_default();
    Some(match certified {
        _ if authenticator.is_auth_disabled() => {
            Ok(authenticator.anonymous(connection_info.address))
        }
        Some(caller) => Ok(caller),
        None if user? == BEARER_USER => {
            authenticator.log_in_bearer(password, connection_info).await
        }
        None => authenticator.log_in(user?, password, connection_info).await,
    })
}
