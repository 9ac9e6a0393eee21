//! Decides who has access to a restored cluster.
//!
//! An old backup has passwords, keys and end users that were withdrawn later. So a restore takes
//! them from the newest backup of the same cluster. A token can have been revoked after that one
//! too. Tokens are short-lived and programs ask for new ones, so a restore ends them all.

use broker::access;
use bucket::Bucket;
use env::Random;
use metadata::topology::{self, Parameter};
use metadata::{Image, MetadataRecord, NOTIFY_TOPIC};

use crate::error::{BackupError, malformed};
use crate::index::Backup;
use crate::secrets::is_secret;

impl Backup {
    /// Returns the newest backup of the same cluster, or `None` if no backup is newer than this
    /// one.
    ///
    /// Fails if a newer backup cannot be read, because that backup may record a revoked credential
    /// or ACL.
    pub async fn newest_of_cluster(&self, bucket: &Bucket) -> Result<Option<Backup>, BackupError> {
        let ids = Backup::list_ids(bucket).await?;
        for id in ids.iter().rev().take_while(|id| **id > self.id) {
            let backup = Backup::read(bucket, id).await?;
            if backup.cluster_id == self.cluster_id {
                return Ok(Some(backup));
            }
        }
        Ok(None)
    }

    /// Merges the access control of a `newer` backup into `image`, the metadata of this backup, so
    /// that a restore does not bring back revoked access. The result has the newer users, ACLs and
    /// keys. `password` decrypts the newer metadata.
    ///
    /// Also replaces this backup's copy of the push notification topic with the newer one.
    pub fn adopt_access_control_from(
        &mut self,
        image: &Image,
        newer: &Backup,
        password: Option<&str>,
    ) -> Result<Image, BackupError> {
        let records = merge_access_control(image, &newer.image(password)?);

        // This topic records which end users of notifications gave their consent, and which were
        // erased.
        for partition in self
            .partitions
            .iter_mut()
            .filter(|partition| partition.topic == NOTIFY_TOPIC)
        {
            if let Some(newer_partition) = newer
                .partitions
                .iter()
                .find(|newer_partition| newer_partition.key() == partition.key())
            {
                partition.clone_from(newer_partition);
            }
        }
        build_image(&records)
    }
}

/// Returns the metadata records of `old`, with its credentials and permissions replaced by those of
/// `newer`. The deny ACLs of `old` are retained.
fn merge_access_control(old: &Image, newer: &Image) -> Vec<MetadataRecord> {
    // A deny ACL may have been removed only because its topic was deleted, and the restore brings
    // that topic back.
    let protects_old_records = |record: &MetadataRecord| match record {
        MetadataRecord::Policy(change) => match &**change {
            access::PolicyChange::AddAcl(acl) => !acl.allows,
            // This record makes a topic inherit the deny ACLs of the topic that it was copied from.
            access::PolicyChange::AddCopy { .. } => true,
            _ => false,
        },
        _ => false,
    };

    let mut records = old.to_records();
    records.retain(|record| !is_access_control_record(record) || protects_old_records(record));
    records.extend(
        newer
            .to_records()
            .into_iter()
            .filter(is_access_control_record),
    );

    // A route (such as an AMQP binding) is authorized as the user who created it. If that user was
    // deleted since, the route stays subject to the deleted user's deny ACLs.
    for (route, author) in old.topology().authors() {
        let user = author.principal.strip_prefix("User:").unwrap_or_default();
        if old.policy().user_id(user) != newer.policy().user_id(user) {
            let mut author = author.clone();
            author.principal = access::deleted_principal(&author.principal).as_str().into();
            let change = topology::Change::SetAuthor(route.clone(), Some(author));
            records.push(MetadataRecord::Topology(Box::new(change)));
        }
    }
    records
}

/// Whether a record grants or restricts the access of a user.
fn is_access_control_record(record: &MetadataRecord) -> bool {
    let MetadataRecord::Topology(change) = record else {
        return is_secret(record);
    };
    match &**change {
        topology::Change::SetParameter(Parameter::TopicPermission(..)) => true,
        topology::Change::SetParameter(Parameter::Limit(limit, _)) => limit.user().is_some(),
        _ => false,
    }
}

/// Returns the metadata with all tokens revoked, since any of them may have been revoked after the
/// backup.
///
/// Drops the delegation tokens. Also gives each push notification app a new token epoch: the token
/// of an end user is valid only in the epoch in which it was issued.
pub fn without_tokens(image: &Image, random: &dyn Random) -> Result<Image, BackupError> {
    let mut records = image.to_records();
    records.retain(|record| match record {
        MetadataRecord::Policy(change) => !matches!(**change, access::PolicyChange::AddToken(_)),
        _ => true,
    });

    for app in image.catalog().apps() {
        // The epoch is random, because the original cluster or an earlier restore may have used the
        // next one.
        let token_epoch = (random.next_u64() >> 32) as u32;
        let app = templates::App {
            token_epoch,
            ..templates::App::clone(app)
        };
        records.push(MetadataRecord::Catalog(Box::new(
            templates::CatalogChange::App(app),
        )));
    }
    build_image(&records)
}

fn build_image(records: &[MetadataRecord]) -> Result<Image, BackupError> {
    Ok(Image::default().try_apply(records).map_err(malformed)?.0)
}

#[cfg(test)]
mod tests {
    use metadata::topology::{KeyPatterns, Name, TopicUser};

    use super::*;

    #[test]
    fn topic_permissions_come_from_the_newer_backup() {
        let restricting = |user: &str| {
            let subject = TopicUser {
                user: user.into(),
                exchange: Name::new("/", "amq.topic"),
            };
            let patterns = KeyPatterns {
                write: "^app".into(),
                read: "^app".into(),
            };
            let parameter = Parameter::TopicPermission(subject, Some(patterns));
            let change = topology::Change::SetParameter(parameter);
            build_image(&[MetadataRecord::Topology(Box::new(change))]).unwrap()
        };

        let restored = build_image(&merge_access_control(
            &restricting("old"),
            &restricting("new"),
        ))
        .unwrap();
        let permissions = restored.topology().parameters().topic_permissions();
        assert_eq!(
            Vec::from_iter(permissions.map(|(subject, _)| &*subject.user)),
            ["new"]
        );
    }
}
