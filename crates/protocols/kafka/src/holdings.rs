//! When an operator ends a user's login, aborts the user's transactions and removes the user's members from classic groups.
//!
//! Both would otherwise last until a timeout that the client chooses, often many minutes. Members of newer groups have the
//! broker's short timeout.

use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use broker::groups::{GroupRequest, LeaveRequest, LeavingMember};
use broker::transactions::{InitRequest, Producer, TransactionRequest};

use crate::call::Call;

/// How long a membership is remembered: longer than any session timeout that brokers allow.
const MEMBER_TIME: Duration = Duration::from_secs(3_600);
/// How long a producer is remembered. It is long, because a newer producer can begin a transaction after any pause without a
/// request to its coordinator.
const PRODUCER_TIME: Duration = Duration::from_secs(24 * 3_600);

impl Call {
    /// Notes that the caller is a member of a classic group. The member leaves the group if the login is ended.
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

    /// Notes that the caller's member has left its classic group.
    pub(crate) fn ends_membership(&self, broker: &Broker, group: &str, member: &str) {
        if let Some(rights) = &self.rights {
            broker.guard().let_go(&rights.caller, ("member", group, member));
        }
    }

    /// Notes that the caller is the producer of a transactional id. If the login is ended, a new epoch aborts the transaction.
    /// The coordinator refuses that epoch if a successor has the id by then.
    pub(crate) fn holds_producer(&self, broker: &Arc<Broker>, id: &str, producer: Producer) {
        let Some(rights) = &self.rights else { return };
        broker.guard().hold(&rights.caller, ("producer", id), PRODUCER_TIME, || {
            let broker = Arc::downgrade(broker);
            let init = InitRequest {
                transactional_id: id.to_owned(),
                timeout_ms: 1_000,
                known: Some(producer),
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
