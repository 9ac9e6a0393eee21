//! The positions of fields in the lists of AMQP 1.0, with one module for each type of the standard.

/// `sasl-init`.
pub(super) mod sasl_init {
    pub(crate) const MECHANISM: usize = 0;
    pub(crate) const INITIAL_RESPONSE: usize = 1;
}

/// `open`.
pub(super) mod open {
    pub(crate) const CONTAINER_ID: usize = 0;
    pub(crate) const HOSTNAME: usize = 1;
    pub(crate) const MAX_FRAME_SIZE: usize = 2;
    pub(crate) const IDLE_TIME_OUT: usize = 4;
    pub(crate) const DESIRED_CAPABILITIES: usize = 8;
    pub(crate) const PROPERTIES: usize = 9;
}

/// `begin`.
pub(super) mod begin {
    pub(crate) const NEXT_OUTGOING_ID: usize = 1;
    pub(crate) const INCOMING_WINDOW: usize = 2;
}

/// `attach`.
pub(super) mod attach {
    pub(crate) const NAME: usize = 0;
    pub(crate) const HANDLE: usize = 1;
    pub(crate) const IS_RECEIVER: usize = 2;
    pub(crate) const SENDER_SETTLE_MODE: usize = 3;
    pub(crate) const RECEIVER_SETTLE_MODE: usize = 4;
    pub(crate) const SOURCE: usize = 5;
    pub(crate) const TARGET: usize = 6;
    pub(crate) const INITIAL_DELIVERY_COUNT: usize = 9;
    pub(crate) const DESIRED_CAPABILITIES: usize = 12;
    pub(crate) const PROPERTIES: usize = 13;
}

/// `flow`.
pub(super) mod flow {
    pub(crate) const NEXT_INCOMING_ID: usize = 0;
    pub(crate) const INCOMING_WINDOW: usize = 1;
    pub(crate) const HANDLE: usize = 4;
    pub(crate) const DELIVERY_COUNT: usize = 5;
    pub(crate) const LINK_CREDIT: usize = 6;
    pub(crate) const DRAIN: usize = 8;
    pub(crate) const ECHO: usize = 9;
}

/// `transfer`.
pub(super) mod transfer {
    pub(crate) const HANDLE: usize = 0;
    pub(crate) const DELIVERY_ID: usize = 1;
    pub(crate) const SETTLED: usize = 4;
    pub(crate) const MORE: usize = 5;
    pub(crate) const STATE: usize = 7;
    pub(crate) const ABORTED: usize = 9;
}

/// `disposition`.
pub(super) mod disposition {
    pub(crate) const IS_RECEIVER: usize = 0;
    pub(crate) const FIRST: usize = 1;
    pub(crate) const LAST: usize = 2;
    pub(crate) const SETTLED: usize = 3;
    pub(crate) const STATE: usize = 4;
}

/// `detach`.
pub(super) mod detach {
    pub(crate) const HANDLE: usize = 0;
    pub(crate) const CLOSED: usize = 1;
}

/// A link's `source` or `target`.
pub(super) mod terminus {
    pub(crate) const ADDRESS: usize = 0;
    pub(crate) const DURABLE: usize = 1;
    pub(crate) const DYNAMIC: usize = 4;
    pub(crate) const DYNAMIC_NODE_PROPERTIES: usize = 5;
    pub(crate) const TARGET_CAPABILITIES: usize = 6;
    pub(crate) const SOURCE_DISTRIBUTION_MODE: usize = 6;
    pub(crate) const SOURCE_FILTERS: usize = 7;
    pub(crate) const SOURCE_CAPABILITIES: usize = 10;
}

/// The outcome `modified`.
pub(super) mod modified {
    pub(crate) const DELIVERY_FAILED: usize = 0;
    pub(crate) const UNDELIVERABLE_HERE: usize = 1;
}

/// `transactional-state`.
pub(super) mod transactional_state {
    pub(crate) const TRANSACTION_ID: usize = 0;
    pub(crate) const OUTCOME: usize = 1;
}

/// `declare`.
pub(super) mod declare {
    pub(crate) const GLOBAL_ID: usize = 0;
}

/// `discharge`.
pub(super) mod discharge {
    pub(crate) const TRANSACTION_ID: usize = 0;
    pub(crate) const FAIL: usize = 1;
}
