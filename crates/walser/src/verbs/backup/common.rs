//! What the verbs of `walser backup` share: the bucket, the password, the choice of a backup, and
//! its failures.

use backup::{Backup, BackupError, TopicSelection};
use broker::bucket::Bucket;
use broker::config::{BrokerConfig, BucketCredentials, Settings, Source};
use env::Env;
use serde_json::{Value, json};

use crate::cli::backup::BucketArgs;
use crate::failure::Failure;
use crate::output;

/// More lines would hide the advice that follows them.
const PROBLEMS_SHOWN_MAX: usize = 100;

impl From<BackupError> for Failure {
    /// Maps a backup error to an exit code and a message.
    fn from(error: BackupError) -> Failure {
        match error {
            BackupError::Client(error) => error.into(),
            BackupError::Rejected(error) => crate::verbs::recover::admin_failure(error),
            BackupError::NoPassword | BackupError::WrongPassword | BackupError::NotEncrypted => {
                Failure::usage(error.to_string())
            }
            BackupError::NoTopic(_) => Failure::not_found(error.to_string()),
            _ => Failure::failed(output::escape_control_chars(&error.to_string())),
        }
    }
}

/// Whether a location is meant as a URL. `s3:/bucket` counts too, so that a missing slash does not
/// create a local directory.
pub(crate) fn is_url(location: &str) -> bool {
    location.contains("://")
        || location
            .trim_start()
            .split_once(':')
            .is_some_and(|(scheme, _)| ["s3", "file"].contains(&&*scheme.to_ascii_lowercase()))
}

/// Opens the bucket at `url`, with the `remote.storage.*` settings from the environment and from
/// `--set`. A URL without a scheme is a local directory. Without configured credentials, it uses
/// the AWS environment variables.
pub(crate) fn open_bucket(url: &str, args: &BucketArgs) -> Result<Bucket, Failure> {
    let url = if is_url(url) || url.is_empty() {
        url.to_owned()
    } else {
        format!("file://{}", std::path::absolute(url)?.display())
    };
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut settings = Settings::new();
    let mut errors = settings
        .add_environment(variables.filter(|(name, _)| name.starts_with("WALSER_REMOTE_STORAGE_")));
    errors.extend(
        args.set
            .iter()
            .filter_map(|assignment| settings.set_flag(assignment).err()),
    );
    errors.extend(
        settings
            .set("remote.storage.url", &url, Source::Flag("URL".into()))
            .err(),
    );
    if !errors.is_empty() {
        return Err(Failure::invalid_settings(&errors));
    }

    let has_credentials = ["credentials", "access.key.id"].iter().any(|suffix| {
        !settings
            .explicit(&format!("remote.storage.{suffix}"))
            .is_empty()
    });
    let config = BrokerConfig::from_settings(settings)
        .map_err(|errors| Failure::invalid_settings(&errors))?;
    let mut config = config
        .remote
        .bucket
        .ok_or_else(|| Failure::usage("the URL is empty"))?;
    if !has_credentials {
        config.credentials = BucketCredentials::Environment;
    }
    Ok(Bucket::open(&Env::system(), &config)
        .map_err(Failure::usage)?
        .with_retry_timeout(args.retry_for))
}

/// The backup's password from `WALSER_BACKUP_PASSWORD`, without a final line end. `None` if it is
/// unset or empty.
pub(super) fn backup_password() -> Option<String> {
    let text = std::env::var_os("WALSER_BACKUP_PASSWORD")?
        .to_string_lossy()
        .trim_end_matches(['\r', '\n'])
        .to_owned();
    Some(text).filter(|password| !password.is_empty())
}

pub(super) fn time_json(ms: Option<i64>) -> Value {
    json!(
        ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
            .map(|time| format!("{time:.0}"))
    )
}

/// Builds a selection of topics with sorted, unique patterns. So equal selections compare equal,
/// which `prune` relies on.
pub(super) fn topic_selection(topics: &[String], excluded: &[String]) -> TopicSelection {
    let sorted = |patterns: &[String]| {
        Vec::from_iter(std::collections::BTreeSet::from_iter(
            patterns.iter().cloned(),
        ))
    };
    TopicSelection {
        topics: sorted(topics),
        excluded: sorted(excluded),
    }
}

/// Succeeds if `problems` is empty. Otherwise fails with a line for each, up to a limit, and then
/// `summary`.
pub(super) fn fail_on_problems(problems: &[String], summary: &str) -> Result<(), Failure> {
    let mut failures = Vec::from_iter(
        problems
            .iter()
            .take(PROBLEMS_SHOWN_MAX)
            .map(Failure::failed),
    );
    if problems.len() > failures.len() {
        failures.push(Failure::failed(format!(
            "and {} more",
            problems.len() - failures.len()
        )));
    }
    failures.extend((!problems.is_empty()).then(|| Failure::failed(summary)));
    Failure::combine(failures)
}

/// Reads the backup with the id `requested_id`, or else the newest. Warns if the newest belongs to
/// another cluster or covers other topics than the one before it, because the user may have meant
/// that one.
pub(super) async fn read_backup(
    bucket: &Bucket,
    requested_id: Option<&str>,
) -> Result<Backup, Failure> {
    let ids = Backup::list_ids(bucket).await.map_err(BackupError::from)?;
    let id = ids
        .iter()
        .rfind(|id| requested_id.is_none_or(|requested_id| requested_id.trim() == *id));
    let description = if requested_id.is_some() {
        "such backup; see 'walser backup list'"
    } else {
        "backup"
    };
    let id =
        id.ok_or_else(|| Failure::not_found(format!("{} has no {description}", bucket.url())))?;
    let backup = Backup::read(bucket, id).await?;

    if let (None, [.., previous, _]) = (requested_id, &ids[..])
        && let Ok(previous) = Backup::read(bucket, previous).await
        && (previous.cluster_id != backup.cluster_id || previous.selection != backup.selection)
    {
        eprintln!(
            "warning: the backup before this one is of another cluster or of other topics; 'walser backup list' shows all, and --id chooses one"
        );
    }
    Ok(backup)
}

/// Checks that the bucket is still reachable after one partition has failed with `error`. Otherwise
/// each remaining partition would wait for it in vain. A missing or damaged object needs no check,
/// because the bucket has just responded.
pub(super) async fn ensure_bucket_reachable(
    bucket: &Bucket,
    error: &BackupError,
) -> Result<(), BackupError> {
    if !error.is_lost_object() {
        Backup::list_ids(&bucket.with_retry_timeout(broker::bucket::DEFAULT_RETRY_TIMEOUT)).await?;
    }
    Ok(())
}

/// Formats the first line that a restore prints: the backup's id, its cluster, and the time up to
/// which it has the records.
pub(super) fn format_headline(backup: &Backup) -> String {
    let time = time_json(Some(backup.time_ms()));
    format!(
        "backup {} of the cluster {}, with what was acknowledged before {}\n",
        backup.id,
        output::escape_control_chars(&backup.cluster_id),
        time.as_str().unwrap_or_default()
    )
}
