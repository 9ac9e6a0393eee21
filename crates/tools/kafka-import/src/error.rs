//! The failures of an import.

/// Why an import fails.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The directories do not go together, or are not Kafka's.
    #[error("{0}")]
    Usage(String),
    /// A directory lacks something that Kafka keeps there.
    #[error("{0}")]
    NotFound(String),
    /// The data is damaged or incomplete.
    #[error("{0}")]
    Failed(String),
    /// A disk fails.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
