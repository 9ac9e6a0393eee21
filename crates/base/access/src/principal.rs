//! The principal of a user, as ACLs name it.

/// The principal of a user: `app` becomes `User:app`.
#[must_use]
pub fn principal_of(user: &str) -> String {
    format!("User:{user}")
}

/// The principal of a client without a login.
pub const ANONYMOUS: &str = "User:ANONYMOUS";

/// No user can log in with a name that ends like this.
pub(crate) const DELETED_SUFFIX: &str = " (deleted)";

/// The principal that keeps the ACLs which have to outlast the deletion of `principal`.
#[must_use]
pub fn deleted_principal(principal: &str) -> String {
    format!("{principal}{DELETED_SUFFIX}")
}
