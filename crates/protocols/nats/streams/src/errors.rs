//! The errors of JetStream's API. Clients branch on their numbers, and some on their texts.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// The `error` of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiError {
    /// A status as in HTTP.
    pub code: u16,
    /// The number of its kind.
    pub err_code: u16,
    /// Its cause, for people.
    pub description: String,
}

impl Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.description)
    }
}

/// A kind of error, with its usual description.
#[derive(Clone, Copy, Debug)]
pub struct ErrorKind {
    code: u16,
    err_code: u16,
    description: &'static str,
}

impl ErrorKind {
    /// The error with its usual description.
    #[must_use]
    pub fn error(self) -> ApiError {
        self.because(self.description)
    }

    /// The error with another description.
    pub fn because(self, description: impl Display) -> ApiError {
        ApiError {
            code: self.code,
            err_code: self.err_code,
            description: description.to_string(),
        }
    }

    /// The error with a detail after its usual description.
    pub fn with_detail(self, detail: impl Display) -> ApiError {
        self.because(format_args!("{}: {detail}", self.description))
    }

    /// Fails with the usual description unless `condition` holds.
    pub fn ensure(self, condition: bool) -> Result<(), ApiError> {
        self.ensure_because(condition, self.description)
    }

    /// Fails with `description` unless `condition` holds.
    pub fn ensure_because(
        self,
        condition: bool,
        description: impl Display,
    ) -> Result<(), ApiError> {
        if condition {
            Ok(())
        } else {
            Err(self.because(description))
        }
    }
}

macro_rules! error_kinds {
    ($($name:ident = $code:literal, $err_code:literal, $description:literal;)*) => {$(
        #[doc = $description]
        pub const $name: ErrorKind = ErrorKind {
            code: $code,
            err_code: $err_code,
            description: $description,
        };
    )*};
}

