//! `walser backup restore --data-dir`: writes the data directory of a new cluster.
//!
//! The unfinished directory has a marker file that names its backup, so that the same command can
//! resume an interrupted restore.

use std::path::Path;

use backup::{Backup, BackupError, OnLostObject, Progress, SavedPartition};
use broker::bucket::Bucket;
use broker::config::{BrokerConfig, TopicConfig};
use env::{Disk, Env};
use log::{Durability, LogConfig, LogDir};
use metadata::{
    ConfigAlteration, ConfigChange, ConfigEdit, ConfigResource, Image, NodeId, Operation,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::common::{
    backup_password, ensure_bucket_reachable, fail_on_problems, format_headline, read_backup,
    time_json, topic_selection,
};
use super::progress::with_progress;
use crate::cli::OutputFormat;
use crate::cli::backup::RestoreArgs;
use crate::failure::Failure;
use crate::output::{self, Rows, format_size};
use crate::verbs::new_data_dir::{BuildKind, NewDataDir};

const MARKER_FILE: &str = "restore.json";
const MARKER_BYTES_MAX: u64 = 64 << 20;
const INCOMPLETE_ADVICE: &str = "--incomplete restores all the rest";

/// Records which backup a data directory was restored from. The file stays there, so that an
/// incomplete restore can be recognized later.
#[derive(Serialize, Deserialize)]
struct RestoreMarker {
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

impl RestoreMarker {
    fn read(disk: &dyn Disk, dir: &Path) -> Option<RestoreMarker> {
        serde_json::from_slice(&disk.read(&dir.join(MARKER_FILE), MARKER_BYTES_MAX).ok()?).ok()
    }

    fn write(&self, disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
        disk.replace(&dir.join(MARKER_FILE), &serde_json::to_vec_pretty(self)?)
    }
}

/// Restores a backup into the data directory of a new single-node cluster. A marker file in the
/// unfinished directory lets the same command resume an interrupted restore.
#[env::boxed(?Send)]
pub(super) async fn restore(
    args: &RestoreArgs,
    bucket: &Bucket,
    progress: &Progress,
) -> Result<(), Failure> {
    let env = Env::system();
    let disk = &*env.disk;
    let new_dir = NewDataDir {
        path: &args.data_dir,
        node_id: args.node_id,
        kind: BuildKind::RESTORE,
    };
    let interrupted_run = RestoreMarker::read(disk, &new_dir.temporary_path()?);

    let id = args
        .id
        .as_deref()
        .or(interrupted_run.as_ref().map(|marker| &*marker.backup));
    let mut backup = read_backup(bucket, id).await?;
    if id.is_none() && !backup.covers_whole_cluster() {
        return Err(Failure::usage(format!(
            "the newest backup has only the records of {}; choose one with --id from 'walser backup list'",
            output::escape_control_chars(&backup.selection.to_string())
        )));
    }

    let mut image = backup.image(backup_password().as_deref())?;
    // A resumed restore must not mix the notifications of two backups.
    let same_backup_run = interrupted_run
        .as_ref()
        .filter(|marker| marker.backup == backup.id);
    let resumed_access_id =
        same_backup_run.map(|marker| marker.access_from.as_ref().unwrap_or(&marker.backup));
    let access_id = args.access_from.as_ref().or(resumed_access_id).cloned();
    let access_from =
        apply_newer_access(bucket, &mut backup, &mut image, access_id.as_deref()).await?;
    let image = backup::without_tokens(&image, &*env.random)?;

    let topic_selection = topic_selection(&[], &args.exclude);
    // An excluded topic is still created, without records.
    backup
        .partitions
        .iter_mut()
        .filter(|partition| !topic_selection.includes(&partition.topic))
        .for_each(|partition| *partition = partition.emptied());
    print_offset_ranges(args.connection.output, &backup)?;

    let is_resumable = |marker: &RestoreMarker| {
        marker.backup == backup.id
            && marker.access_from == access_from
            && marker.excluded == topic_selection.excluded
            && (args.incomplete || !marker.incomplete)
    };
    let interrupted_run = interrupted_run.filter(is_resumable);
    match interrupted_run {
        Some(_) => new_dir.check_final_path(disk)?,
        None => check_fresh_restore(&new_dir, disk, &backup)?,
    }
    // Topic names become paths, so a damaged backup must not bring invalid ones.
    image
        .topics()
        .try_for_each(|topic| metadata::check_topic_name(&topic.name))
        .map_err(|error| Failure::failed(error.to_string()))?;
    if !args.incomplete {
        fail_on_problems(
            &backup.describe_missing_data(),
            &format!(
                "the backup is incomplete; {INCOMPLETE_ADVICE}, and --id chooses another backup"
            ),
        )?;
    }
    if args.dry_run {
        return Ok(());
    }

    let mut missing_parts = backup.describe_missing_data();
    if interrupted_run
        .as_ref()
        .is_some_and(|marker| marker.incomplete)
    {
        missing_parts.push(
            "the interrupted run may have skipped lost objects; 'walser backup verify' names them"
                .to_owned(),
        );
    }
    let cluster_id = interrupted_run.map_or_else(
        || log::names::format_id(metadata::TopicId::random(&*env.random).0),
        |marker| marker.cluster_id,
    );
    let mut marker = RestoreMarker {
        backup: backup.id.clone(),
        access_from,
        cluster_id,
        excluded: topic_selection.excluded,
        incomplete: args.incomplete,
        lacks: missing_parts,
    };

    crate::descriptors::raise_open_file_limit(/* max_connections */ 0);
    let dir = new_dir.open(&env, &marker.cluster_id)?;
    marker.write(disk, dir.path())?;
    let on_loss = if args.incomplete {
        OnLostObject::Skip
    } else {
        OnLostObject::Fail
    };
    let restorer = LogRestorer {
        bucket,
        image: &image,
        defaults: BrokerConfig::default().with_cluster_configs(&image).0,
        dir: &dir,
        on_loss,
        progress,
    };
    marker.lacks.extend(
        with_progress(
            progress,
            Some(backup.bytes()),
            restorer.restore_all(&backup),
        )
        .await?,
    );
    marker.write(disk, dir.path())?;

    let partial_metadata_dir = dir.path().join(broker::METADATA_DIR);
    // An interrupted run may have left half-written metadata, which is built anew below.
    if disk.exists(&partial_metadata_dir) {
        disk.remove_dir_all(&partial_metadata_dir)?;
    }
    new_dir
        .finish(
            &env,
            dir,
            &marker.cluster_id,
            bootstrap_operations(NodeId(args.node_id), &image)?,
        )
        .await?;
    if args.connection.output == OutputFormat::Table {
        print_next_steps(args, &backup, &image)?;
    }
    fail_on_problems(
        &marker.lacks,
        &format!("the restore is incomplete; {MARKER_FILE} in the data directory has this list"),
    )
}

/// Replaces the users, ACLs and notifications in `backup` and in its metadata `image` with those of
/// a newer backup, so that a restore does not bring back access that was withdrawn since. Uses the
/// backup `access_id`, or else the cluster's newest. Returns the id of that backup, or `None` if
/// nothing was replaced.
async fn apply_newer_access(
    bucket: &Bucket,
    backup: &mut Backup,
    image: &mut Image,
    access_id: Option<&str>,
) -> Result<Option<String>, Failure> {
    let unreadable = |error: BackupError| {
        Failure::failed(format!(
            "cannot tell which access was withdrawn after this backup: {}; --access-from ID \
             chooses the backup that has the users and ACLs",
            output::escape_control_chars(&error.to_string())
        ))
    };
    let newer = match access_id {
        Some(id) => {
            Some(read_backup(bucket, Some(id)).await?).filter(|newer| newer.id != backup.id)
        }
        // A backup without a password has no users, ACLs or end users.
        None if !backup.is_encrypted() => None,
        None => backup.newest_of_cluster(bucket).await.map_err(unreadable)?,
    };
    let Some(newer) = newer else { return Ok(None) };

    *image = backup
        .adopt_access_control_from(image, &newer, backup_password().as_deref())
        .map_err(unreadable)?;
    eprintln!(
        "note: the users, ACLs, keys and notifications come from the backup {}",
        output::escape_control_chars(&newer.id)
    );
    Ok(Some(newer.id))
}

/// Checks that a new restore overwrites nothing, and that the disk has enough free space for the
/// backup.
fn check_fresh_restore(
    new_dir: &NewDataDir<'_>,
    disk: &dyn Disk,
    backup: &Backup,
) -> Result<(), Failure> {
    new_dir.check_unused(disk)?;
    match new_dir.free_bytes(disk)? {
        free_bytes if free_bytes < backup.bytes() => Err(Failure::failed(format!(
            "the backup has {}, and only {} are free; leave out large topics with --exclude, and restore them later with --topics",
            format_size(backup.bytes()),
            format_size(free_bytes)
        ))),
        _ => Ok(()),
    }
}

/// Prints the start and end offset of each partition in the backup. Leaves out the empty partitions
/// of internal topics.
fn print_offset_ranges(format: OutputFormat, backup: &Backup) -> Result<(), Failure> {
    if backup.selection != backup::TopicSelection::default() {
        eprintln!(
            "warning: this backup has only the records of {}, so other topics return empty",
            output::escape_control_chars(&backup.selection.to_string())
        );
    }

    let mut rows = Rows::new(&["topic", "partition", "start", "end", "newest_record"]);
    for partition in backup
        .partitions
        .iter()
        .filter(|partition| partition.end > 0 || !broker::is_internal(&partition.topic))
    {
        rows.push([
            json!(partition.topic),
            json!(partition.partition),
            json!(partition.start),
            json!(partition.end),
            time_json(partition.newest_ms),
        ]);
    }
    let value = json!({ "id": backup.id, "began": time_json(Some(backup.began_ms)), "partitions": rows.to_json() });
    Ok(output::print_json_or_text(
        format,
        &value,
        &(format_headline(backup) + &rows.to_table()),
    )?)
}

/// Prints the commands that start the restored cluster and that resume its retention.
fn print_next_steps(args: &RestoreArgs, backup: &Backup, image: &Image) -> std::io::Result<()> {
    let program = output::program_name();
    let data_dir = output::shell_quote(&args.data_dir.to_string_lossy());
    let secure_flag = if metadata::decide::was_secured(image) {
        " --secure"
    } else {
        ""
    };
    output::print(&format!(
        "restored   {}\nnext       {program} start --data-dir {data_dir}{secure_flag}, with the settings of the first cluster\n\
         later      {program} config set log.retention.hold=false, because retention deletes nothing until then\n",
        format_size(backup.bytes())
    ))
}

/// Builds the metadata operations that give the new cluster the backup's metadata `image`. They
/// also suspend retention, so that it deletes no restored records.
fn bootstrap_operations(node: NodeId, image: &Image) -> Result<Vec<Operation>, Failure> {
    let config_change = ConfigChange::Incremental(vec![
        (
            "log.retention.hold".to_owned(),
            ConfigEdit::Set("true".to_owned()),
        ),
        // The new cluster has its own prefix in the bucket, so it may write and delete there.
        ("remote.storage.read.only".to_owned(), ConfigEdit::Delete),
        (
            "remote.storage.delete.paused".to_owned(),
            ConfigEdit::Delete,
        ),
        (
            "remote.storage.ahead.found.ms".to_owned(),
            ConfigEdit::Delete,
        ),
    ]);
    let alterations = vec![ConfigAlteration {
        resource: ConfigResource::ClusterDefault,
        change: config_change,
    }];
    let mut operations = metadata::decide::restore_operations(node, &image.to_records())
        .map_err(|error| Failure::failed(error.to_string()))?;
    operations.push(Operation::AlterConfigs { alterations });
    Ok(operations)
}

struct LogRestorer<'a> {
    bucket: &'a Bucket,
    image: &'a Image,
    defaults: BrokerConfig,
    dir: &'a LogDir,
    on_loss: OnLostObject,
    progress: &'a Progress,
}

impl LogRestorer<'_> {
    /// Restores the logs of all partitions. Continues after a failed partition, and fails at the
    /// end. Returns a description of each lost object that it has skipped.
    async fn restore_all(&self, backup: &Backup) -> Result<Vec<String>, Failure> {
        let mut skipped = Vec::new();
        let mut failures = Vec::new();
        let mut advice = INCOMPLETE_ADVICE;
        for partition in backup
            .partitions
            .iter()
            .filter(|partition| partition.end > 0)
        {
            match self.restore_partition(partition).await {
                Ok(lost_objects) => skipped.extend(lost_objects),
                Err(error) => {
                    ensure_bucket_reachable(self.bucket, &error).await?;
                    // Only a lost object needs `--incomplete`. Any other error may pass on a retry.
                    if !error.is_lost_object() {
                        advice = "the same command goes on";
                    }
                    failures.push(error.to_string());
                }
            }
        }
        fail_on_problems(&failures, &format!("the restore is not finished; {advice}"))
            .map(|()| skipped)
    }

    /// Restores the log of one partition from the bucket, with its topic's settings. Returns a
    /// description of each lost object that it has skipped.
    async fn restore_partition(
        &self,
        saved_partition: &SavedPartition,
    ) -> Result<Vec<String>, BackupError> {
        let topic = self
            .image
            .topic(&saved_partition.topic)
            .filter(|topic| topic.id.0 == saved_partition.topic_id);
        let topic = topic.ok_or_else(|| {
            BackupError::Malformed("the backup has a partition that its metadata lacks".to_owned())
        })?;
        let overrides = self
            .image
            .config(&ConfigResource::Topic(saved_partition.topic.clone()))
            .cloned()
            .unwrap_or_default();
        // One sync at the end is enough. The journal, Walser's shared write-ahead log, would write
        // everything twice.
        let config = LogConfig {
            durability: Durability::Relaxed,
            uses_journal: false,
            ..TopicConfig::effective(&self.defaults, &overrides).log
        };

        let to_backup_error = |error: log::LogError| BackupError::Log(error.to_string());
        let log = self
            .dir
            .open_log(&topic.name, saved_partition.partition, topic.id.0, config)
            .map_err(to_backup_error)?;
        let skipped = backup::restore_log(
            self.bucket,
            saved_partition,
            &log,
            self.on_loss,
            self.progress,
        )
        .await?;
        log.close().map(|()| skipped).map_err(to_backup_error)
    }
}
