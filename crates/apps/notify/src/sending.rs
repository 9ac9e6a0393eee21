//! An agent's operations on messages: sending, cancelling, resending and listing.

use crate::agent::NotifyAgent;
use std::time::Duration;

use broker::access::{Action, QuotaKind};
use env::clock::Deadline;
use ledger::{
    Cancellation, Delivery, Filter, LedgerError, MessageId, NewMessage, ReadSelection, Reply, Scan,
    State, UserOperation,
};
use templates::Definition;

use crate::driver::client::{AppUser, LedgerClient, unexpected_reply, user_id_of};
use crate::failure::{NotifyResult, invalid, not_found};
use crate::input::{Cancel, Sending, check_item, check_page, values_as_text};
use crate::views::{self, Broadcast, Cancelled, Message, Paged};

/// A list ends its page after this time, also if the page is short.
const LIST_TIME_MAX: Duration = Duration::from_secs(2);
const KEY_BYTES_MAX: usize = 255;

pub(crate) fn parse_message_id(text: &str) -> NotifyResult<MessageId> {
    text.parse().map_err(|()| LedgerError::NoMessage.into())
}

/// Where a list goes on.
#[derive(Default)]
pub(crate) struct Cursor {
    pub partition: i32,
    /// How many messages of the user are listed already.
    pub skip: usize,
    /// The key of the user.
    pub key: String,
}

impl Cursor {
    /// Decodes the page cursor of a list of an application's users or notifications. It names a
    /// partition, a user in it, and how many of that user's messages to skip. A missing or empty
    /// cursor is the start of the list.
    pub fn parse(app: &str, text: Option<&str>) -> NotifyResult<Cursor> {
        let Some(text) = text.filter(|text| !text.is_empty()) else {
            return Ok(Cursor::default());
        };
        let parts = crate::tokens::from_base64(text)
            .and_then(|bytes| postcard::from_bytes::<(u16, usize, String)>(&bytes).ok());
        let (partition, skip, user) =
            parts.ok_or_else(|| invalid("The cursor is none that a list has given."))?;
        Ok(Cursor {
            partition: partition.into(),
            skip,
            key: ledger::user_key(app, &user),
        })
    }

    /// Moves on to `to`, a user's key and the count of its listed messages, or to the next
    /// partition if that is `None`.
    pub fn advance(&mut self, to: Option<(String, usize)>) {
        *self = match to {
            Some((key, skip)) => Cursor {
                partition: self.partition,
                skip,
                key,
            },
            None => Cursor {
                partition: self.partition + 1,
                ..Cursor::default()
            },
        };
    }

    /// Makes a page of `items`, with this cursor encoded as the start of the next page. There is no
    /// next page once the cursor is past the last partition.
    pub fn into_page<T>(self, ledgers: &LedgerClient, items: Vec<T>) -> Paged<T> {
        let parts = (
            u16::try_from(self.partition).unwrap_or(u16::MAX),
            self.skip,
            user_id_of(&self.key),
        );
        let next = ledgers
            .partitions()
            .contains(&self.partition)
            .then(|| crate::tokens::to_base64(&postcard::to_vec(&parts).unwrap_or_default()));
        Paged { items, next }
    }
}

impl LedgerClient {
    /// The caller's idempotency key, or else a random one, which covers the retries inside the
    /// cluster.
    pub(crate) fn key_or_random(&self, key: Option<&[u8]>) -> NotifyResult<Vec<u8>> {
        match key {
            Some(key) if (1..=KEY_BYTES_MAX).contains(&key.len()) => Ok(key.to_vec()),
            Some(_) => Err(invalid(format_args!(
                "An idempotency key has 1 to {KEY_BYTES_MAX} bytes."
            ))),
            None => Ok(self.remote.node().env.random.id().to_vec()),
        }
    }

    /// Validates a request to send a notification against its template, and builds the waiting
    /// message to store.
    fn build_message(&self, app: &str, sending: &Sending) -> NotifyResult<ledger::Message> {
        let template = self.template(app, &sending.template)?;
        let data = values_as_text(&sending.data)?;
        check_item(sending.item.as_ref())?;
        sending.page.iter().try_for_each(|page| check_page(page))?;

        let version = sending.version.unwrap_or(template.latest_version());
        let definition = template
            .version(version)
            .ok_or_else(|| not_found("version", &version.to_string()))?;

        // The template's channels were checked with it. A node that lacks one for a while must not
        // reject messages.
        let channels = match &sending.channels {
            None => definition.channels.clone(),
            Some(requested) => {
                let requested =
                    Definition::normalize_channels(requested.clone()).map_err(invalid)?;
                self.require_channels(app, &requested, &template.latest)?;
                requested
            }
        };

        let created = self.remote.now_ms();
        let (due, expires) = sending.due_and_expiry(created)?;
        // While the nodes' clocks disagree, the TTL counts from the latest time that it may be.
        let disputed_now = self
            .remote
            .node()
            .quorum
            .is_time_disputed()
            .then(|| self.remote.message_timestamp_ms());
        let expires = disputed_now
            .and_then(|latest_now| sending.due_and_expiry(latest_now).ok())
            .map_or(expires, |(_, expires)| expires);
        Ok(ledger::Message {
            template: template.id,
            version,
            item: sending.item.clone(),
            fingerprint: sending.fingerprint(&data),
            created,
            due,
            expires,
            uses_item_consent: false,
            page: sending.page.clone(),
            values: definition.validate_values(data)?,
            state: State::Waiting,
            deliveries: channels.into_iter().map(Delivery::pending).collect(),
        })
    }

