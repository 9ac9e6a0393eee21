//! The settings of mirrors.

use super::key::ConfigKey;
use super::key::ValidValues::Any;
use super::key::ValueType::String as Text;

#[rustfmt::skip]
pub(crate) const MIRROR_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("mirror.sources.dir", Text, None, Any, "The directory with a file NAME.properties for each source cluster that a mirror may copy. All nodes need the same files.").not_in_kafka("Kafka leaves mirroring to MirrorMaker"),
];
