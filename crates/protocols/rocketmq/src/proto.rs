//! The messages of `apache.rocketmq.v2.MessagingService`. The structs are the schema.
//!
//! Only the fields that Walser uses are here. Alternatives are optional fields, which have the same
//! encoding.

mod calls;
mod model;
mod shape;

use std::time::Duration;

pub(crate) use self::calls::*;
pub(crate) use self::model::*;
pub(crate) use self::shape::count_messages;

/// The values of `message_type`.
pub(crate) mod message_type {
    pub(crate) const NORMAL: i32 = 1;
    pub(crate) const FIFO: i32 = 2;
    pub(crate) const DELAY: i32 = 3;
    pub(crate) const TRANSACTION: i32 = 4;
    pub(crate) const LITE: i32 = 5;
    pub(crate) const PRIORITY: i32 = 6;
}

impl Time {
    pub(crate) fn from_ms(ms: i64) -> Time {
        // Clients fail on times after the year 9999, and a Kafka producer can set any.
        let ms = ms.clamp(0, 253_402_300_799_999);
        Time {
            seconds: ms / 1000,
            nanos: i32::try_from(ms % 1000 * 1_000_000).unwrap_or(0),
        }
    }

    pub(crate) fn ms(&self) -> i64 {
        self.seconds
            .saturating_mul(1000)
            .saturating_add(i64::from(self.nanos / 1_000_000))
    }

    /// Converts it to a duration, which is zero if the value is negative.
    pub(crate) fn duration(&self) -> Duration {
        Duration::from_millis(self.ms().try_into().unwrap_or(0))
    }
}

impl From<Duration> for Time {
    fn from(duration: Duration) -> Time {
        Time::from_ms(duration.as_millis().try_into().unwrap_or(i64::MAX))
    }
}

impl FilterExpression {
    pub(crate) fn validate(&self) -> gateway::Result<gateway::Expression> {
        let filter = gateway::Expression {
            kind: self.kind,
            expression: self.expression.clone(),
        };
        filter.check().map(|()| filter)
    }
}
