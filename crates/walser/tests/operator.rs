//! What an operator does to a cluster of the built binary: starts in any order, lost disks, old
//! copies, power cuts, removals and recoveries. No acknowledged record may go unless a person has
//! said so.

mod balance;
mod certificates;
mod clones;
mod consumers;
mod crashes;
mod damage;
mod devices;
mod finding;
mod fleet;
mod folders;
mod founding;
mod health;
mod late_trims;
mod letters;
mod members;
mod mounts;
mod outdated;
mod permissions;
mod publishers;
mod queue_groups;
mod recovery;
mod retention;
mod secured;
mod supervised;
mod users;
mod wills;
