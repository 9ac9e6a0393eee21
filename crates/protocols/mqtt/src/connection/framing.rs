//! Splits the received bytes into packets.

use bytes::Bytes;
use listeners::InputBuffer;

use crate::codec::frame_len;
use crate::codec::packets::{Fault, Reason};

/// Takes the next packet out of `input`, if it is complete. One above `bytes_max` is an error with
/// the text `too_large_text`.
pub(crate) fn next_frame(
    input: &mut InputBuffer,
    bytes_max: usize,
    too_large_text: &'static str,
) -> Result<Option<Bytes>, Fault> {
    let Some(len) = frame_len(input.bytes())? else {
        return Ok(None);
    };
    Reason::PACKET_TOO_LARGE.ensure(len <= bytes_max, too_large_text)?;
    Ok(input.take(len))
}

/// Logs and counts an error, if its reason is that the client has exceeded a limit.
pub(crate) fn record_limit_error(reason: Reason, text: &str) {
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
        broker::refusals::record_limit_hit("mqtt", &text);
    }
}
