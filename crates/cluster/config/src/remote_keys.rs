//! The settings of the bucket, and of the uploads to it.

use super::key::ConfigKey;
use super::key::ValidValues::{Any, OneOf, Range};
use super::key::ValueType::{Boolean, Long, Password, String as Text};

const PLUG_IN: &str = "Kafka leaves object storage to a plug-in";

#[rustfmt::skip]
pub(crate) const REMOTE_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("log.local.retention.bytes", Long, Some("-2"), Range(-2, i64::MAX), "Default of the topic setting local.retention.bytes.").live(),
    ConfigKey::broker("log.local.retention.ms", Long, Some("-2"), Range(-2, i64::MAX), "Default of the topic setting local.retention.ms.").live(),
    ConfigKey::broker("log.retention.hold", Boolean, Some("false"), Any, "Whether retention and compaction are suspended, so that they delete no records, regardless of age and size. A restore from a backup sets this to true.").live().low().not_in_kafka("Kafka has no such setting"),
    ConfigKey::broker("remote.log.manager.copy.max.bytes.per.second", Long, Some("9223372036854775807"), Range(1, i64::MAX), "The maximum rate at which this node uploads to object storage.").live(),
    ConfigKey::broker("remote.log.manager.task.interval.ms", Long, Some("30000"), Range(1, i64::MAX), "How often a leader looks for records to upload, and for objects to delete.").low(),
    ConfigKey::broker("remote.storage.access.key.id", Text, None, Any, "The id of the access key for S3.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.addressing", Text, Some("auto"), OneOf(&["auto", "path", "virtual"]), "Whether S3 requests carry the bucket name in the path, or in the host name (virtual-hosted style). 'auto' uses the host name only for Amazon S3.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.ahead.found.ms", Long, Some("-1"), Range(-1, i64::MAX), "When the cluster last found unknown uploads in its bucket, in milliseconds since 1970, or -1 for never. The cluster sets this together with remote.storage.delete.paused. Earlier uploads do not pause deletions again.").live().low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.ca.file", Text, None, Any, "A file with the CA certificates that verify the S3 endpoint's certificate. By default, the operating system's CA certificates are used.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.cache.bytes", Long, Some("134217728"), Range(1 << 20, i64::MAX), "The memory limit for cached objects. The memory is in use only while records are read from object storage.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.check.interval.ms", Long, Some("86400000"), Range(1, i64::MAX), "How often a leader checks that the bucket still has all objects of a partition.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.checksum", Text, Some("crc64nvme"), OneOf(&["crc64nvme", "sha256", "none"]), "The checksum algorithm for uploads to S3. Object Lock requires a checksum. If the server refuses the checksum, uploads are sent without it.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.credentials", Text, Some("keys"), OneOf(&["keys", "environment", "instance"]), "Where the S3 credentials come from. 'keys': remote.storage.access.key.id and remote.storage.secret.access.key. 'environment': the AWS environment variables for an access key or a web identity. 'instance': the metadata service of the machine or container.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.delete.grace.ms", Long, Some("604800000"), Range(0, i64::MAX), "How long objects stay in the bucket after the cluster has marked them for deletion. If this cluster is a clone, the original cluster can prevent the deletion during this time.").live().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.delete.paused", Boolean, Some("false"), Any, "Whether the cluster keeps the objects that it no longer needs. Uploads continue. A cluster sets this to true when a node's data directory runs in a new place, or its bucket has uploads that it does not know.").live().low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.endpoint", Text, None, Any, "The URL of an S3 server other than Amazon's, such as https://minio.example:9000. If it is not set, AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL is used.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.location", Text, None, Any, "A checksum of the place where a node last ran. The cluster sets this for each node, and pauses its deletions when a data directory appears in another place.").live().low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.owner.id", Text, None, Any, "Any text that a clone of this node's disk will not have. Set it if a clone could get the same host name and the same path. When it changes, the cluster deletes no objects until you run 'walser cluster adopt'.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.read.only", Boolean, Some("false"), Any, "Whether object storage is read-only, so that the cluster neither writes nor deletes objects. A cluster that starts from copied data directories (a clone) sets this to true.").live().low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.region", Text, None, Any, "The region of the bucket. If it is not set, AWS_REGION or AWS_DEFAULT_REGION is used, or else us-east-1.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.secret.access.key", Password, None, Any, "The secret of the access key for S3.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.url", Text, None, Any, "The object storage location for tiered topics (remote.storage.enable): s3://BUCKET/PREFIX, or file:///PATH for a directory that all nodes share.").high().not_in_kafka(PLUG_IN),
];
