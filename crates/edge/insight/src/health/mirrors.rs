//! The findings about mirrors. They name no topic or group, because `walser mirror status` checks
//! who may see those.

use broker::Image;
use broker::mirrors::{MirrorPhase, MirrorStage};

use super::findings::Findings;
use super::problems::{
    MIRROR_INCOMPLETE, MIRROR_PAUSED, MIRROR_STALLED, MIRROR_STOPPED, RESTORE_UNFINISHED,
};
use super::report::NodeReport;

/// Reports the mirrors (which copy topics from another cluster) that are stalled, incomplete,
/// stopped or paused. Also reports unfinished restores of backups, which are paused mirrors too.
pub(super) fn check_mirrors(image: &Image, reports: &[NodeReport], findings: &mut Findings) {
    for (name, mirror) in image.mirrors() {
        let is_stalled = reports
            .iter()
            .flat_map(|report| &report.stalled_mirrors)
            .any(|other| other == name);
        let is_incomplete = reports
            .iter()
            .flat_map(|report| &report.incomplete_mirrors)
            .any(|other| other == name);
        match mirror.stage {
            MirrorStage::Paused if mirror.is_restore() => {
                findings.add(
                    RESTORE_UNFINISHED,
                    format!("The restore '{name}' has not finished."),
                );
            }
            MirrorStage::Paused => {
                findings.add(MIRROR_PAUSED, format!("The mirror '{name}' is paused."));
            }
            _ if is_stalled => findings.add(
                MIRROR_STALLED,
                format!("The mirror '{name}' cannot copy from its source."),
            ),
            MirrorStage::Copying | MirrorStage::Promoting if is_incomplete => findings.add(
                MIRROR_INCOMPLETE,
                format!(
                    "The mirror '{name}' does not copy all of its topics, groups, ACLs or schemas."
                ),
            ),
            _ => {}
        }

        let stopped_partitions = image
            .mirrored_partitions(name)
            .filter(|(_, partition)| matches!(partition.phase, MirrorPhase::Stopped(_)));
        if let count @ 1.. = stopped_partitions.count() {
            let summary = format!("Partitions of the mirror '{name}' that have stopped: {count}.");
            findings.add(MIRROR_STOPPED, summary);
        }
    }
}
