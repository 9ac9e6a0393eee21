//! Recovery on an operator's request, when no safe option is left: [`longest`] for partitions without a complete replica, and
//! [`cluster`] for a cluster without a majority.

pub(crate) mod cluster;
pub(crate) mod longest;
mod waits;