error_kinds! {
    BAD_REQUEST = 400, 10003, "bad request";
    DENIED = 403, 10003, "permission denied";
    UNAVAILABLE = 503, 10008, "JetStream system temporarily unavailable";
    INVALID_JSON = 400, 10025, "invalid JSON";

    STREAMS_EXHAUSTED = 400, 10027, "maximum number of streams reached";
    STREAM_CONFIG = 500, 10052, "stream configuration invalid";
    STREAM_MISMATCH = 400, 10056, "stream name in subject does not match request";
    STREAM_EXISTS = 400, 10058, "stream name already in use with a different configuration";
    STREAM_NOT_FOUND = 404, 10059, "stream not found";
    SUBJECTS_OVERLAP = 400, 10065, "subjects overlap with an existing stream";
    SEALED = 400, 10109, "invalid operation on sealed stream";
    PURGE_FAILED = 500, 10110, "stream purge not permitted";
    NEGATIVE_REPLICAS = 400, 10133, "replicas count cannot be negative";

    MESSAGE_NOT_FOUND = 404, 10037, "no message found";
    SEQUENCE_NOT_FOUND = 400, 10043, "sequence not found";
    MESSAGE_TOO_LARGE = 400, 10054, "message size exceeds maximum allowed";
    DELETE_FAILED = 500, 10057, "message delete not permitted";
    WRONG_STREAM = 400, 10060, "expected stream does not match";
    WRONG_LAST_ID = 400, 10070, "wrong last msg ID";
    WRONG_LAST_SEQUENCE = 400, 10071, "wrong last sequence";
    NOT_STORED = 503, 10077, "message not stored";
    HEADERS_TOO_LARGE = 400, 10097, "header size exceeds maximum allowed of 64k";
    ROLLUP_FAILED = 500, 10111, "rollup not permitted";
    INVALID_TTL = 400, 10165, "invalid per-message TTL";
    TTL_DISABLED = 400, 10166, "per-message TTL is disabled";
    SUBJECT_WITHOUT_SEQUENCE = 400, 10193, "missing sequence for expected last sequence per subject";

    CONSUMER_CONFIG = 500, 10012, "consumer configuration invalid";
    CONSUMER_IN_USE = 400, 10013, "consumer name already in use";
    CONSUMER_NOT_FOUND = 404, 10014, "consumer not found";
    CONSUMER_MISMATCH = 400, 10017, "consumer name in subject does not match durable name in request";
    CONSUMERS_EXHAUSTED = 400, 10026, "maximum consumers limit reached";
    CONFIG_REQUIRED = 400, 10078, "consumer config required";
    DELIVER_TO_WILDCARDS = 400, 10079, "consumer deliver subject has wildcards";
    PUSH_WITH_MAX_WAITING = 400, 10080, "consumer in push mode can not set max waiting";
    DELIVER_CYCLE = 400, 10081, "consumer deliver subject forms a cycle";
    ACK_PENDING_WITHOUT_ACKS = 400, 10082, "consumer requires ack policy for max ack pending";
    SMALL_HEARTBEAT = 400, 10083, "consumer idle heartbeat needs to be >= 100ms";
    PULL_WITHOUT_ACKS = 400, 10084, "consumer in pull mode requires explicit ack policy on workqueue stream";
    PULL_WITH_RATE_LIMIT = 400, 10086, "consumer in pull mode can not have rate limit set";
    PULL_WITH_HEARTBEAT = 400, 10088, "consumer idle heartbeat requires a push based consumer";
    PULL_WITH_FLOW_CONTROL = 400, 10089, "consumer flow control requires a push based consumer";
    INVALID_START = 400, 10094, "consumer delivery policy invalid";
    QUEUE_WITHOUT_ACKS = 400, 10098, "workqueue stream requires explicit ack";
    QUEUE_UNFILTERED = 400, 10099, "multiple non-filtered consumers not allowed on workqueue stream";
    QUEUE_OVERLAP = 400, 10100, "filtered consumer not unique on workqueue stream";
    QUEUE_NOT_FROM_START = 400, 10101, "consumer must be deliver all on workqueue stream";
    CONSUMER_NAME_TOO_LONG = 400, 10102, "consumer name is too long, maximum allowed is 255";
    BAD_CONSUMER_NAME = 400, 10103, "consumer name can not contain dots, wildcards, spaces or path separators";
    FLOW_CONTROL_WITHOUT_HEARTBEAT = 400, 10108, "consumer with flow control also needs heartbeats";
    INVALID_DELIVER_SUBJECT = 400, 10112, "invalid push consumer deliver subject";
    SMALL_MAX_EXPIRES = 400, 10115, "consumer max request expires needs to be >= 1ms";
    BACKOFF_TOO_LONG = 400, 10116, "max deliver is required to be > length of backoff values";
    ACK_PENDING_EXCESS = 400, 10121, "consumer max ack pending exceeds the stream's limit";
    REPLICAS_EXCEED_STREAM = 400, 10126, "consumer config replica count exceeds parent stream";
    FILTER_MISMATCH = 400, 10131, "Consumer create request did not match filtered subject from create subject";
    NAMES_DIFFER = 400, 10132, "Consumer Durable and Name have to be equal if both are provided";
    BOTH_FILTER_FIELDS = 400, 10136, "consumer cannot have both FilterSubject and FilterSubjects specified";
    FILTERS_OVERLAP = 400, 10138, "consumer subject filters cannot overlap";
    EMPTY_FILTER = 400, 10139, "consumer filter in FilterSubjects cannot be empty";
    CONSUMER_EXISTS = 400, 10148, "consumer already exists";
    CONSUMER_MISSING = 400, 10149, "consumer does not exist";
    THRESHOLD_EXCESS = 400, 10153, "consumer inactive threshold exceeds the stream's limit";
    NEGATIVE_ACK_WAIT = 400, 10183, "consumer ack wait needs to be positive";
    NEGATIVE_BACKOFF = 400, 10184, "consumer backoff needs to be positive";
    INVALID_RESET = 400, 10204, "invalid reset";
}
