//! The error of a security setting or file that cannot be used.

/// Why keys, certificates or their settings cannot be used. The text says what to do, and holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SetupError(pub(crate) String);

/// Turns the error of a library into a [`SetupError`] that begins with `what`.
pub(crate) fn because<E: std::fmt::Display>(
    what: impl std::fmt::Display,
) -> impl FnOnce(E) -> SetupError {
    move |error| SetupError(format!("{what}: {error}"))
}
