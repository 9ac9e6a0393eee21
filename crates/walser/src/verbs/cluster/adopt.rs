//! `walser cluster adopt`: the operator's confirmation that this cluster owns its objects in the
//! bucket.

use client::{Admin, ConfigChange, ConfigResource, ConfigResourceKind};
use serde_json::json;

use crate::cli::AdoptArgs;
use crate::failure::Failure;
use crate::output;
use crate::verbs::{confirm_change, connect};

/// Lets the cluster write and delete objects in its tiered-storage bucket again, after its disks
/// were moved, copied or rolled back. The operator has to confirm that no other cluster uses those
/// objects.
pub(super) async fn run(args: &AdoptArgs) -> Result<(), Failure> {
    let admin = Admin::new(&connect(&args.connection).await?);
    eprintln!(
        "warning: this cluster will write to its bucket, and delete the objects there that it no longer needs.\n\
         If it is a copy of a cluster that still exists, that one loses its tiered records."
    );
    if !confirm_change(
        &args.consent,
        "is this the only cluster that uses these objects?",
    )? {
        eprintln!("nothing was changed: --dry-run");
        return Ok(());
    }

    let set_false = || ConfigChange::Set("false".to_owned());
    let changes = [
        ("remote.storage.delete.paused", set_false()),
        ("remote.storage.read.only", set_false()),
    ];
    let all_nodes = ConfigResource {
        kind: ConfigResourceKind::Broker,
        name: String::new(),
    };
    admin.alter_configs(&all_nodes, &changes).await?;
    let text = "this cluster now writes and deletes objects in its bucket\n";
    Ok(output::print_json_or_text(
        args.connection.output,
        &json!({ "adopted": true }),
        text,
    )?)
}