    /// Sends an operation to the leader of an end user's partition, and returns the notification
    /// message in its reply. The bool says whether the operation has created that message. Fails if
    /// the message's template was deleted.
    pub(crate) async fn call_for_message(
        &self,
        app_user: &AppUser,
        operation: UserOperation,
    ) -> NotifyResult<(Message, bool)> {
        let Reply::Message(id, message, is_new) = self.call_user(app_user, operation).await? else {
            return Err(unexpected_reply());
        };
        Ok((
            Message::from_stored(&self.catalog(), &app_user.user, id, *message)?
                .ok_or(LedgerError::Deleted)?,
            is_new,
        ))
    }
}

fn quota_bytes(message: &ledger::Message) -> usize {
    message
        .values
        .iter()
        .chain(&message.item)
        .chain(&message.page)
        .map(String::len)
        .sum::<usize>()
        + size_of::<MessageId>()
}

impl NotifyAgent {
    /// Submits a message. Returns the stored message, and whether this call has created it. A call
    /// that repeats the idempotency `key` of an earlier one creates nothing, and returns the
    /// message of that earlier call.
    pub async fn send_notice(
        &self,
        app: &str,
        sending: &Sending,
        key: Option<&[u8]>,
    ) -> NotifyResult<(Message, bool)> {
        let ledgers = self.ledgers();
        let app = self.authorized_app(Action::Write, app)?;
        let app_user = AppUser::new(
            app,
            sending
                .user
                .as_deref()
                .ok_or_else(|| invalid("A message needs a user."))?,
        )?;
        let effective_key = ledgers.key_or_random(key)?;

        match ledgers.build_message(&app_user.app.name, sending) {
            Ok(message) => {
                self.charge_quota_and_wait(QuotaKind::Produce, quota_bytes(&message))
                    .await;
                let (message, is_new) = ledgers
                    .call_for_message(
                        &app_user,
                        UserOperation::Send(NewMessage {
                            idempotency_key: effective_key,
                            message,
                        }),
                    )
                    .await?;
                // Without a key from the caller, a duplicate can only be a retry of this same call
                // inside the cluster.
                Ok((message, is_new || key.is_none()))
            }
            // The request is invalid now, but may repeat one that succeeded before the template
            // changed or the message expired. If the key names a stored message from an equal
            // request, return that message.
            Err(failure) => {
                let (Some(key), Ok(data)) = (key, values_as_text(&sending.data)) else {
                    return Err(failure);
                };
                match ledgers
                    .call_user(
                        &app_user,
                        UserOperation::Read(ReadSelection::Message(
                            MessageId::from_idempotency_key(app_user.app.id, &app_user.key, key),
                        )),
                    )
                    .await
                {
                    Ok(Reply::Message(id, message, _))
                        if message.fingerprint == sending.fingerprint(&data) =>
                    {
                        Ok((
                            Message::from_stored(&ledgers.catalog(), &app_user.user, id, *message)?
                                .ok_or(failure)?,
                            false,
                        ))
                    }
                    Err(other) if !other.error.is(gateway::Kind::NotFound) => Err(other),
                    _ => Err(failure),
                }
            }
        }
    }

    /// Sends a notification to every end user who has consented to its template and its item, which
    /// is what the message is about. `key` is the idempotency key. The caller's produce quota is
    /// charged for every copy.
    pub async fn broadcast_notice(
        &self,
        app: &str,
        sending: &Sending,
        key: Option<&[u8]>,
    ) -> NotifyResult<Broadcast> {
        let ledgers = self.ledgers();
        let app = self.authorized_app(Action::Write, app)?;
        if sending.user.is_some() {
            return Err(invalid("A broadcast has no user."));
        }

        let new_message = NewMessage {
            idempotency_key: ledgers.key_or_random(key)?,
            message: ledgers.build_message(&app.name, sending)?,
        };
        if ledgers.template(&app.name, &sending.template)?.is_banned() {
            return Err(LedgerError::Banned.into());
        }

        let bytes = quota_bytes(&new_message.message);
        self.charge_quota_and_wait(QuotaKind::Produce, bytes).await;
        let counts = ledgers
            .scan_all(&app, &Scan::Broadcast(new_message))
            .await?;

        // Charge for all copies afterwards. The caller's next request waits for that.
        self.charge_quota(
            QuotaKind::Produce,
            bytes.saturating_mul(counts.applied.try_into().unwrap_or(usize::MAX)),
        );
        Ok(Broadcast {
            sent: counts.applied,
            repeated: counts.already_sent,
            refused: counts.rejected,
        })
    }

