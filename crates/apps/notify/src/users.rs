//! An agent's operations on users: tokens, addresses, imported consents, export and erasure.

use crate::agent::NotifyAgent;
use broker::access::Action;
use ledger::{Origin, ReadSelection, Reply, Scan, Summary, UserOperation};

use crate::driver::client::{AppUser, unexpected_reply};
use crate::failure::{NotifyResult, invalid, not_found};
use crate::input::{Contact, Prompted, check_id};
use crate::sending::Cursor;
use crate::tokens::{self, Grant};
use crate::views::{self, Change, Export, Message, Paged, Results, Token};

/// The default lifetime of a user's token.
const TOKEN_MS_DEFAULT: u64 = 3_600_000;
const TOKEN_MS_MAX: u64 = templates::limits::TOKEN_MS_MAX;

impl NotifyAgent {
    /// Issues a signed token with which an end user of the application acts. It works as long as
    /// the caller's credentials and permissions last. The caller needs the permissions to read and
    /// to write.
    pub fn issue_user_token(
        &self,
        app: &str,
        user: &str,
        lifetime_ms: Option<u64>,
    ) -> NotifyResult<Token> {
        self.authorized_app(Action::Read, app)?;
        let app_user = AppUser::new(self.authorized_app(Action::Write, app)?, user)?;
        let lifetime_ms = Some(lifetime_ms.unwrap_or(TOKEN_MS_DEFAULT))
            .filter(|ms| (1..=TOKEN_MS_MAX).contains(ms));
        let lifetime_ms = lifetime_ms
            .ok_or_else(|| invalid(format_args!("A token lives for 1 to {TOKEN_MS_MAX} ms.")))?;
        let expires = self
            .ledgers()
            .remote
            .now_ms()
            .saturating_add_unsigned(lifetime_ms);

        // The token ends when the application revokes all tokens, which raises this epoch, or when
        // the user is erased again.
        let epoch = app_user.app.token_epoch;
        let erased_at = self
            .ledgers()
            .catalog()
            .erased_at(&tokens::erasure_tag(&app_user.app, user));
        let encrypted_login = self.caller().login().map(|login| {
            tokens::seal(&app_user.app, &(login.clone(), self.caller().address()))
                .ok_or_else(|| invalid("The login fits into no token."))
        });
        let grant = Grant::Issued {
            epoch,
            expires,
            erased_at,
            login: encrypted_login.transpose()?,
        };
        Ok(Token {
            token: tokens::sign(&app_user.app, user, grant),
            expires,
        })
    }

    /// Lists a page of an application's end users, by partition and id.
    pub async fn list_notify_users(
        &self,
        app: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> NotifyResult<Paged<Summary>> {
        let ledgers = self.ledgers();
        let app = self.authorized_app(Action::Read, app)?;
        let mut position = Cursor::parse(&app.name, cursor)?;
        let mut items = Vec::new();
        while items.len() < limit && ledgers.partitions().contains(&position.partition) {
            let Reply::Users(users, next) = ledgers
                .scan_step(
                    position.partition,
                    &app,
                    position.key.clone(),
                    Scan::Users(limit - items.len()),
                )
                .await?
            else {
                return Err(unexpected_reply());
            };
            items.extend(users);
            // A list of users has no messages to skip.
            position.advance(next.map(|key| (key, 0)));
        }
        Ok(position.into_page(ledgers, items))
    }

    /// Exports all that is stored about an end user: addresses, consents and their history, and
    /// messages.
    pub async fn export_user(&self, app: &str, user: &str) -> NotifyResult<Export> {
        let ledgers = self.ledgers();
        let app_user = AppUser::new(self.authorized_app(Action::Read, app)?, user)?;
        let Reply::User {
            profile,
            history,
            messages,
            ..
        } = ledgers
            .call_user(&app_user, UserOperation::Read(ReadSelection::All))
            .await?
        else {
            return Err(unexpected_reply());
        };

        let profile = profile.ok_or_else(|| not_found("user", user))?;
        let catalog = ledgers.catalog();
        let (consents, choices) = views::consents_and_choices(&catalog, &profile);
        Ok(Export {
            user: app_user.user,
            enabled: !profile.is_disabled,
            email: profile.email,
            openid: profile.openid,
            consents,
            choices,
            history: history.into_iter().map(Change::from).collect(),
            messages: views::to_views(messages, |(id, message)| {
                Message::from_stored(&catalog, user, id, message)
            })?,
        })
    }

    /// Deletes all notification data of an end user, and returns whether there was any. The audit
    /// log does not name the user, because its entries cannot be erased.
    pub async fn erase_user(&self, app: &str, user: &str) -> NotifyResult<bool> {
        let app_user = AppUser::new(self.authorized_app(Action::Delete, app)?, user)?;
        // Revoke the tokens first, so that none stores the user again. The data is erased even if
        // this fails.
        let revoked = self.revoke_tokens_of(&app_user).await;
        let erased = self
            .ledgers()
            .call_user(&app_user, UserOperation::Erase)
            .await
            .map(|reply| matches!(reply, Reply::Counts(counts, _) if counts.applied > 0))
            .map_err(|failure| failure.error);
        Ok(self.audit("EraseUser", app, revoked.and(erased))?)
    }

    /// Revokes all existing tokens of one end user, and waits until all live nodes know it. The
    /// cluster's metadata stores only a keyed hash of the user's id, with the time.
    async fn revoke_tokens_of(&self, app_user: &AppUser) -> gateway::Result<()> {
        let remote = &self.ledgers().remote;

        let user_hash = tokens::erasure_tag(&app_user.app, &app_user.user);
        let request = templates::CatalogRequest::EndTokensOf(
            app_user.app.name.clone(),
            user_hash,
            remote.now_ms(),
        );
        Box::pin(
            remote
                .node()
                .change_notification_catalog(request, &self.submit_mode()),
        )
        .await?
        .map_err(gateway::unavailable)?;
        remote.wait_for_metadata_propagation().await;
        Ok(())
    }

    /// Replaces the addresses at which an end user gets notifications: the email address and the id
    /// at WeChat (`openid`). A caller could redirect the user's messages to itself that way, so it
    /// also needs the permission to read.
    pub async fn set_contact(
        &self,
        app: &str,
        user: &str,
        Contact { email, openid }: Contact,
    ) -> NotifyResult<()> {
        self.authorized_app(Action::Read, app)?;
        let app_user = AppUser::new(self.authorized_app(Action::Write, app)?, user)?;
        let non_blank = |text: Option<String>| {
            text.map(|text| text.trim_matches(' ').to_owned())
                .filter(|text| !text.is_empty())
        };
        let email = non_blank(email);
        let openid = non_blank(openid);
        email
            .iter()
            .try_for_each(|email| channels::check_address(email))
            .map_err(invalid)?;
        openid
            .iter()
            .try_for_each(|openid| check_id("The openid", openid))?;
        self.ledgers()
            .call_user(&app_user, UserOperation::SetContact(email, openid))
            .await
            .map(drop)
    }

    /// Records answers to a consent prompt that a user has given elsewhere. The consent history
    /// names the caller.
    pub async fn import_consents(
        &self,
        app: &str,
        user: &str,
        answers: &Prompted,
        key: Option<&[u8]>,
    ) -> NotifyResult<Results> {
        let app_user = AppUser::new(self.authorized_app(Action::Alter, app)?, user)?;
        self.ledgers()
            .record_answers(
                &app_user,
                answers,
                Origin::Import(self.caller().principal().to_owned()),
                key,
            )
            .await
    }
}
