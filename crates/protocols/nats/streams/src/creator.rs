//! The user on whose behalf a consumer runs.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The user that has created a consumer, or has last chosen its deliver subject.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Creator {
    /// Its name in ACLs.
    pub principal: Arc<str>,
    /// The address of its connection. An ACL may name a host.
    pub address: IpAddr,
}

impl Default for Creator {
    fn default() -> Creator {
        Creator {
            principal: Arc::default(),
            address: Ipv4Addr::UNSPECIFIED.into(),
        }
    }
}
