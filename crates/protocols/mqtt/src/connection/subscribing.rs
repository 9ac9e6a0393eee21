//! SUBSCRIBE and UNSUBSCRIBE. Each is acknowledged once the session is stored.

use std::sync::Arc;

use env::clock::Deadline;
use gateway::Kind;

use super::{ClientConnection, CloseReason};
use crate::codec::encode;
use crate::codec::packets::{Reason, split_filter};
use crate::limits::{SAVE_PERIOD, SMALL_SESSION_SUBSCRIPTIONS_MAX};
use crate::session::subscribing::SubscriptionRequest;

/// What the SUBACK needs to know of one requested subscription.
struct RequestedSubscription {
    qos: u8,
    /// The group, a slash and the filter, if the subscription is shared.
    share: Option<String>,
}

impl RequestedSubscription {
    fn of(request: &SubscriptionRequest) -> RequestedSubscription {
        let SubscriptionRequest {
            group,
            subscription,
            ..
        } = request;
        let share = group
            .as_ref()
            .map(|group| format!("{group}/{}", subscription.filter));
        RequestedSubscription {
            qos: subscription.qos,
            share,
        }
    }

    /// The reason code in the SUBACK: the granted QoS, or an error. An exceeded limit is logged and
    /// counted.
    ///
    /// `full_shares` names the shared subscriptions that took no further member.
    fn reason(self, outcome: &gateway::Result<()>, full_shares: &[Arc<str>]) -> Reason {
        let is_share_full = self
            .share
            .is_some_and(|share| full_shares.iter().any(|full| **full == *share));
        let limit_text = match outcome {
            Ok(()) if !is_share_full => return Reason(self.qos),
            Ok(()) => "There are too many shared subscriptions, or members of one.",
            Err(error) if error.is(Kind::Denied) => return Reason::NOT_AUTHORIZED,
            Err(error) => &error.message,
        };
        broker::refusals::record_limit_hit("mqtt", &limit_text);
        Reason::QUOTA_EXCEEDED
    }
}

impl ClientConnection {
    /// Carries out a SUBSCRIBE, and queues its SUBACK. `None` stands for a filter that is not
    /// valid.
    pub(super) async fn subscribe(
        &mut self,
        packet_id: u16,
        requests: Vec<Option<SubscriptionRequest>>,
    ) -> Result<(), CloseReason> {
        let requested: Vec<_> = requests
            .iter()
            .map(|request| request.as_ref().map(RequestedSubscription::of))
            .collect();
        let mut requests: Vec<_> = requests.into_iter().flatten().collect();
        // A Mosquitto bridge must not get its own messages back, and needs their retain flags. A
        // shared subscription cannot have No Local.
        if self.negotiated.is_bridge {
            for SubscriptionRequest {
                subscription,
                group,
                ..
            } in &mut requests
            {
                subscription.skips_own = group.is_none();
                subscription.keeps_retain = true;
            }
        }

        let mut outcomes = self.session.subscribe(requests).await?.into_iter();

        let mut full_shares = Vec::new();
        let has_shared = requested
            .iter()
            .flatten()
            .any(|subscription| subscription.share.is_some());
        // Save a membership before joining, so that the cluster can end it if this node dies.
        if has_shared && self.session.has_unsaved_subscriptions() {
            self.save_now().await?;
            full_shares = self.session.join_shares().await?;
        }

        // Only the valid filters have outcomes.
        let reason_for = |requested: Option<RequestedSubscription>| {
            if let Some(requested) = requested
                && let Some(outcome) = outcomes.next()
            {
                requested.reason(&outcome, &full_shares)
            } else {
                Reason::TOPIC_FILTER_INVALID
            }
        };
        let reasons: Vec<_> = requested.into_iter().map(reason_for).collect();
        self.hold_ack_until_saved();
        encode::suback(
            self.output.tail(),
            self.negotiated.version,
            packet_id,
            &reasons,
        );
        Ok(())
    }

    /// Delays the next SUBACK or UNSUBACK until changed subscriptions are stored, unless the
    /// session is large and not persistent.
    fn hold_ack_until_saved(&mut self) {
        if !self.session.has_unsaved_subscriptions() {
            return;
        }
        // Each save writes all subscriptions, which is costly for a large session. A session that
        // is not persistent is saved only so that operators can see it, so its save can wait.
        if !self.session_saves.is_persistent
            && self.session.subscriptions.len() > SMALL_SESSION_SUBSCRIPTIONS_MAX
        {
            self.deadlines
                .save
                .get_or_insert_with(|| Deadline::after(SAVE_PERIOD));
        } else {
            self.hold_output_until_saved();
        }
    }

    /// Carries out an UNSUBSCRIBE, and queues its UNSUBACK.
    pub(super) fn unsubscribe(&mut self, packet_id: u16, filters: &[String]) {
        let reason = |text: &String| match split_filter(text) {
            None => Reason::TOPIC_FILTER_INVALID,
            Some((group, filter)) if self.session.unsubscribe(group, filter) => Reason::SUCCESS,
            Some(_) => Reason::NO_SUBSCRIPTION_EXISTED,
        };
        let reasons: Vec<_> = filters.iter().map(reason).collect();
        self.hold_ack_until_saved();
        encode::unsuback(
            self.output.tail(),
            self.negotiated.version,
            packet_id,
            &reasons,
        );
    }
}
