//! The principal of a user, as ACLs name it.

/// The principal of a user: `app` becomes `User:app`.
#[must_use]
pub fn principal_of(user: &str) -> String {
    format!("User:{user}")
}

/// The principal of a client without a login.
pub const ANONYMOUS: &str = "User:ANONYMOUS";
