//! Decides by its status and its error code whether a failed request to S3 or STS may be retried.

use std::error::Error;

use hyper::StatusCode;
use object_store::RetryError;
use quick_xml::events::Event;

use crate::store::{AttemptError, BucketError};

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

/// A server's error response. The rest of its body is left out, because it can repeat the request
/// with its token.
#[derive(Debug)]
pub(crate) struct ErrorResponse {
    /// `None` for a single key of DeleteObjects, which responds with 200 as a whole.
    pub(crate) status: Option<StatusCode>,
    pub(crate) code: String,
}

impl ErrorResponse {
    /// Extracts the HTTP status and the S3 error code from an error of the `object_store` library.
    /// `None` if no server has responded.
    pub(crate) fn from_store_error(error: &object_store::Error) -> Option<ErrorResponse> {
        if let Some(retry_error) = find_cause::<RetryError>(error) {
            let code = retry_error.body().and_then(error_code).unwrap_or_default();
            return Some(ErrorResponse {
                status: Some(retry_error.status()?),
                code,
            });
        }

        // The library has no public type for the error of a single key of DeleteObjects, so its
        // text is parsed.
        let text = error.to_string();
        let (_, code) = text.strip_suffix(')')?.rsplit_once("(code: ")?;
        Some(ErrorResponse {
            status: None,
            code: code.to_owned(),
        })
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
            || matches!(
                self.status.map(u16::from),
                Some(408 | 409 | 429 | 500 | 502..)
            )
    }
}

impl From<ErrorResponse> for AttemptError {
    /// Classifies a server's error response as transient or permanent, with its status and code as
    /// the message.
    fn from(response: ErrorResponse) -> AttemptError {
        let status = response
            .status
            .map(|status| status.to_string())
            .unwrap_or_default();
        let cause = sanitize_message(&format!("{status} {}", response.code));
        if response.is_transient() {
            AttemptError::Transient(cause)
        } else {
            BucketError::Failed(cause).into()
        }
    }
}

impl From<object_store::Error> for AttemptError {
    /// Classifies an error of the `object_store` library as transient or permanent.
    fn from(error: object_store::Error) -> AttemptError {
        if let Some(response) = ErrorResponse::from_store_error(&error) {
            return response.into();
        }

        // Our connections and credentials have classified their own failures.
        if let Some(classified) = find_cause::<AttemptError>(&error) {
            return classified.clone();
        }

        let root_cause = sanitize_message(
            &causes(&error)
                .last()
                .map(ToString::to_string)
                .unwrap_or_default(),
        );
        // The only other error of a request is a redirect without a target, which means a wrong
        // region.
        if find_cause::<RetryError>(&error).is_some() {
            BucketError::Failed(root_cause).into()
        } else {
            AttemptError::Transient(root_cause)
        }
    }
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &dyn Error), |cause| (*cause).source())
}

fn find_cause<T: Error + 'static>(error: &object_store::Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Makes a server's text safe for a log line: removes control characters, and limits the length.
pub(crate) fn sanitize_message(text: &str) -> String {
    text.trim()
        .chars()
        .filter(|character| !character.is_control())
        .take(FAILURE_CHARS_MAX)
        .collect()
}

/// The text of the first element `Code` in an XML error body, where S3 and STS name the error.
fn error_code(body: &str) -> Option<String> {
    let mut reader = quick_xml::Reader::from_str(body);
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
