//! A record's key and value as their schemas give them. A build without the registry decodes
//! nothing.

pub(crate) mod parts;

#[cfg(feature = "registry")]
pub(super) use super::schema::decoder::Decoder;
#[cfg(not(feature = "registry"))]
use crate::cli::DecodeArgs;
#[cfg(not(feature = "registry"))]
use crate::cli::connection::ConnectionArgs;
#[cfg(not(feature = "registry"))]
use crate::failure::Failure;

#[cfg(not(feature = "registry"))]
pub(super) struct Decoder;

#[cfg(not(feature = "registry"))]
impl Decoder {
    pub(super) fn new(_: &ConnectionArgs, _: &DecodeArgs) -> Result<Decoder, Failure> {
        Ok(Decoder)
    }

    pub(super) async fn decode(
        &mut self,
        _: &client::ConsumedRecord,
    ) -> Result<parts::DecodedRecord, Failure> {
        Ok(parts::DecodedRecord::default())
    }
}
