//! The login of protocols that send a user name and a password.

use security::{Caller, Entrance, Guard, TurnedAway};

/// With this user name, the password is a bearer token.
pub const BEARER: &str = "$bearer";

/// Authenticates a client by certificate, bearer token or password. `certified` is the caller that its certificate alone identifies.
///
/// Returns `None` if the client has sent no credentials, and the broker requires them.
#[env::boxed]
pub async fn log_in(
    guard: &Guard,
    (entrance, certified): (Entrance, Option<Caller>),
    user: Option<&str>,
    password: &[u8],
) -> Option<Result<Caller, TurnedAway>> {
    let password = str::from_utf8(password).unwrap_or_default();
    Some(match certified {
        _ if guard.is_open() => Ok(guard.anonymous(entrance.address)),
        Some(caller) => Ok(caller),
        None if user? == BEARER => guard.log_in_bearer(password, entrance).await,
        None => guard.log_in(user?, password, entrance).await,
    })
}
