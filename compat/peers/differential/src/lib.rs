//! Tests of `wire` with things that the broker's workspace does not have: another implementation of
//! the protocol (`tests/messages.rs`), Apache Kafka's own (`tests/kafka.rs`), and a counting
//! allocator, which is `unsafe` (`tests/memory.rs`). There is no code here.
