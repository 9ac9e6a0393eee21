//! Random text for nonces and secrets.

/// 128 random bits as letters and digits, for nonces, ids and passwords.
#[must_use]
pub fn random_text(env: &env::Env) -> String {
    format!("{:032x}", u128::from_le_bytes(env.random.id()))
}
