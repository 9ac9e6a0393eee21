//! Turns values into payloads and back. `null`, and so `()` and `None`, is the empty payload.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;

pub(crate) fn encode(value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>, Error> {
    let bytes = serde_json::to_vec(value).map_err(|error| Error::Json(error.to_string()))?;
    Ok(if bytes == b"null" { Vec::new() } else { bytes })
}

pub(crate) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, Error> {
    let json = if payload.is_empty() { b"null" } else { payload };
    serde_json::from_slice(json).map_err(|error| Error::Json(error.to_string()))
}
