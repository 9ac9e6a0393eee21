//! The requests that change nothing. They leave out what a sweep has yet to remove.

use templates::TemplateCatalog;

use crate::ledger::{Ledger, LedgerResult, UserRange};
use crate::limits::{PAGE_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::request::{Filter, LedgerError, ReadSelection, Reply, Summary};
use crate::stored::{Message, State, UnsentReason, UserProfile, app_of};
use crate::user_state::{MessageStage, StoredMessage, UserState};

impl UserState {
    pub(crate) fn unread_count(&self, catalog: &TemplateCatalog) -> usize {
        self.messages
            .iter()
            .filter(|stored_message| {
                stored_message.stage == MessageStage::Unread
                    && !catalog.has_deleted(stored_message.template)
            })
            .count()
    }

    /// `None` if the user belongs to a deleted application of the same name.
    fn current_profile(&self, catalog: &TemplateCatalog, key: &str) -> Option<UserProfile> {
        Some(self.decode_profile()).filter(|profile| {
            profile.app == 0 || !catalog.has_deleted_app(app_of(key), profile.app)
        })
    }
}

impl StoredMessage {
    /// Whether this notification message belongs in a list with `filter`, by its state or that of
    /// its deliveries.
    fn matches_filter(&self, filter: Filter) -> bool {
        let unsent_reason = || match self.stage == MessageStage::Unsent {
            true if let State::Unsent(_, unsent_reason) = self.decode().state => {
                Some(unsent_reason)
            }
            _ => None,
        };
        match filter {
            Filter::Waiting => self.stage == MessageStage::Waiting,
            Filter::Sent => self.is_in_inbox(),
            Filter::Cancelled => {
                matches!(
                    unsent_reason(),
                    Some(UnsentReason::Cancelled(_) | UnsentReason::Withdrawn(_))
                )
            }
            Filter::Expired => unsent_reason() == Some(UnsentReason::Expired),
            Filter::Dropped => {
                matches!(
                    unsent_reason(),
                    Some(UnsentReason::SwitchedOff | UnsentReason::Banned)
                )
            }
            Filter::Failed => self.failed_deliveries > 0,
            Filter::Retrying => self.open_deliveries > 0,
        }
    }
}

impl Ledger {
    /// Reads the parts of one user's notification state that `selection` asks for: the profile, the
    /// consent history, messages or a page of the inbox. A user who does not exist reads as empty.
    pub(crate) fn read_user(
        &self,
        catalog: &TemplateCatalog,
        key: &str,
        selection: ReadSelection,
    ) -> LedgerResult {
        let empty_user = UserState::default();
        let existing = self
            .users
            .get(key)
            .and_then(|user_state| Some((user_state, user_state.current_profile(catalog, key)?)));
        let (user_state, profile) = existing
            .map_or((&empty_user, None), |(user_state, profile)| {
                (user_state, Some(Box::new(profile)))
            });
        let mut selected =
            Vec::from_iter(
                user_state
                    .messages
                    .iter()
                    .filter(|stored_message| match selection {
                        _ if catalog.has_deleted(stored_message.template) => false,
                        ReadSelection::All => true,
                        ReadSelection::Profile => false,
                        ReadSelection::ProfileAndWaiting => {
                            stored_message.stage == MessageStage::Waiting
                        }
                        ReadSelection::Message(id) => stored_message.id == id,
                        ReadSelection::InboxBefore(position, _) => {
                            stored_message.is_in_inbox() && stored_message.time_ms < position
                        }
                        ReadSelection::InboxAfter(position, _) => {
                            stored_message.is_in_inbox() && stored_message.time_ms > position
                        }
                    }),
            );

        selected.sort_by_key(|stored_message| stored_message.time_ms);
        let count = selected.len();
        let (profile, history) = match selection {
            ReadSelection::All => (profile, user_state.decode_history()),
            ReadSelection::ProfileAndWaiting | ReadSelection::Profile => (profile, Vec::new()),
            ReadSelection::Message(id) => {
                return selected
                    .first()
                    .map(|stored_message| {
                        Reply::Message(id, Box::new(stored_message.decode()), false)
                    })
                    .ok_or(LedgerError::NoMessage);
            }
            ReadSelection::InboxBefore(_, limit) | ReadSelection::InboxAfter(_, limit) => {
                if matches!(selection, ReadSelection::InboxBefore(..)) {
                    selected.reverse();
                }
                // The page ends with the message that takes it past the size limit.
                let start_offsets = selected.iter().scan(0, |sum, stored_message| {
                    Some(std::mem::replace(sum, *sum + stored_message.bytes.len()))
                });
                selected.truncate(
                    start_offsets
                        .take_while(|offset| *offset < PAGE_BYTES_MAX)
                        .count()
                        .min(limit),
                );
                (None, Vec::new())
            }
        };

        let to_reply_message = |stored_message: &StoredMessage| match selection {
            ReadSelection::ProfileAndWaiting => Message {
                values: Vec::new(),
                page: None,
                ..stored_message.decode()
            },
            _ => stored_message.decode(),
        };
        let has_more = selected.len() < count;
        let messages = selected
            .into_iter()
            .map(|stored_message| (stored_message.id, to_reply_message(stored_message)))
            .collect();
        Ok(Reply::User {
            profile,
            history,
            messages,
            unread: user_state.unread_count(catalog),
            has_more,
        })
    }

    /// Lists up to `limit` users of an application, with the key at which the list goes on.
    pub(crate) fn list_users(
        &self,
        catalog: &TemplateCatalog,
        range: UserRange<'_>,
        limit: usize,
    ) -> Reply {
        let mut users = self.users_of(range);
        let page = users.by_ref().take(limit).filter_map(|(key, user_state)| {
            let profile = user_state.current_profile(catalog, key)?;
            Some(Summary {
                user: key.split_once('/')?.1.to_owned(),
                enabled: !profile.is_disabled,
                consents: profile.consents.len(),
                waiting: user_state.stats(key).waiting,
                unread: user_state.unread_count(catalog),
            })
        });
        Reply::Users(page.collect(), users.next().map(|(key, _)| key.to_string()))
    }

    /// Lists up to `limit` notification messages of an application's users that match `filter`. It
    /// skips the first `skip` messages of the first user, which the previous page had. The reply
    /// has the user key and the offset for the next page, unless the list is complete.
    pub(crate) fn list_messages(
        &self,
        range: UserRange<'_>,
        filter: Option<Filter>,
        skip: usize,
        limit: usize,
    ) -> Reply {
        let mut page = Vec::new();
        let mut examined = 0;
        let stats = self
            .stats_by_app
            .get(range.app)
            .copied()
            .unwrap_or_default();
        let candidate_count = match filter {
            None => stats.waiting + stats.ended,
            Some(Filter::Waiting) => stats.waiting,
            Some(Filter::Failed) => stats.failed_deliveries,
            Some(Filter::Retrying) => stats.open_deliveries,
            Some(_) => stats.ended,
        };

        // Skip the scan if the stats show that nothing can match.
        for (key, user_state) in self.users_of(range).take_while(|_| candidate_count > 0) {
            let skip = if **key == *range.from { skip } else { 0 };
            // Bound the work of one call, even if the page is still short.
            if examined >= STEP_MESSAGES_MAX {
                return Reply::Messages(page, Some((key.to_string(), skip)));
            }

            examined += 1 + user_state.messages.len();
            for (index, stored_message) in
                user_state
                    .messages
                    .iter()
                    .enumerate()
                    .skip(skip)
                    .filter(|(_, stored_message)| {
                        filter.is_none_or(|filter| stored_message.matches_filter(filter))
                    })
            {
                if page.len() == limit {
                    return Reply::Messages(page, Some((key.to_string(), index)));
                }
                page.push((key.to_string(), stored_message.id, stored_message.decode()));
            }
        }
        Reply::Messages(page, None)
    }
}
