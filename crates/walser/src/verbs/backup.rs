//! `walser backup`: makes, lists, checks and restores backups.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backup::{Backup, BackupError, Options};
use broker::bucket::Bucket;
use broker::config::{BrokerConfig, BucketLogin, Settings, Source, TopicConfig};
use env::Env;
use log::{Durability, LogConfig};
use metadata::{
    ConfigAlteration, ConfigChange, ConfigEdit, ConfigResource, Image, NodeId, Operation,
};
use serde_json::{Value, json};

use super::new_folder::NewFolder;
use crate::cli::OutputFormat;
use crate::cli::backup::{BackupVerb, BucketArgs, ChosenArgs, CreateArgs, ListArgs, RestoreArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, size};

const COLUMNS: &[&str] =
    &["id", "began", "cluster", "partitions", "bytes", "new_bytes", "encrypted"];

pub(crate) fn run(verb: &BackupVerb) -> Result<(), Failure> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(Box::pin(async {
        match verb {
            BackupVerb::Create(args) => create(args).await,
            BackupVerb::List(args) => list(args).await,
            BackupVerb::Verify(args) => verify(args).await,
            BackupVerb::Restore(args) => restore(args).await,
        }
    }))
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Failure {
        match error {
            BackupError::Client(error) => error.into(),
            BackupError::Refused(error) => super::recover::failure_of(error),
            BackupError::NoPassword | BackupError::WrongPassword | BackupError::NotEncrypted => {
                Failure::usage(error.to_string())
            }
            _ => Failure::failed(output::harmless(&error.to_string())),
        }
    }
}

/// Whether a place is meant as a URL. One with a slash too few must not become a folder on this machine.
pub(super) fn is_url(place: &str) -> bool {
    place.contains("://")
        || place
            .trim_start()
            .split_once(':')
            .is_some_and(|it| ["s3", "file"].contains(&&*it.0.to_ascii_lowercase()))
}

/// Opens a bucket with the settings that a node has for its own. A URL without a scheme is a directory.
pub(super) fn open(url: &str, args: &BucketArgs) -> Result<Bucket, Failure> {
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
    Bucket::open(&Env::system(), &config).map_err(Failure::usage)
}

fn password() -> Option<String> {
    let text = std::env::var_os("WALSER_BACKUP_PASSWORD")?
        .to_string_lossy()
        .trim_end_matches(['\r', '\n'])
        .to_owned();
    Some(text).filter(|it| !it.is_empty())
}

fn time(ms: Option<i64>) -> Value {
    json!(ms.and_then(|it| jiff::Timestamp::from_millisecond(it).ok()).map(|it| format!("{it:.0}")))
}

fn push(rows: &mut Rows, it: &Backup) {
    let (partitions, began) = (it.partitions.len(), time(Some(it.began_ms)));
    rows.push([
        json!(it.id),
        began,
        json!(it.cluster_id),
        json!(partitions),
        json!(it.bytes()),
        json!(it.new_bytes),
        json!(it.is_encrypted()),
    ]);
}

/// Prints one backup as JSON, or else the text.
fn report(format: OutputFormat, backup: &Backup, text: &str) -> Result<(), Failure> {
    let mut rows = Rows::new(COLUMNS);
    push(&mut rows, backup);
    Ok(output::report(format, &rows.json()[0], text)?)
}

async fn create(args: &CreateArgs) -> Result<(), Failure> {
    let (bucket, password, new_bytes) =
        (open(&args.place.url, &args.place.bucket)?, password(), AtomicU64::new(0));
    let (cluster, bar) = (super::connect(&args.remote).await?, output::progress_in_bytes(None));
    let showing = async {
        loop {
            bar.set_position(new_bytes.load(Ordering::Relaxed));
            env::clock::sleep(Duration::from_millis(200)).await;
        }
    };
    let backup = tokio::select! {
        made = backup::create(&cluster, &bucket, Options { password: password.as_deref(), is_full: args.full, new_bytes: &new_bytes }) => made?,
        never = showing => never,
    };
    bar.finish_and_clear();
    let (count, whole, new) =
        (backup.partitions.len(), size(backup.bytes()), size(backup.new_bytes));
    report(
        args.remote.output,
        &backup,
        &format!("made backup {} of {count} partitions with {whole}; uploaded {new}\n", backup.id),
    )
}

async fn list(args: &ListArgs) -> Result<(), Failure> {
    let (bucket, mut rows, mut failures) =
        (open(&args.place.url, &args.place.bucket)?, Rows::new(COLUMNS), Vec::new());
    for id in Backup::ids(&bucket).await.map_err(BackupError::from)? {
        match Backup::read(&bucket, &id).await {
            Ok(backup) => push(&mut rows, &backup),
            Err(error) => failures.push(error.into()),
        }
    }
    rows.print(args.output)?;
    Failure::all(failures)
}

async fn choose(args: &ChosenArgs) -> Result<(Bucket, Backup), Failure> {
    let bucket = open(&args.list.place.url, &args.list.place.bucket)?;
    let ids = Backup::ids(&bucket).await.map_err(BackupError::from)?;
    let id = ids.iter().rfind(|id| args.id.as_ref().is_none_or(|it| it.trim() == *id));
    let which = if args.id.is_some() { "such backup; see 'walser backup list'" } else { "backup" };
    let backup = Backup::read(
        &bucket,
        id.ok_or_else(|| Failure::not_found(format!("{} has no {which}", bucket.url())))?,
    )
    .await?;
    if let (None, [.., before, _]) = (&args.id, &ids[..])
        && Backup::read(&bucket, before).await.is_ok_and(|it| it.cluster_id != backup.cluster_id)
    {
        eprintln!(
            "warning: the backup before this one is of another cluster; 'walser backup list' shows all, and --id chooses one"
        );
    }
    Ok((bucket, backup))
}

