//! The block of headers of a message, and the headers that mean something to the broker.
//!
//! A block is `NATS/1.0`, an optional status, lines of `Name: value`, and an empty line. Clients
//! disagree on what ends a line, so every CR and LF does here. Otherwise a header of the broker
//! could hide inside a value.

use std::borrow::Cow;

const VERSION: &str = "NATS/1.0";
/// The headers of the broker begin with this, in any case.
const RESERVED_PREFIX: &[u8] = b"walser-";

/// The block that tells a client that nobody has received its request.
pub const NO_RESPONDERS: &[u8] = b"NATS/1.0 503\r\n\r\n";

/// The id by which a repeated message is deduplicated.
pub const MESSAGE_ID: &str = "Nats-Msg-Id";
/// Why a call has failed.
pub const ERROR: &str = "Nats-Service-Error";
/// The numeric code of a failed call.
pub const ERROR_CODE: &str = "Nats-Service-Error-Code";
/// With the value `typed`, a caller gets the broker's failures as replies.
pub const ERRORS: &str = "Walser-Errors";
/// The inbox at which a caller takes requests of the worker.
pub const CALLBACK: &str = "Walser-Callback";
/// The actors that wait for a call.
pub const CHAIN: &str = "Walser-Chain";
/// The user who sent the call.
pub const PRINCIPAL: &str = "Walser-Principal";
/// The pattern of a service.
pub const SERVICE: &str = "Walser-Service";
/// The key of an actor.
pub const KEY: &str = "Walser-Key";
/// Names an activation.
pub const EPOCH: &str = "Walser-Epoch";
/// The state of an actor, in base64.
pub const STATE: &str = "Walser-State";
/// The name of a reminder that is due.
pub const REMINDER: &str = "Walser-Reminder";
/// The new state in base64, or `-`.
pub const SET_STATE: &str = "Walser-Set-State";
/// Sets and cancels reminders.
pub const REMIND: &str = "Walser-Remind";
/// Ends an activation.
pub const DEACTIVATE: &str = "Walser-Deactivate";
/// The partition of a stored event.
pub const PARTITION: &str = "Walser-Partition";
/// Its offset.
pub const OFFSET: &str = "Walser-Offset";
/// The id that the broker has for a stored event. A redrive keeps it.
pub const ID: &str = "Walser-Id";

/// Iterates over the names and values of a NATS header block, without the spaces around them.
pub fn entries(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let lines = block.split(|byte| matches!(byte, b'\r' | b'\n'));
    lines
        .filter(|line| !line.starts_with(VERSION.as_bytes()))
        .filter_map(|line| {
            let (name, value) = line.split_at_checked(memchr::memchr(b':', line)?)?;
            Some((name.trim_ascii(), value.get(1..)?.trim_ascii()))
        })
}

/// The values of a name, in any case.
pub fn values<'a>(block: &'a [u8], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    entries(block)
        .filter(|(key, _)| key.eq_ignore_ascii_case(name.as_bytes()))
        .map(|(_, value)| value)
}

/// The first value of a name, if it is text.
#[must_use]
pub fn get<'a>(block: &'a [u8], name: &'a str) -> Option<&'a str> {
    str::from_utf8(values(block, name).next()?).ok()
}

/// Whether a NATS message only requests a trace of where it would go, and must reach nobody. As in
/// nats-server, that needs a destination for the trace.
#[must_use]
pub fn is_trace_only(block: &[u8]) -> bool {
    let is_on = |value: &str| {
        ["1", "true", "on"]
            .iter()
            .any(|word| value.eq_ignore_ascii_case(word))
    };
    !block.is_empty()
        && get(block, "Nats-Trace-Only").is_some_and(is_on)
        && get(block, "Nats-Trace-Dest").is_some()
}

/// Whether a block says "no responders".
#[must_use]
pub fn is_no_responders(block: &[u8]) -> bool {
    block.starts_with(b"NATS/1.0 503")
}

/// Whether a name is one of the broker's. Some clients trim more than ASCII spaces, so only its
/// letters count.
#[must_use]
pub fn is_reserved(name: &[u8]) -> bool {
    let mut visible = name.iter().filter(|byte| byte.is_ascii_graphic());
    RESERVED_PREFIX.iter().all(|expected| {
        visible
            .next()
            .is_some_and(|byte| byte.eq_ignore_ascii_case(expected))
    })
}

/// Whether a caller may send a header.
#[must_use]
pub fn is_allowed(name: &[u8]) -> bool {
    !is_reserved(name)
        || [ERRORS, CALLBACK, CHAIN]
            .iter()
            .any(|allowed| allowed.as_bytes().eq_ignore_ascii_case(name))
}

