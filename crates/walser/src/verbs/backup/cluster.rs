//! `walser backup restore --data-dir`: writes the data directory of a new cluster.
//!
//! The unfinished directory has a note that names its backup, so that the same command can resume an interrupted restore.

use std::path::Path;

use backup::{Backup, BackupError, OnLoss, Progress, SavedPartition};
use broker::bucket::Bucket;
use broker::config::{BrokerConfig, TopicConfig};
use env::{Disk, Env};
use log::{Durability, LogConfig, LogDir};
use metadata::{
    ConfigAlteration, ConfigChange, ConfigEdit, ConfigResource, Image, NodeId, Operation,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::place::{
    choose, fail_on_problems, headline, password, require_bucket_answers, selection, time,
};
use super::showing::with_progress;
use crate::cli::OutputFormat;
use crate::cli::backup::RestoreArgs;
use crate::failure::Failure;
use crate::output::{self, Rows, size};
use crate::verbs::new_folder::{BuildKind, NewDataDir};

const NOTE_FILE: &str = "restore.json";
const NOTE_BYTES_MAX: u64 = 64 << 20;
const REST_ADVICE: &str = "--incomplete restores all the rest";

/// Records which backup a data directory was restored from. The file stays there, so that an incomplete restore can be recognized later.
#[derive(Serialize, Deserialize)]
struct RestoreNote {
    backup: String,
    /// The backup that has supplied the users, ACLs and notifications, if that is another one.
    #[serde(default)]
    access_from: Option<String>,
    cluster_id: String,
    excluded: Vec<String>,
    /// Whether a run was allowed to skip lost objects.
    incomplete: bool,
    /// A description of each part that could not be restored.
    lacks: Vec<String>,
}

impl RestoreNote {
    fn read(disk: &dyn Disk, dir: &Path) -> Option<RestoreNote> {
        serde_json::from_slice(&disk.read(&dir.join(NOTE_FILE), NOTE_BYTES_MAX).ok()?).ok()
    }

    fn write(&self, disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
        disk.replace(&dir.join(NOTE_FILE), &serde_json::to_vec_pretty(self)?)
    }
}

/// Restores a backup into the data directory of a new cluster of one. Resumes an interrupted restore of the same backup.
#[env::boxed(?Send)]
pub(super) async fn restore(
    args: &RestoreArgs,
    bucket: &Bucket,
    progress: &Progress,
) -> Result<(), Failure> {
    let env = Env::system();
    let disk = &*env.disk;
    let new_dir = NewDataDir { data: &args.data_dir, node: args.node_id, work: BuildKind::RESTORE };
    let earlier = RestoreNote::read(disk, &new_dir.unfinished()?);

    let id = args.id.as_deref().or(earlier.as_ref().map(|it| &*it.backup));
    let mut backup = choose(bucket, id).await?;
    if id.is_none() && !backup.is_of_cluster() {
        return Err(Failure::usage(format!(
            "the newest backup has only the records of {}; choose one with --id from 'walser backup list'",
            output::harmless(&backup.selection.to_string())
        )));
    }

    let mut image = backup.image(password().as_deref())?;
    // A restore that goes on must not mix the notifications of two backups.
    let resumed = earlier.as_ref().filter(|note| note.backup == backup.id);
    let resumed_access_id = resumed.map(|note| note.access_from.as_ref().unwrap_or(&note.backup));
    let access_id = args.access_from.as_ref().or(resumed_access_id).cloned();
    let access_from = take_access(bucket, &mut backup, &mut image, access_id.as_deref()).await?;
    let image = backup::without_tokens(&image, &*env.random)?;

    let chosen = selection(&[], &args.exclude);
    backup
        .partitions
        .iter_mut()
        .filter(|it| !chosen.has(&it.topic))
        .for_each(|it| *it = it.emptied());
    print_ends(args.remote.output, &backup)?;

    let fits = |it: &RestoreNote| {
        it.backup == backup.id
            && it.access_from == access_from
            && it.excluded == chosen.excluded
            && (args.incomplete || !it.incomplete)
    };
    let earlier = earlier.filter(fits);
    match earlier {
        Some(_) => new_dir.check_target(disk)?,
        None => check_new(&new_dir, disk, &backup)?,
    }
    // Topic names become paths, so a damaged backup must not bring invalid ones.
    image
        .topics()
        .try_for_each(|it| metadata::check_topic_name(&it.name))
        .map_err(|it| Failure::failed(it.to_string()))?;
    if !args.incomplete {
        fail_on_problems(
            &backup.lacks(),
            &format!("the backup is incomplete; {REST_ADVICE}, and --id chooses another backup"),
        )?;
    }
    if args.dry_run {
        return Ok(());
    }

    let mut lacks = backup.lacks();
    if earlier.as_ref().is_some_and(|it| it.incomplete) {
        lacks.push(
            "the interrupted run may have skipped lost objects; 'walser backup verify' names them"
                .to_owned(),
        );
    }
    let cluster_id = earlier.map_or_else(
        || log::names::id_text(metadata::TopicId::random(&*env.random).0),
        |it| it.cluster_id,
    );
    let mut note = RestoreNote {
        backup: backup.id.clone(),
        access_from,
        cluster_id,
        excluded: chosen.excluded,
        incomplete: args.incomplete,
        lacks,
    };

    crate::descriptors::raise(0);
    let dir = new_dir.open(&env, &note.cluster_id)?;
    note.write(disk, dir.path())?;
    let on_loss = if args.incomplete { OnLoss::Skip } else { OnLoss::Fail };
    let writer = Writer {
        bucket,
        image: &image,
        defaults: BrokerConfig::default().in_cluster(&image).0,
        dir: &dir,
        on_loss,
        progress,
    };
    note.lacks
        .extend(with_progress(progress, Some(backup.bytes()), writer.write_all(&backup)).await?);
    note.write(disk, dir.path())?;

    let half_founded = dir.path().join(broker::METADATA_DIR);
    if disk.exists(&half_founded) {
        disk.remove_dir_all(&half_founded)?;
    }
    new_dir.finish(&env, dir, &note.cluster_id, founding(NodeId(args.node_id), &image)?).await?;
    if args.remote.output == OutputFormat::Table {
        print_next_steps(args, &backup, &image)?;
    }
    fail_on_problems(
        &note.lacks,
        &format!("the restore is incomplete; {NOTE_FILE} in the data directory has this list"),
    )
}

/// Gives `backup` and its `image` the users, ACLs and notifications of the backup `access_id`, or
/// else of the cluster's newest backup. Returns the id of that backup, unless it is `backup` itself.
async fn take_access(
    bucket: &Bucket,
    backup: &mut Backup,
    image: &mut Image,
    access_id: Option<&str>,
) -> Result<Option<String>, Failure> {
    let unreadable = |error: BackupError| {
        Failure::failed(format!(
            "cannot tell which access was withdrawn after this backup: {}; --access-from ID \
             chooses the backup that has the users and ACLs",
            output::harmless(&error.to_string())
        ))
    };
    let newer = match access_id {
        Some(id) => Some(choose(bucket, Some(id)).await?).filter(|newer| newer.id != backup.id),
        // A backup without a password has no users, ACLs or end users.
        None if !backup.is_encrypted() => None,
        None => backup.newest_of_cluster(bucket).await.map_err(unreadable)?,
    };
    let Some(newer) = newer else { return Ok(None) };

    *image = backup.take_access_from(image, &newer, password().as_deref()).map_err(unreadable)?;
    eprintln!(
        "note: the users, ACLs, keys and notifications come from the backup {}",
        output::harmless(&newer.id)
    );
    Ok(Some(newer.id))
}

/// Checks that a new restore overwrites nothing, and that the disk has room for the backup.
fn check_new(new_dir: &NewDataDir<'_>, disk: &dyn Disk, backup: &Backup) -> Result<(), Failure> {
    new_dir.check_free(disk)?;
    match new_dir.room(disk)? {
        room if room < backup.bytes() => Err(Failure::failed(format!(
            "the backup has {}, and only {} are free; leave out large topics with --exclude, and restore them later with --topics",
            size(backup.bytes()),
            size(room)
        ))),
        _ => Ok(()),
    }
}

/// Prints the first and the end offset of each partition in the backup.
fn print_ends(format: OutputFormat, backup: &Backup) -> Result<(), Failure> {
    if backup.selection != backup::Selection::default() {
        eprintln!(
            "warning: this backup has only the records of {}, so other topics return empty",
            output::harmless(&backup.selection.to_string())
        );
    }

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
    let value =
        json!({ "id": backup.id, "began": time(Some(backup.began_ms)), "partitions": rows.json() });
    Ok(output::report(format, &value, &(headline(backup) + &rows.table()))?)
}

fn print_next_steps(args: &RestoreArgs, backup: &Backup, image: &Image) -> std::io::Result<()> {
    let program = output::program();
    let data = output::shell_word(&args.data_dir.to_string_lossy());
    let secure = if metadata::decide::was_secured(image) { " --secure" } else { "" };
    output::print(&format!(
        "restored   {}\nnext       {program} start --data-dir {data}{secure}, with the settings of the first cluster\n\
         later      {program} config set log.retention.hold=false, because retention deletes nothing until then\n",
        size(backup.bytes())
    ))
}

/// The operations that give the new cluster the backup's metadata. They also suspend retention, so that it deletes no restored records.
fn founding(node: NodeId, image: &Image) -> Result<Vec<Operation>, Failure> {
    let hold = ConfigChange::Incremental(vec![
        ("log.retention.hold".to_owned(), ConfigEdit::Set("true".to_owned())),
        // The new cluster has its own prefix in the bucket, so it may write and delete there.
        ("remote.storage.read.only".to_owned(), ConfigEdit::Delete),
        ("remote.storage.delete.paused".to_owned(), ConfigEdit::Delete),
        ("remote.storage.ahead.found.ms".to_owned(), ConfigEdit::Delete),
    ]);
    let alterations =
        vec![ConfigAlteration { resource: ConfigResource::ClusterDefault, change: hold }];
    let mut operations = metadata::decide::restoring(node, &image.to_records())
        .map_err(|refusal| Failure::failed(refusal.to_string()))?;
    operations.push(Operation::AlterConfigs { alterations });
    Ok(operations)
}

struct Writer<'a> {
    bucket: &'a Bucket,
    image: &'a Image,
    defaults: BrokerConfig,
    dir: &'a LogDir,
    on_loss: OnLoss,
    progress: &'a Progress,
}

