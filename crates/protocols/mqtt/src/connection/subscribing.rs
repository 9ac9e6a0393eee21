//! SUBSCRIBE and UNSUBSCRIBE. Each is answered once the session is stored.

use env::clock::Deadline;
use gateway::Kind;

use super::{Client, End};
use crate::codec::encode;
use crate::codec::packets::{Reason, split_filter};
use crate::limits::{SAVE_PERIOD, SUBSCRIPTIONS_FREE};
use crate::session::subscribing::Wish;

impl Client {
    pub(super) async fn subscribe(
        &mut self,
        id: u16,
        wishes: Vec<Option<Wish>>,
    ) -> Result<(), End> {
        let share_of = |it: &Wish| {
            it.group.as_ref().map(|group| format!("{group}/{}", it.subscription.filter))
        };
        let asked: Vec<_> = wishes
            .iter()
            .map(|it| it.as_ref().map(|it| (it.subscription.qos, share_of(it))))
            .collect();
        let mut wishes: Vec<_> = wishes.into_iter().flatten().collect();
        for Wish { subscription, group, .. } in wishes.iter_mut().filter(|_| self.terms.is_bridge) {
            subscription.skips_own = group.is_none();
            subscription.keeps_retain = true;
        }

        let mut verdicts = self.session.subscribe(wishes).await?.into_iter();
        let mut full = Vec::new();
        if self.session.has_unsaved_subscriptions()
            && asked.iter().flatten().any(|it| it.1.is_some())
        {
            self.save_now().await?;
            full = self.session.join_shares().await?;
        }

        let reason = |asked: Option<(u8, Option<String>)>| match asked
            .and_then(|it| Some((it, verdicts.next()?)))
        {
            None => Reason::TOPIC_FILTER_INVALID,
            Some((_, Err(error))) if error.is(Kind::Denied) => Reason::NOT_AUTHORIZED,
            Some(((qos, share), Ok(())))
                if share.as_ref().is_none_or(|it| full.iter().all(|full| **full != **it)) =>
            {
                Reason(qos)
            }
            Some((_, verdict)) => {
                let limit = verdict.err().map(|it| it.message);
                broker::refusals::note(
                    "mqtt",
                    &limit
                        .as_deref()
                        .unwrap_or("There are too many shared subscriptions, or members of one."),
                );
                Reason::QUOTA_EXCEEDED
            }
        };

        let reasons: Vec<_> = asked.into_iter().map(reason).collect();
        self.hold_for_subscriptions();
        encode::suback(self.output.tail(), self.terms.version, id, &reasons);
        Ok(())
    }

    fn hold_for_subscriptions(&mut self) {
        if !self.session.has_unsaved_subscriptions() {
            return;
        }
        // Each save writes all subscriptions. Those of a session that ends with its connection are saved only for operators.
        if !self.saving.is_lasting && self.session.subscriptions.len() > SUBSCRIPTIONS_FREE {
            self.deadlines.save.get_or_insert_with(|| Deadline::after(SAVE_PERIOD));
        } else {
            self.hold_output();
        }
    }

    pub(super) fn unsubscribe(&mut self, id: u16, filters: &[String]) {
        let reason = |text: &String| match split_filter(text) {
            None => Reason::TOPIC_FILTER_INVALID,
            Some((group, filter)) if self.session.unsubscribe(group, filter) => Reason::SUCCESS,
            Some(_) => Reason::NO_SUBSCRIPTION_EXISTED,
        };
        let reasons: Vec<_> = filters.iter().map(reason).collect();
        self.hold_for_subscriptions();
        encode::unsuback(self.output.tail(), self.terms.version, id, &reasons);
    }
}
