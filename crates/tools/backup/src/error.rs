//! Why a backup cannot be made, read or restored.

use bucket::BucketError;
use client::ClientError;

/// A failure of any operation on backups.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The bucket fails, or has lost something.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The cluster cannot be reached.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A node rejected the request.
    #[error("{}", .0.message)]
    Rejected(gateway::Error),
    /// The metadata has secrets, and there is no password.
    #[error(
        "the metadata has users, ACLs or other secrets, which need a password; set WALSER_BACKUP_PASSWORD"
    )]
    NoPassword,
    /// The password does not decrypt the metadata.
    #[error("WALSER_BACKUP_PASSWORD is not the password of this backup")]
    WrongPassword,
    /// There is a password, and the backup has none.
    #[error(
        "this backup was not made with a password; if that is right, unset WALSER_BACKUP_PASSWORD"
    )]
    NotEncrypted,
    /// Something cannot be read as what it should be.
    #[error("{0}")]
    Malformed(String),
    /// A pattern matches no topic.
    #[error("no topic matches '{0}'")]
    NoTopic(String),
    /// A person has to decide or change something first.
    #[error("{0}")]
    Conflict(String),
    /// The new log cannot be written.
    #[error("{0}")]
    Log(String),
    /// Another of these errors, with the partition that it concerns.
    #[error("{topic}-{partition}: {error}")]
    InPartition {
        /// The topic's name.
        topic: String,
        /// The partition.
        partition: i32,
        /// What has failed.
        error: Box<BackupError>,
    },
}

impl BackupError {
    /// Whether the bucket has reported that an object is missing or corrupt.
    #[must_use]
    pub fn is_lost_object(&self) -> bool {
        match self {
            BackupError::InPartition { error, .. } => BackupError::is_lost_object(error),
            other => matches!(
                other,
                BackupError::Bucket(BucketError::Missing(_) | BucketError::Damaged(_))
            ),
        }
    }

    pub(crate) fn in_partition(self, topic: &str, partition: i32) -> BackupError {
        BackupError::InPartition {
            topic: topic.to_owned(),
            partition,
            error: Box::new(self),
        }
    }
}

pub(crate) fn malformed(error: impl std::fmt::Display) -> BackupError {
    BackupError::Malformed(error.to_string())
}
