//! Messages of a shared subscription that no member of this node may read.
//!
//! A member on another node, or one that is away, may have the right. So a message is given up only if a denial hides it from
//! the users of all members, whatever their addresses and client ids.

use std::sync::Arc;
use std::time::Duration;

use broker::Level;
use broker::sessions::{Reply, Request};
use monitor::mqtt::Dropped;

use super::remote::{RETRY_PAUSE, Remote};
use crate::task::Fate;

/// The others wait this long for each message of their lease, so that many of them keep no core busy.
const PAUSE_EACH: Duration = Duration::from_millis(40);

/// Decides about messages, given their offsets and names.
pub(super) async fn fates(
    remote: &Remote,
    share: &Arc<str>,
    hidden: Vec<(i64, String)>,
) -> Vec<(i64, Fate)> {
    let reply = match remote.node().image().knows(Level::CONTRACT) {
        true => remote.ask(share, Request::Users(share.clone())).await.ok(),
        false => None,
    };
    let pause = (PAUSE_EACH * u32::try_from(hidden.len().min(256)).unwrap_or(1)).max(RETRY_PAUSE);
    let fate = |name: &str| match &reply {
        Some(Reply::Users(all)) if all.iter().all(|it| remote.guard.hides_name(it, name)) => {
            Dropped::Hidden.count();
            Fate::Accept
        }
        _ => Fate::Suspend(pause),
    };
    hidden.iter().map(|(offset, name)| (*offset, fate(name))).collect()
}