async fn verify(args: &ChosenArgs) -> Result<(), Failure> {
    let ((bucket, backup), mut failures) = (choose(args).await?, Vec::new());
    match backup.metadata(password().as_deref()) {
        Err(BackupError::NoPassword) => eprintln!(
            "warning: without WALSER_BACKUP_PASSWORD, only the checksum of the metadata is checked"
        ),
        outcome => drop(outcome?),
    }
    let bar = output::progress_in_bytes(Some(backup.bytes()));
    for saved in &backup.partitions {
        failures.extend(
            backup::verify(&bucket, saved, &|bytes| bar.inc(bytes)).await.err().map(Failure::from),
        );
    }
    bar.finish_and_clear();
    Failure::all(failures)?;
    report(
        args.list.output,
        &backup,
        &format!(
            "backup {} is whole: {} partitions with {}\n",
            backup.id,
            backup.partitions.len(),
            size(backup.bytes())
        ),
    )
}

async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let (env, format) = (Env::system(), args.chosen.list.output);
    let into =
        NewFolder { data: &args.data_dir, node: args.node_id, work: ("a", "restore", "restoring") };
    let (bucket, backup) = choose(&args.chosen).await?;
    let mut rows = Rows::new(&["topic", "partition", "start", "end", "newest_record"]);
    for it in backup.partitions.iter().filter(|it| it.end > 0 || !broker::is_internal(&it.topic)) {
        rows.push([
            json!(it.topic),
            json!(it.partition),
            json!(it.start),
            json!(it.end),
            time(it.newest_ms),
        ]);
    }
    let began = time(Some(backup.began_ms));
    let text = format!(
        "backup {} of the cluster {}, with what was acknowledged before {}\n{}",
        backup.id,
        output::harmless(&backup.cluster_id),
        began.as_str().unwrap_or_default(),
        rows.table()
    );
    output::report(
        format,
        &json!({ "id": backup.id, "began": began, "partitions": rows.json() }),
        &text,
    )?;
    into.check_free(&*env.disk)?;
    let (records, room) = (backup.metadata(password().as_deref())?, into.room(&*env.disk)?);
    let image =
        Image::default().try_apply(&records).map_err(|error| Failure::failed(error.to_string()))?.0;
    // The names become paths.
    image
        .topics()
        .try_for_each(|it| metadata::check_topic_name(&it.name))
        .map_err(|it| Failure::failed(output::harmless(&it.to_string())))?;
    if room < backup.bytes() {
        return Err(Failure::failed(format!(
            "the backup has {}, and only {} are free",
            size(backup.bytes()),
            size(room)
        )));
    }
    if args.dry_run {
        return Ok(());
    }
    crate::descriptors::raise(0);
    let cluster_id = log::names::id_text(metadata::TopicId::random(&*env.random).0);
    let dir = into.open(&env, &cluster_id)?;
    write_logs(&bucket, &backup, &image, &dir).await?;
    let hold = ConfigChange::Incremental(vec![
        ("log.retention.hold".to_owned(), ConfigEdit::Set("true".to_owned())),
        // The new cluster has a folder of its own in the bucket.
        ("remote.storage.read.only".to_owned(), ConfigEdit::Delete),
    ]);
    let alterations =
        vec![ConfigAlteration { resource: ConfigResource::ClusterDefault, change: hold }];
    let mut operations = metadata::decide::restoring(NodeId(args.node_id), &records)
        .map_err(|refusal| Failure::failed(refusal.to_string()))?;
    operations.push(Operation::AlterConfigs { alterations, validate_only: false });
    into.finish(&env, dir, &cluster_id, operations).await?;
    if format == OutputFormat::Table {
        let (program, data) =
            (output::program(), output::shell_word(&args.data_dir.to_string_lossy()));
        let secure = if metadata::decide::was_secured(&image) { " --secure" } else { "" };
        output::print(&format!(
            "restored   {}\nnext       {program} start --data-dir {data}{secure}, with the settings of the first cluster\n\
             later      {program} config set log.retention.hold=false, because retention deletes nothing until then\n",
            size(backup.bytes())
        ))?;
    }
    Ok(())
}

async fn write_logs(
    bucket: &Bucket,
    backup: &Backup,
    image: &Image,
    dir: &log::LogDir,
) -> Result<(), Failure> {
    let (defaults, bar) = (
        BrokerConfig::default().in_cluster(image).0,
        output::progress_in_bytes(Some(backup.bytes())),
    );
    for saved in backup.partitions.iter().filter(|it| it.end > 0) {
        let topic = image.topic(&saved.topic).filter(|it| it.id.0 == saved.topic_id);
        let topic = topic
            .ok_or_else(|| Failure::failed("the backup has a partition that its metadata lacks"))?;
        let overrides =
            image.config(&ConfigResource::Topic(saved.topic.clone())).cloned().unwrap_or_default();
        // One sync at the end is enough. A journal would write all twice.
        let config = LogConfig {
            durability: Durability::Relaxed,
            uses_journal: false,
            ..TopicConfig::in_force(&defaults, &overrides).log
        };
        let log = dir
            .open_log(&topic.name, saved.partition, topic.id.0, config)
            .map_err(|error| Failure::failed(error.to_string()))?;
        backup::write_log(bucket, saved, &log, &|bytes| bar.inc(bytes)).await?;
        log.close().map_err(|error| Failure::failed(error.to_string()))?;
    }
    bar.finish_and_clear();
    Ok(())
}
