//! `walser cluster adopt`: a person's word that this cluster owns its objects in the bucket.

use client::{Admin, ConfigChange, ConfigResource, ConfigResourceKind};
use serde_json::json;

use crate::cli::AdoptArgs;
use crate::failure::Failure;
use crate::output;
use crate::verbs::{connect, has_consent};

pub(super) async fn run(args: &AdoptArgs) -> Result<(), Failure> {
    let admin = Admin::new(&connect(&args.remote).await?);
    eprintln!(
        "warning: this cluster will write to its bucket, and delete the objects there that it no longer needs.\n\
         If it is a copy of a cluster that still exists, that one loses its tiered records."
    );
    if !has_consent(&args.consent, "is this the only cluster that uses these objects?")? {
        eprintln!("nothing was changed: --dry-run");
        return Ok(());
    }

    let off = || ConfigChange::Set("false".to_owned());
    let changes = [("remote.storage.delete.paused", off()), ("remote.storage.read.only", off())];
    let validate_only = false;
    let all_nodes = ConfigResource { kind: ConfigResourceKind::Broker, name: String::new() };
    admin.alter_configs(&all_nodes, &changes, validate_only).await?;
    let text = "this cluster now writes and deletes objects in its bucket\n";
    Ok(output::report(args.remote.output, &json!({ "adopted": true }), text)?)
}
