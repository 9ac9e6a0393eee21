//! Conversions that the group handlers share. Request fields are copied, as a group must not keep a
//! receive buffer alive.

use std::sync::Arc;

use broker::limits::GROUP_NAME_BYTES_MAX;
use bytes::Bytes;
use wire::{ErrorCode, Str};

/// Copies an optional name of a request.
pub(super) fn to_owned_name(name: Option<Str>) -> Option<String> {
    name.map(String::from)
}

/// Copies opaque bytes of a request.
pub(super) fn to_owned_bytes(bytes: &Bytes) -> Arc<[u8]> {
    Arc::from(&**bytes)
}

/// Opaque bytes for a response.
pub(super) fn to_wire_bytes(opaque: &[u8]) -> Bytes {
    Bytes::copy_from_slice(opaque)
}

/// A name for a response.
pub(super) fn to_wire_str(name: &str) -> Str {
    Str::from(name)
}

/// Checks the lengths of the group id, member id and instance id, which the coordinator would keep
/// in memory.
pub(super) fn check_id_lengths(
    group: &str,
    member: &str,
    instance: Option<&str>,
) -> Result<(), ErrorCode> {
    if group.len() > GROUP_NAME_BYTES_MAX {
        return Err(ErrorCode::InvalidGroupId);
    }
    if member.len() > GROUP_NAME_BYTES_MAX {
        return Err(ErrorCode::UnknownMemberId);
    }
    if instance.is_some_and(|instance| instance.len() > GROUP_NAME_BYTES_MAX) {
        return Err(ErrorCode::InvalidRequest);
    }
    Ok(())
}
