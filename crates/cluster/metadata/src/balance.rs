//! Plans moves: a pure function from the image and the use of the disks to a list of moves.
//!
//! One function covers a node that joins, leaves, stays dead or fills up. [`needs`] plans the moves that must happen, and
//! [`evening`] those that even out the load of the nodes. Both work on a [`model`] in which earlier moves count as done.
//!
//! Invariants: no move puts replicas on fewer racks if another choice exists, and while the sizes stay the same, repeated
//! plans come to an end. `docs/design/balance.md` has the reasons.

mod evening;
mod model;
pub(crate) mod moves;
mod needs;
pub(crate) mod situation;

use self::model::Model;
pub use self::moves::{Plan, Running};
pub use self::situation::{DiskUse, Situation, Tolerance, Usage};
use crate::image::Image;

/// Plans up to `moves_max` moves.
#[must_use]
pub fn plan(image: &Image, situation: &Situation<'_>, moves_max: usize) -> Plan {
    let mut model = Model::new(image, situation, moves_max);
    needs::cancel_hopeless(&mut model);
    needs::replace_and_resize(&mut model);
    if situation.sheds {
        needs::shed(&mut model);
    }
    if let Some(tolerance) = situation.evening
        && !model.plan.waits_for_node
    {
        evening::even_out(&mut model, tolerance);
    }
    model.plan
}
