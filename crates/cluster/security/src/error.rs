//! The error of a security setting or file that cannot be used.

/// Why keys, certificates or their settings cannot be used. The text says what to do, and holds no
/// secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SetupError(pub(crate) String);

/// Returns a function that turns the error of a library into a [`SetupError`] that begins with
/// `context`.
pub(crate) fn with_context<E: std::fmt::Display>(
    context: impl std::fmt::Display,
) -> impl FnOnce(E) -> SetupError {
    move |error| SetupError(format!("{context}: {error}"))
}
