//! The requests that change nothing. They leave out what a sweep has yet to remove.

use templates::Catalog;

use crate::account::{Account, Slot, Stage};
use crate::ledger::{Ledger, Outcome, UserRange};
use crate::limits::{PAGE_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::request::{Filter, Reading, Refusal, Reply, Summary};
use crate::stored::{Ending, Head, Message, State, app_of};

impl Account {
    pub(crate) fn unread(&self, catalog: &Catalog) -> usize {
        self.slots
            .iter()
            .filter(|it| it.stage == Stage::Unread && !catalog.has_deleted(it.template))
            .count()
    }

    /// `None` if the user belongs to a deleted application of the same name.
    fn current_head(&self, catalog: &Catalog, key: &str) -> Option<Head> {
        Some(self.head()).filter(|it| it.app == 0 || !catalog.has_deleted_app(app_of(key), it.app))
    }
}

impl Slot {
    /// Whether a list with this filter shows the message.
    fn passes(&self, filter: Filter) -> bool {
        let ending = || match self.stage == Stage::Unsent {
            true if let State::Unsent(_, ending) = self.message().state => Some(ending),
            _ => None,
        };
        match filter {
            Filter::Waiting => self.stage == Stage::Waiting,
            Filter::Sent => self.is_in_inbox(),
            Filter::Cancelled => {
                matches!(ending(), Some(Ending::Cancelled(_) | Ending::Withdrawn(_)))
            }
            Filter::Expired => ending() == Some(Ending::Expired),
            Filter::Dropped => matches!(ending(), Some(Ending::SwitchedOff | Ending::Banned)),
            Filter::Failed => self.given_up_count > 0,
            Filter::Retrying => self.open_count > 0,
        }
    }
}

impl Ledger {
    /// Reads the parts of one user that `reading` selects. A user who does not exist reads as empty.
    pub(crate) fn read(&self, catalog: &Catalog, key: &str, reading: Reading) -> Outcome {
        let nobody = Account::default();
        let found = self.users.get(key).and_then(|it| Some((it, it.current_head(catalog, key)?)));
        let (account, head) =
            found.map_or((&nobody, None), |(account, head)| (account, Some(Box::new(head))));
        let mut slots = Vec::from_iter(account.slots.iter().filter(|it| match reading {
            _ if catalog.has_deleted(it.template) => false,
            Reading::All => true,
            Reading::Head => false,
            Reading::Standing => it.stage == Stage::Waiting,
            Reading::One(id) => it.id == id,
            Reading::Before(position, _) => it.is_in_inbox() && it.time < position,
            Reading::After(position, _) => it.is_in_inbox() && it.time > position,
        }));

        slots.sort_by_key(|it| it.time);
        let count = slots.len();
        let (head, history) = match reading {
            Reading::All => (head, account.history()),
            Reading::Standing | Reading::Head => (head, Vec::new()),
            Reading::One(id) => {
                return slots
                    .first()
                    .map(|it| Reply::Message(id, Box::new(it.message()), false))
                    .ok_or(Refusal::NoMessage);
            }
            Reading::Before(_, limit) | Reading::After(_, limit) => {
                if matches!(reading, Reading::Before(..)) {
                    slots.reverse();
                }
                let sizes = slots
                    .iter()
                    .scan(0, |sum, it| Some(std::mem::replace(sum, *sum + it.bytes.len())));
                slots.truncate(
                    sizes.take_while(|before| *before < PAGE_BYTES_MAX).count().min(limit),
                );
                (None, Vec::new())
            }
        };

        let shown = |slot: &Slot| match reading {
            Reading::Standing => Message { values: Vec::new(), page: None, ..slot.message() },
            _ => slot.message(),
        };
        let has_more = slots.len() < count;
        let messages = slots.into_iter().map(|it| (it.id, shown(it))).collect();
        Ok(Reply::Account { head, history, messages, unread: account.unread(catalog), has_more })
    }

    /// Lists up to `limit` users of an application, with the key at which the list goes on.
    pub(crate) fn list_users(
        &self,
        catalog: &Catalog,
        range: UserRange<'_>,
        limit: usize,
    ) -> Reply {
        let mut users = self.users_of(range);
        let page = users.by_ref().take(limit).filter_map(|(key, account)| {
            let head = account.current_head(catalog, key)?;
            Some(Summary {
                user: key.split_once('/')?.1.to_owned(),
                enabled: !head.is_off,
                consents: head.consents.len(),
                waiting: account.figures(key).waiting,
                unread: account.unread(catalog),
            })
        });
        Reply::Users(page.collect(), users.next().map(|it| it.0.to_string()))
    }

    /// Lists up to `limit` messages that pass `filter`, after the first `skip` slots of the first user. The reply says where the list
    /// goes on.
    pub(crate) fn list_messages(
        &self,
        range: UserRange<'_>,
        filter: Option<Filter>,
        skip: usize,
        limit: usize,
    ) -> Reply {
        let mut found = Vec::new();
        let mut examined = 0;
        let figures = self.by_app.get(range.app).copied().unwrap_or_default();
        let count = match filter {
            None => figures.waiting + figures.ended,
            Some(Filter::Waiting) => figures.waiting,
            Some(Filter::Failed) => figures.failed_deliveries,
            Some(Filter::Retrying) => figures.open_deliveries,
            Some(_) => figures.ended,
        };

        for (key, account) in self.users_of(range).take_while(|_| count > 0) {
            let skip = if **key == *range.from { skip } else { 0 };
            if examined >= STEP_MESSAGES_MAX {
                return Reply::Messages(found, Some((key.to_string(), skip)));
            }

            examined += 1 + account.slots.len();
            for (at, slot) in account
                .slots
                .iter()
                .enumerate()
                .skip(skip)
                .filter(|it| filter.is_none_or(|filter| it.1.passes(filter)))
            {
                if found.len() == limit {
                    return Reply::Messages(found, Some((key.to_string(), at)));
                }
                found.push((key.to_string(), slot.id, slot.message()));
            }
        }
        Reply::Messages(found, None)
    }
}