impl Writer<'_> {
    /// Restores the logs of all partitions. Continues after a failed partition, and fails at the end. Returns a description of each lost
    /// object that it has skipped.
    async fn write_all(&self, backup: &Backup) -> Result<Vec<String>, Failure> {
        let mut skipped = Vec::new();
        let mut failures = Vec::new();
        let mut advice = REST_ADVICE;
        for saved in backup.partitions.iter().filter(|it| it.end > 0) {
            match self.write(saved).await {
                Ok(losses) => skipped.extend(losses),
                Err(error) => {
                    require_bucket_answers(self.bucket, &error).await?;
                    if !error.is_loss() {
                        advice = "the same command goes on";
                    }
                    failures.push(error.to_string());
                }
            }
        }
        fail_on_problems(&failures, &format!("the restore is not finished; {advice}"))
            .map(|()| skipped)
    }

    /// Restores the log of one partition. Returns a description of each lost object that it has skipped.
    async fn write(&self, saved: &SavedPartition) -> Result<Vec<String>, BackupError> {
        let topic = self.image.topic(&saved.topic).filter(|it| it.id.0 == saved.topic_id);
        let topic = topic.ok_or_else(|| {
            BackupError::Malformed("the backup has a partition that its metadata lacks".to_owned())
        })?;
        let overrides = self
            .image
            .config(&ConfigResource::Topic(saved.topic.clone()))
            .cloned()
            .unwrap_or_default();
        // One sync at the end is enough. The journal would write everything twice.
        let config = LogConfig {
            durability: Durability::Relaxed,
            uses_journal: false,
            ..TopicConfig::in_force(&self.defaults, &overrides).log
        };

        let failed = |error: log::LogError| BackupError::Log(error.to_string());
        let log =
            self.dir.open_log(&topic.name, saved.partition, topic.id.0, config).map_err(failed)?;
        let skipped =
            backup::write_log(self.bucket, saved, &log, self.on_loss, self.progress).await?;
        log.close().map(|()| skipped).map_err(failed)
    }
}
