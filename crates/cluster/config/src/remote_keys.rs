//! The settings of the bucket, and of the uploads to it.

use super::key::ConfigKey;
use super::key::Valid::{Any, OneOf, Range};
use super::key::ValueType::{Boolean, Long, Password, String as Text};

const PLUG_IN: &str = "Kafka leaves the bucket to a plug-in";

#[rustfmt::skip]
pub(crate) const REMOTE_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("log.local.retention.bytes", Long, Some("-2"), Range(-2, i64::MAX), "Default of the topic setting local.retention.bytes.").live(),
    ConfigKey::broker("log.local.retention.ms", Long, Some("-2"), Range(-2, i64::MAX), "Default of the topic setting local.retention.ms.").live(),
    ConfigKey::broker("log.retention.hold", Boolean, Some("false"), Any, "Whether retention and compaction delete nothing, whatever the age and the size. A restore switches it on.").live().low().not_in_kafka("Kafka has no such setting"),
    ConfigKey::broker("remote.log.manager.copy.max.bytes.per.second", Long, Some("9223372036854775807"), Range(1, i64::MAX), "How fast this node uploads to the bucket.").live(),
    ConfigKey::broker("remote.log.manager.task.interval.ms", Long, Some("30000"), Range(1, i64::MAX), "How often a leader looks for records to upload, and for objects to delete.").low(),
    ConfigKey::broker("remote.storage.access.key.id", Text, None, Any, "The id of the access key for S3.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.addressing", Text, Some("auto"), OneOf(&["auto", "path", "virtual"]), "Whether requests have the bucket's name in their path, or in a virtual host. 'auto' takes the host only for Amazon.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.ca.file", Text, None, Any, "A file with the authorities for the endpoint's certificate. Without it, those of the system count.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.cache.bytes", Long, Some("134217728"), Range(1 << 20, i64::MAX), "The memory for downloaded objects. It is in use only while somebody reads from the bucket.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.check.interval.ms", Long, Some("86400000"), Range(1, i64::MAX), "How often a leader checks that the bucket still has all objects of a partition.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.checksum", Text, Some("crc64nvme"), OneOf(&["crc64nvme", "sha256", "none"]), "The checksum of uploads to S3. Object Lock needs one. A server that refuses it gets uploads without.").low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.credentials", Text, Some("keys"), OneOf(&["keys", "environment", "instance"]), "Where the login for S3 comes from. 'keys': the two settings for an access key. 'environment': AWS's variables for a key or a web identity. 'instance': the metadata service of the machine or container.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.delete.grace.ms", Long, Some("604800000"), Range(0, i64::MAX), "How long objects stay after the cluster has given them up. If this cluster is a clone, its original can prevent their deletion meanwhile.").live().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.endpoint", Text, None, Any, "The URL of an S3 server other than Amazon's, such as https://minio.example:9000. Without it, AWS_ENDPOINT_URL_S3 and AWS_ENDPOINT_URL count.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.read.only", Boolean, Some("false"), Any, "Whether the cluster neither writes nor deletes objects. A cluster that starts from copied data directories switches it on.").live().low().not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.region", Text, None, Any, "The region of the bucket. Without it, AWS_REGION and AWS_DEFAULT_REGION count, and then us-east-1.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.secret.access.key", Password, None, Any, "The secret of the access key for S3.").not_in_kafka(PLUG_IN),
    ConfigKey::broker("remote.storage.url", Text, None, Any, "The bucket for topics with remote.storage.enable: s3://BUCKET/PREFIX, or file:///PATH for a directory that all nodes share.").high().not_in_kafka(PLUG_IN),
];
