//! Going on when no safe way is left, because a person has said so: [`longest`] for partitions without a complete
//! replica, and [`cluster`] for a cluster without a majority.

pub(crate) mod cluster;
pub(crate) mod longest;
mod waits;
