//! Frees the transaction and the place in a classic group of a user whose login a person has ended.
//!
//! Their clients choose timeouts of many minutes. The members of newer groups have the broker's short one.

use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use broker::groups::{GroupRequest, LeaveRequest, LeavingMember};
use broker::transactions::{InitRequest, Producer, TransactionRequest};

use crate::call::Call;

/// Longer than the sessions that brokers allow.
const MEMBER_TIME: Duration = Duration::from_secs(3_600);
/// A newer producer begins a transaction without a request to its coordinator, after any pause.
const PRODUCER_TIME: Duration = Duration::from_secs(24 * 3_600);

impl Call {
    /// Its user is a member of a classic group.
    pub(crate) fn holds_membership(&self, broker: &Arc<Broker>, group: &str, member: &str) {
        let Some(rights) = &self.rights else { return };
        broker.guard().hold(&rights.caller, ("member", group, member), MEMBER_TIME, || {
            let members = vec![LeavingMember { member_id: member.to_owned(), instance_id: None }];
            let broker = Arc::downgrade(broker);
            let leave = LeaveRequest { group_id: group.to_owned(), members };
            async move {
                if let Some(broker) = broker.upgrade() {
                    broker.groups().request(GroupRequest::Leave(leave)).await;
                }
            }
        });
    }

    /// Such a member has left.
    pub(crate) fn ends_membership(&self, broker: &Broker, group: &str, member: &str) {
        self.rights
            .iter()
            .for_each(|it| broker.guard().let_go(&it.caller, ("member", group, member)));
    }

    /// Its user is this producer of a transactional id. A new epoch aborts its transaction, and is refused if a successor has the id.
    pub(crate) fn holds_producer(&self, broker: &Arc<Broker>, id: &str, producer: Producer) {
        let Some(rights) = &self.rights else { return };
        broker.guard().hold(&rights.caller, ("producer", id), PRODUCER_TIME, || {
            let broker = Arc::downgrade(broker);
            let known = Some(producer);
            let init = InitRequest {
                transactional_id: id.to_owned(),
                timeout_ms: 1_000,
                known,
                fresh: None,
            };

            async move {
                if let Some(broker) = broker.upgrade() {
                    broker.transactions().transaction(TransactionRequest::Init(init)).await;
                }
            }
        });
    }
}
