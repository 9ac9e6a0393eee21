//! Plans moves: a pure function from the image and the use of the disks to a list of moves.
//!
//! One function covers a node that joins, leaves, stays dead or fills up. [`required_moves`] plans
//! the moves that must happen, and [`load_balancing`] those that even out the load of the nodes.
//! Both work on a [`model`] in which earlier moves count as done.
//!
//! Invariants: no move puts replicas on fewer racks if another choice exists, and while the sizes
//! stay the same, repeated plans come to an end. `docs/design/balance.md` has the reasons.

pub(crate) mod input;
mod load_balancing;
mod model;
pub(crate) mod moves;
mod required_moves;

pub use self::input::{BalancerInput, DiskReport, DiskUsage, Tolerance};
use self::model::ClusterModel;
pub use self::moves::{Plan, RunningMove};
use crate::image::Image;

/// Plans up to `moves_max` replica reassignments, the most urgent first: cancellations,
/// replacements on leaving or dead brokers, relief of full disks, and then load balancing.
#[must_use]
pub fn plan(image: &Image, input: &BalancerInput<'_>, moves_max: usize) -> Plan {
    let mut model = ClusterModel::new(image, input, moves_max);
    required_moves::cancel_stuck_moves(&mut model);
    required_moves::replace_and_resize(&mut model);
    // Moves off full disks are optional; the two steps above always run.
    if input.relieves_full_disks {
        required_moves::relieve_full_disks(&mut model);
    }
    // The load is not balanced while a broker is down or has not reported its disks.
    if let Some(tolerance) = input.tolerance
        && !model.plan.waits_for_node
    {
        load_balancing::balance_load(&mut model, tolerance);
    }
    model.plan
}