    /// Cancels the scheduled notifications of a template, for one user or for all. `item` narrows
    /// that to the messages about one thing. A one-time consent that a cancelled message had used
    /// up is given back to its user.
    pub async fn cancel_notices(
        &self,
        app: &str,
        Cancel {
            template,
            item,
            user,
            all_users,
        }: Cancel,
    ) -> NotifyResult<Cancelled> {
        let ledgers = self.ledgers();
        let app = self.authorized_app(Action::Write, app)?;
        check_item(item.as_ref())?;
        if user.is_some() == all_users {
            return Err(invalid("Give either a user, or all_users as true."));
        }

        let cancellation = Cancellation {
            template: ledgers.template(&app.name, &template)?.id,
            item,
        };
        let Some(user) = user else {
            return Ok(ledgers
                // The random number is the request's id, by which a partition recognizes a retry.
                .scan_all(&app, &Scan::Cancel(cancellation, ledgers.random()))
                .await?
                .into());
        };

        match ledgers
            .call_user(
                &AppUser::new(app, &user)?,
                UserOperation::Cancel(cancellation),
            )
            .await?
        {
            Reply::Counts(counts, _) => Ok(counts.into()),
            _ => Err(unexpected_reply()),
        }
    }

    /// Cancels one message. The response has its data only if the caller may read it.
    pub async fn cancel_notice(&self, app: &str, user: &str, id: &str) -> NotifyResult<Message> {
        self.change_notice(app, user, UserOperation::CancelOne(parse_message_id(id)?))
            .await
    }

    /// Retries a message's delivery through `channel`, after that has been given up.
    pub async fn resend_notice(
        &self,
        app: &str,
        user: &str,
        id: &str,
        channel: String,
    ) -> NotifyResult<Message> {
        self.change_notice(
            app,
            user,
            UserOperation::Resend(parse_message_id(id)?, channel),
        )
        .await
    }

    /// Applies `operation` to one notification message of a user, and returns the message. Its
    /// data, its link and its attempt log are left out unless the caller may read them.
    async fn change_notice(
        &self,
        app: &str,
        user: &str,
        operation: UserOperation,
    ) -> NotifyResult<Message> {
        let (mut message, _) = self
            .ledgers()
            .call_for_message(
                &AppUser::new(self.authorized_app(Action::Write, app)?, user)?,
                operation,
            )
            .await?;
        if !self.is_allowed_on_app(Action::Read, app) {
            (message.data, message.page) = Default::default();
            message
                .deliveries
                .iter_mut()
                .for_each(|delivery| delivery.log.clear());
        }
        Ok(message)
    }

    /// Returns one notification message of an end user, with its delivery attempts.
    pub async fn notice(&self, app: &str, user: &str, id: &str) -> NotifyResult<Message> {
        let app_user = AppUser::new(self.authorized_app(Action::Read, app)?, user)?;
        Ok(self
            .ledgers()
            .call_for_message(
                &app_user,
                UserOperation::Read(ReadSelection::Message(parse_message_id(id)?)),
            )
            .await?
            .0)
    }

    /// Lists a page of the notification messages of all users of an application, by partition and
    /// user. A page ends early after `LIST_TIME_MAX`.
    pub async fn list_notices(
        &self,
        app: &str,
        filter: Option<Filter>,
        cursor: Option<&str>,
        limit: usize,
    ) -> NotifyResult<Paged<Message>> {
        let ledgers = self.ledgers();
        let app = self.authorized_app(Action::Read, app)?;
        let mut position = Cursor::parse(&app.name, cursor)?;
        let mut items = Vec::new();
        let deadline = Deadline::after(LIST_TIME_MAX);

        while items.len() < limit
            && ledgers.partitions().contains(&position.partition)
            && !deadline.has_passed()
        {
            let scan = Scan::Messages {
                filter,
                skip: position.skip,
                limit: limit - items.len(),
            };
            let Reply::Messages(messages, next) = ledgers
                .scan_step(position.partition, &app, position.key.clone(), scan)
                .await?
            else {
                return Err(unexpected_reply());
            };
            let catalog = ledgers.catalog();
            items.extend(views::to_views(messages, |(key, id, message)| {
                Message::from_stored(&catalog, user_id_of(&key), id, message)
            })?);
            position.advance(next);
        }
        Ok(position.into_page(ledgers, items))
    }
}
