//! Decides by its status and its error code whether a failed request to S3 or STS may be repeated.

use std::error::Error;

use hyper::StatusCode;
use object_store::RetryError;
use quick_xml::events::Event;

use crate::store::{BucketError, Fault};

/// The most characters of a failure's text.
const FAILURE_CHARS_MAX: usize = 200;

/// The codes after which the AWS SDKs repeat a request, and two that mean damage on the way.
const TRANSIENT_CODES: &[&str] = &[
    "BadDigest",
    "BandwidthLimitExceeded",
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServiceUnavailable",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
];

/// A server's answer that is no success. The rest of its body is left out, because it can repeat the request with its token.
#[derive(Debug)]
pub(crate) struct Refusal {
    /// `None` for a single key of DeleteObjects, which answers 200 as a whole.
    pub(crate) status: Option<StatusCode>,
    pub(crate) code: String,
}

impl Refusal {
    /// `None` if no server has answered.
    pub(crate) fn of(error: &object_store::Error) -> Option<Refusal> {
        if let Some(answer) = find_cause::<RetryError>(error) {
            let code = answer.body().and_then(error_code).unwrap_or_default();
            return Some(Refusal { status: Some(answer.status()?), code });
        }

        // The library has no public type for the refusal of a key.
        let text = error.to_string();
        let (_, code) = text.strip_suffix(')')?.rsplit_once("(code: ")?;
        Some(Refusal { status: None, code: code.to_owned() })
    }

    /// Whether the store lacks the operation, or one of the request's headers.
    pub(crate) fn is_unsupported(&self) -> bool {
        self.code == "NotImplemented"
            || matches!(
                self.status,
                Some(StatusCode::NOT_IMPLEMENTED | StatusCode::METHOD_NOT_ALLOWED)
            )
    }

    pub(crate) fn is_transient(&self) -> bool {
        TRANSIENT_CODES.contains(&self.code.as_str())
            || matches!(self.status.map(u16::from), Some(408 | 409 | 429 | 500 | 502..))
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Fault {
        let status = refusal.status.map(|status| status.to_string()).unwrap_or_default();
        let cause = printable(&format!("{status} {}", refusal.code));
        if refusal.is_transient() {
            Fault::Transient(cause)
        } else {
            BucketError::Failed(cause).into()
        }
    }
}

impl From<object_store::Error> for Fault {
    fn from(error: object_store::Error) -> Fault {
        if let Some(refusal) = Refusal::of(&error) {
            return refusal.into();
        }

        // Our connections and credentials have classified their own failures.
        if let Some(fault) = find_cause::<Fault>(&error) {
            return fault.clone();
        }

        let cause = printable(&causes(&error).last().map(ToString::to_string).unwrap_or_default());
        // The only other error of a request is a redirect without a target, which means a wrong region.
        if find_cause::<RetryError>(&error).is_some() {
            BucketError::Failed(cause).into()
        } else {
            Fault::Transient(cause)
        }
    }
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &dyn Error), |cause| (*cause).source())
}

fn find_cause<T: Error + 'static>(error: &object_store::Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

pub(crate) fn printable(text: &str) -> String {
    text.trim().chars().filter(|it| !it.is_control()).take(FAILURE_CHARS_MAX).collect()
}

/// The text of the first element `Code`, where S3 and STS name an error.
fn error_code(answer: &str) -> Option<String> {
    let mut reader = quick_xml::Reader::from_str(answer);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) if tag.name().as_ref() == "Code" => {
                return Some(reader.read_text(tag.name()).ok()?.into_inner().into_owned());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}
