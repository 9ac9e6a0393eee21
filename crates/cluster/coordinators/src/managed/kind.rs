//! The three protocols of managed groups.

/// The protocol of a managed group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupType {
    /// Each partition has one reader.
    #[default]
    Consumer,
    /// Members may share a partition.
    Share,
    /// Members run the tasks of a Kafka Streams application.
    Streams,
}

impl GroupType {
    /// Kafka's name of the group type, which is also the protocol type.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }
}
