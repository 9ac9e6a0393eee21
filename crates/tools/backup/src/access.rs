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
    /// The newest backup of the same cluster. `None` if that is this one.
    ///
    /// Fails if a newer backup cannot be read, because it may be the one with a withdrawal.
    pub async fn newest_of_cluster(&self, bucket: &Bucket) -> Result<Option<Backup>, BackupError> {
        let ids = Backup::ids(bucket).await?;
        for id in ids.iter().rev().take_while(|id| **id > self.id) {
            let backup = Backup::read(bucket, id).await?;
            if backup.cluster_id == self.cluster_id {
                return Ok(Some(backup));
            }
        }
        Ok(None)
    }

    /// Takes the users, ACLs, keys and end users of `newer`. `image` is the metadata of this
    /// backup. Returns the metadata to restore.
    pub fn take_access_from(
        &mut self,
        image: &Image,
        newer: &Backup,
        password: Option<&str>,
    ) -> Result<Image, BackupError> {
        let records = with_access_of(image, &newer.image(password)?);

        // The consents and the erasures of end users are in this topic.
        for saved in self.partitions.iter_mut().filter(|saved| saved.topic == NOTIFY_TOPIC) {
            if let Some(later) = newer.partitions.iter().find(|later| later.key() == saved.key()) {
                saved.clone_from(later);
            }
        }
        build_image(&records)
    }
}

/// The records of `old`, with the credentials and permissions of `newer` in place of its own.
fn with_access_of(old: &Image, newer: &Image) -> Vec<MetadataRecord> {
    // A denial may have been removed only because its topic was deleted, and that topic returns.
    let protects_old_records = |record: &MetadataRecord| match record {
        MetadataRecord::Policy(change) => match &**change {
            access::Change::AddAcl(acl) => !acl.allows,
            access::Change::AddCopy { .. } => true,
            _ => false,
        },
        _ => false,
    };

    let mut records = old.to_records();
    records.retain(|record| !is_access(record) || protects_old_records(record));
    records.extend(newer.to_records().into_iter().filter(is_access));

    // The routes of a user who was deleted since then stay under its denials.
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
fn is_access(record: &MetadataRecord) -> bool {
    let MetadataRecord::Topology(change) = record else { return is_secret(record) };
    match &**change {
        topology::Change::SetParameter(Parameter::TopicPermission(..)) => true,
        topology::Change::SetParameter(Parameter::Limit(limit, _)) => limit.user().is_some(),
        _ => false,
    }
}

/// The metadata without delegation tokens, and with the tokens of all end users ended.
pub fn without_tokens(image: &Image, random: &dyn Random) -> Result<Image, BackupError> {
    let mut records = image.to_records();
    records.retain(|record| match record {
        MetadataRecord::Policy(change) => !matches!(**change, access::Change::AddToken(_)),
        _ => true,
    });

    for app in image.catalog().apps() {
        // Not the next number, which the first cluster or an earlier restore may have used.
        let token_epoch = (random.next_u64() >> 32) as u32;
        let app = templates::App { token_epoch, ..templates::App::clone(app) };
        records.push(MetadataRecord::Catalog(Box::new(templates::Change::App(app))));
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
            let subject = TopicUser { user: user.into(), exchange: Name::new("/", "amq.topic") };
            let patterns = KeyPatterns { write: "^app".into(), read: "^app".into() };
            let parameter = Parameter::TopicPermission(subject, Some(patterns));
            let change = topology::Change::SetParameter(parameter);
            build_image(&[MetadataRecord::Topology(Box::new(change))]).unwrap()
        };

        let restored =
            build_image(&with_access_of(&restricting("old"), &restricting("new"))).unwrap();
        let permissions = restored.topology().parameters().topic_permissions();
        assert_eq!(Vec::from_iter(permissions.map(|(subject, _)| &*subject.user)), ["new"]);
    }
}
