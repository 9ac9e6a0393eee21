//! When an operator ends a user's login, aborts the user's transactions and removes the user's
//! members from classic groups.
//!
//! Both would otherwise last until a timeout that the client chooses, often many minutes. Members
//! of newer groups have the broker's short timeout.

use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use broker::groups::{GroupRequest, LeaveRequest, LeavingMember};
use broker::transactions::{InitRequest, Producer, TransactionRequest};

use crate::request_context::RequestContext;

/// How long a membership is remembered: longer than any session timeout that brokers allow.
const MEMBER_TTL: Duration = Duration::from_secs(3_600);
/// How long a producer is remembered. It is long, because a newer producer can begin a transaction
/// after any pause without a request to its coordinator.
const PRODUCER_TTL: Duration = Duration::from_secs(24 * 3_600);

impl RequestContext {
    /// Registers a cleanup that removes this member from its classic group if an operator ends the
    /// caller's session. Otherwise the member would keep its partitions until its session timeout.
    pub(crate) fn leave_group_on_logout(&self, broker: &Arc<Broker>, group: &str, member: &str) {
        let Some(authorizer) = &self.authorizer else {
            return;
        };
        broker.guard().release_on_revocation(
            &authorizer.caller,
            ("member", group, member),
            MEMBER_TTL,
            || {
                let members = vec![LeavingMember {
                    member_id: member.to_owned(),
                    instance_id: None,
                }];
                let broker = Arc::downgrade(broker);
                let leave = LeaveRequest {
                    group_id: group.to_owned(),
                    members,
                };
                async move {
                    if let Some(broker) = broker.upgrade() {
                        broker.groups().request(GroupRequest::Leave(leave)).await;
                    }
                }
            },
        );
    }

    /// Cancels the cleanup that [`RequestContext::leave_group_on_logout`] has registered, as the
    /// member has left its group.
    pub(crate) fn cancel_leave_on_logout(&self, broker: &Broker, group: &str, member: &str) {
        if let Some(authorizer) = &self.authorizer {
            broker
                .guard()
                .cancel_release_on_revocation(&authorizer.caller, ("member", group, member));
        }
    }

    /// Registers a cleanup that aborts this producer's transaction, by bumping its epoch, if an
    /// operator ends the caller's session. The coordinator rejects the bump if a successor has the
    /// transactional id by then.
    pub(crate) fn abort_transaction_on_logout(
        &self,
        broker: &Arc<Broker>,
        transactional_id: &str,
        producer: Producer,
    ) {
        let Some(authorizer) = &self.authorizer else {
            return;
        };
        broker.guard().release_on_revocation(
            &authorizer.caller,
            ("producer", transactional_id),
            PRODUCER_TTL,
            || {
                let broker = Arc::downgrade(broker);
                let init = InitRequest {
                    transactional_id: transactional_id.to_owned(),
                    // Any valid timeout will do, because no transaction follows.
                    timeout_ms: 1_000,
                    current_producer: Some(producer),
                    unused_producer_id: None,
                };

                async move {
                    if let Some(broker) = broker.upgrade() {
                        broker
                            .transactions()
                            .handle_client_request(TransactionRequest::Init(init))
                            .await;
                    }
                }
            },
        );
    }
}
