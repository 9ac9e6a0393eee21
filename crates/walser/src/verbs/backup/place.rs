//! What the verbs of `walser backup` share: the bucket, the password, the choice of a backup, and its failures.

use backup::{Backup, BackupError, Selection};
use broker::bucket::Bucket;
use broker::config::{BrokerConfig, BucketLogin, Settings, Source};
use env::Env;
use serde_json::{Value, json};

use crate::cli::backup::BucketArgs;
use crate::failure::Failure;
use crate::output;

/// More lines would hide the advice that follows them.
const LACKS_SHOWN_MAX: usize = 100;

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Failure {
        match error {
            BackupError::Client(error) => error.into(),
            BackupError::Refused(error) => crate::verbs::recover::failure_of(error),
            BackupError::NoPassword | BackupError::WrongPassword | BackupError::NotEncrypted => {
                Failure::usage(error.to_string())
            }
            BackupError::NoTopic(_) => Failure::not_found(error.to_string()),
            _ => Failure::failed(output::harmless(&error.to_string())),
        }
    }
}

/// Whether a location is meant as a URL. `s3:/bucket` counts too, so that a missing slash does not create a local directory.
pub(crate) fn is_url(location: &str) -> bool {
    location.contains("://")
        || location
            .trim_start()
            .split_once(':')
            .is_some_and(|it| ["s3", "file"].contains(&&*it.0.to_ascii_lowercase()))
}

/// Opens the bucket at `url`, with the `remote.storage.*` settings from the environment and from `--set`. A URL without a scheme is a
/// directory. Without configured credentials, it uses AWS's variables.
pub(crate) fn open(url: &str, args: &BucketArgs) -> Result<Bucket, Failure> {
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
    errors.extend(args.set.iter().filter_map(|it| settings.set_flag(it).err()));
    errors.extend(settings.set("remote.storage.url", &url, Source::Flag("URL".into())).err());
    if !errors.is_empty() {
        return Err(Failure::settings(&errors));
    }

    let has_login = ["credentials", "access.key.id"]
        .iter()
        .any(|it| !settings.explicit(&format!("remote.storage.{it}")).is_empty());
    let config =
        BrokerConfig::from_settings(settings).map_err(|errors| Failure::settings(&errors))?;
    let mut config = config.remote.bucket.ok_or_else(|| Failure::usage("the URL is empty"))?;
    if !has_login {
        config.login = BucketLogin::Environment;
    }
    Ok(Bucket::open(&Env::system(), &config).map_err(Failure::usage)?.with_patience(args.retry_for))
}

/// The backup's password from `WALSER_BACKUP_PASSWORD`, without a final line end. `None` if it is unset or empty.
pub(super) fn password() -> Option<String> {
    let text = std::env::var_os("WALSER_BACKUP_PASSWORD")?
        .to_string_lossy()
        .trim_end_matches(['\r', '\n'])
        .to_owned();
    Some(text).filter(|it| !it.is_empty())
}

pub(super) fn time(ms: Option<i64>) -> Value {
    json!(ms.and_then(|it| jiff::Timestamp::from_millisecond(it).ok()).map(|it| format!("{it:.0}")))
}

/// Builds a selection of topics with sorted, unique patterns. So equal selections compare equal, which `prune` relies on.
pub(super) fn selection(topics: &[String], excluded: &[String]) -> Selection {
    let sorted = |patterns: &[String]| {
        Vec::from_iter(std::collections::BTreeSet::from_iter(patterns.iter().cloned()))
    };
    Selection { topics: sorted(topics), excluded: sorted(excluded) }
}

/// Succeeds if `problems` is empty. Otherwise fails with a line for each, up to a limit, and then `summary`.
pub(super) fn fail_on_problems(problems: &[String], summary: &str) -> Result<(), Failure> {
    let mut lines = Vec::from_iter(problems.iter().take(LACKS_SHOWN_MAX).map(Failure::failed));
    if problems.len() > lines.len() {
        lines.push(Failure::failed(format!("and {} more", problems.len() - lines.len())));
    }
    lines.extend((!problems.is_empty()).then(|| Failure::failed(summary)));
    Failure::all(lines)
}

/// Reads the backup with the id `requested_id`, or else the newest. Warns if the newest differs from the one before it in its cluster or
/// its topics.
pub(super) async fn choose(bucket: &Bucket, requested_id: Option<&str>) -> Result<Backup, Failure> {
    let ids = Backup::ids(bucket).await.map_err(BackupError::from)?;
    let id = ids.iter().rfind(|id| requested_id.is_none_or(|it| it.trim() == *id));
    let which =
        if requested_id.is_some() { "such backup; see 'walser backup list'" } else { "backup" };
    let id = id.ok_or_else(|| Failure::not_found(format!("{} has no {which}", bucket.url())))?;
    let backup = Backup::read(bucket, id).await?;

    if let (None, [.., before, _]) = (requested_id, &ids[..])
        && let Ok(before) = Backup::read(bucket, before).await
        && (before.cluster_id != backup.cluster_id || before.selection != backup.selection)
    {
        eprintln!(
            "warning: the backup before this one is of another cluster or of other topics; 'walser backup list' shows all, and --id chooses one"
        );
    }
    Ok(backup)
}

/// Checks that the bucket still answers, after one partition has failed with `error`. Otherwise each remaining partition would wait for
/// it in vain. A lost object needs no check.
pub(super) async fn require_bucket_answers(
    bucket: &Bucket,
    error: &BackupError,
) -> Result<(), BackupError> {
    if !error.is_loss() {
        Backup::ids(&bucket.with_patience(broker::bucket::SHORT_PATIENCE)).await?;
    }
    Ok(())
}

/// The first line that a restore prints.
pub(super) fn headline(backup: &Backup) -> String {
    let time = time(Some(backup.time_ms()));
    format!(
        "backup {} of the cluster {}, with what was acknowledged before {}\n",
        backup.id,
        output::harmless(&backup.cluster_id),
        time.as_str().unwrap_or_default()
    )
}