/// Returns a client's NATS header block without the `Walser-` headers that only the broker may
/// send. Borrows the block if there are none.
#[must_use]
pub fn without_reserved(block: &[u8]) -> Cow<'_, [u8]> {
    // Some clients read a header on the line of the version, so a block with a colon there is
    // rebuilt too.
    let mut lines = block.split(|byte| matches!(byte, b'\r' | b'\n'));
    let has_clean_version_line =
        lines.all(|line| !line.starts_with(VERSION.as_bytes()) || !line.contains(&b':'));
    if has_clean_version_line && entries(block).all(|(name, _)| is_allowed(name)) {
        block.into()
    } else {
        HeaderBlockBuilder::default()
            .with_matching(block, is_allowed)
            .finish()
            .into()
    }
}

/// Filters the NATS header block of a service worker's reply before it goes to the caller. Removes
/// the broker's `Walser-` headers, and turns the error codes 503 and 504 into 500. Those two say
/// whether a call has run, so only the broker may send them.
#[must_use]
pub fn sanitize_reply(block: &[u8]) -> Vec<u8> {
    let is_reserved_error_code = |name: &[u8], value: &[u8]| {
        let code = str::from_utf8(value)
            .ok()
            .and_then(|text| text.parse::<u16>().ok());
        name.eq_ignore_ascii_case(ERROR_CODE.as_bytes()) && matches!(code, Some(503 | 504))
    };
    let unreserved = entries(block).filter(|(name, _)| !is_reserved(name));
    unreserved
        .fold(HeaderBlockBuilder::default(), |block, (name, value)| {
            block.with(
                name,
                if is_reserved_error_code(name, value) {
                    b"500"
                } else {
                    value
                },
            )
        })
        .finish()
}

/// A block that reports a failure in the manner of the services API.
#[must_use]
pub fn error_block(code: u16, text: &str) -> Vec<u8> {
    HeaderBlockBuilder::default()
        .with(ERROR_CODE, code.to_string())
        .with(ERROR, text)
        .finish()
}

/// Builds the NATS header block that reports a failed request to its caller. `code` is 503 if the
/// request did not run, 504 if nobody knows, and another one if a retry cannot help.
///
/// Unless the request asked for typed errors, 503 becomes NATS's "no responders", and 504 becomes
/// `None`. The caller then has to time out, because a client takes every status but 503 for a good
/// reply.
#[must_use]
pub fn failure_block(request_headers: &[u8], code: u16, text: &str) -> Option<Vec<u8>> {
    match (code, get(request_headers, ERRORS) == Some("typed")) {
        (503, false) => Some(NO_RESPONDERS.to_vec()),
        (504, false) => None,
        _ => Some(error_block(code, text)),
    }
}

/// Builds the header block of a message.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct HeaderBlockBuilder(Vec<u8>);

impl HeaderBlockBuilder {
    /// Adds a NATS header. A line break in the value becomes a space, so that it cannot inject a
    /// header. A name that is empty or has a colon or a non-printable character is left out.
    pub fn with(mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> HeaderBlockBuilder {
        let name = name.as_ref();
        let value = value.as_ref();
        if !name.is_empty()
            && name
                .iter()
                .all(|byte| byte.is_ascii_graphic() && *byte != b':')
        {
            if self.0.is_empty() {
                self.0.reserve(256);
                self.0.extend_from_slice(b"NATS/1.0\r\n");
            }
            self.0.extend_from_slice(name);
            self.0.extend_from_slice(b": ");
            self.0.extend(value.iter().map(|byte| {
                if matches!(byte, b'\r' | b'\n') {
                    b' '
                } else {
                    *byte
                }
            }));
            self.0.extend_from_slice(b"\r\n");
        }
        self
    }

    /// Adds a header if it has a value.
    pub fn with_optional(self, name: &str, value: Option<impl AsRef<[u8]>>) -> HeaderBlockBuilder {
        value
            .into_iter()
            .fold(self, |block, value| block.with(name, value))
    }

    /// Adds those headers of another block whose names satisfy `predicate`.
    pub fn with_matching(
        self,
        other: &[u8],
        predicate: impl Fn(&[u8]) -> bool,
    ) -> HeaderBlockBuilder {
        entries(other)
            .filter(|(name, _)| predicate(name))
            .fold(self, |block, (name, value)| block.with(name, value))
    }

    /// The block. It is empty if there is no header.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        if !self.0.is_empty() {
            self.0.extend_from_slice(b"\r\n");
        }
        self.0
    }
}
