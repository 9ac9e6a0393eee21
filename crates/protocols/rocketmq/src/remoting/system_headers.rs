//! The system properties that a consumer sees as their sender wrote them. Each has a header of its
//! own.

/// The delay level of a message, or of its retry.
pub(crate) const DELAY_LEVEL_HEADER: &str = "rocketmq.delay.level";

/// A producer asks for a delay with these.
const DELAYS: [(&str, &str); 4] = [
    ("DELAY", DELAY_LEVEL_HEADER),
    ("TIMER_DELAY_SEC", "rocketmq.delay.seconds"),
    ("TIMER_DELAY_MS", "rocketmq.delay.ms"),
    ("TIMER_DELIVER_MS", "rocketmq.delay.until"),
];

/// A consumer that sends a whole message back repeats these from its delivery.
const ORIGINS: [(&str, &str); 3] = [
    ("ORIGIN_MESSAGE_ID", "rocketmq.origin.id"),
    ("PGROUP", "rocketmq.origin.group"),
    ("__transactionId__", "rocketmq.origin.transaction"),
];

/// The header that stores a system property of a producer's message, if it is stored.
pub(crate) fn header_of(property: &str) -> Option<&'static str> {
    DELAYS
        .iter()
        .find(|(name, _)| *name == property)
        .map(|(_, header)| *header)
}

/// Like [`header_of`], for a message that a consumer sends back. That also keeps the properties in
/// `ORIGINS`.
pub(crate) fn retry_header_of(property: &str) -> Option<&'static str> {
    DELAYS
        .iter()
        .chain(&ORIGINS)
        .find(|(name, _)| *name == property)
        .map(|(_, header)| *header)
}

pub(crate) fn property_of(header: &str) -> Option<&'static str> {
    DELAYS
        .iter()
        .chain(&ORIGINS)
        .find(|(_, name)| *name == header)
        .map(|(property, _)| *property)
}

pub(crate) fn is_delay(header: &str) -> bool {
    DELAYS.iter().any(|(_, name)| *name == header)
}
