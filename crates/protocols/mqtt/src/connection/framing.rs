//! Cuts what has arrived into packets.

use bytes::Bytes;
use listeners::Input;

use crate::codec::frame_len;
use crate::codec::packets::{Fault, Reason};

/// Takes the next packet out of `input`, if it is complete. One above `bytes_max` is a fault with the text `limit`.
pub(crate) fn next_frame(
    input: &mut Input,
    bytes_max: usize,
    limit: &'static str,
) -> Result<Option<Bytes>, Fault> {
    let Some(len) = frame_len(input.bytes())? else { return Ok(None) };
    Reason::PACKET_TOO_LARGE.unless(len <= bytes_max, limit)?;
    Ok(input.take(len))
}

/// Logs and counts a refusal, if a limit is its reason.
pub(crate) fn note_limit(reason: Reason, text: &str) {
    use Reason as R;
    if [
        R::PACKET_TOO_LARGE,
        R::QUOTA_EXCEEDED,
        R::CLIENT_IDENTIFIER_NOT_VALID,
        R::TOPIC_ALIAS_INVALID,
        R::TOPIC_NAME_INVALID,
    ]
    .contains(&reason)
    {
        broker::refusals::note("mqtt", &text);
    }
}
