//! The names of the stamps, and when each is true of a client.

/// The properties of an AMQP or STOMP message. The broker vouches for the `user-id` among them.
pub const AMQP_PROPERTIES: &str = "amqp.properties";
/// How many entries of `x-death` the broker has added since a client published the message.
pub const AMQP_DEATHS: &str = "amqp.deaths";
/// A hash that identifies the sender of a half or delayed RocketMQ message.
pub const ROCKETMQ_OWNER: &str = "rocketmq.owner";
/// In a retry topic: the failures and the original position of a message.
pub const ROCKETMQ_RETRY: &str = "rocketmq.retry";
/// Marks a dead letter as the broker's, and so vouches for its other `__dlq.errors.*` headers.
/// The value lists the topics that the message has been in, separated by commas.
pub const DEAD_LETTER_SOURCES: &str = "__dlq.errors.sources";
/// The sender of a delayed record, on the record's way to the leader. Consumers never get it.
pub const AUTHOR_HEADER: &str = "walser-author";

/// When a stamp that a client has sent is true.
#[derive(Clone, Copy)]
pub(crate) enum StampRule {
    /// Never: only the broker writes it.
    BrokerOnly,
    /// If it is the client's `ProducerIdentity::owner_hash`.
    MatchesOwnerHash,
    /// If its `user-id` is absent, or is the client's `ProducerIdentity::user`.
    MatchesUserId,
}

const STAMPS: [(&str, StampRule); 6] = [
    (AMQP_PROPERTIES, StampRule::MatchesUserId),
    (AMQP_DEATHS, StampRule::BrokerOnly),
    (ROCKETMQ_OWNER, StampRule::MatchesOwnerHash),
    (ROCKETMQ_RETRY, StampRule::BrokerOnly),
    (DEAD_LETTER_SOURCES, StampRule::BrokerOnly),
    (AUTHOR_HEADER, StampRule::BrokerOnly),
];

/// The rule for the header `name`, if it is a stamp.
#[inline]
pub(crate) fn stamp_rule(name: &[u8]) -> Option<StampRule> {
    STAMPS
        .iter()
        .find(|(stamp, _)| stamp.as_bytes() == name)
        .map(|(_, rule)| *rule)
}
