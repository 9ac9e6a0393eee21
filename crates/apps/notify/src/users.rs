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
    /// Issues a signed token with which an end user of the application acts. It works as long as the caller's credentials and permissions last. The caller needs the permissions to read and to write.
    pub fn issue_user_token(
        &self,
        app: &str,
        user: &str,
        lifetime_ms: Option<u64>,
    ) -> NotifyResult<Token> {
        self.authorized_app(Action::Read, app)?;
        let person = AppUser::new(self.authorized_app(Action::Write, app)?, user)?;
        let lifetime_ms = Some(lifetime_ms.unwrap_or(TOKEN_MS_DEFAULT))
            .filter(|ms| (1..=TOKEN_MS_MAX).contains(ms));
        let lifetime_ms = lifetime_ms
            .ok_or_else(|| invalid(format_args!("A token lives for 1 to {TOKEN_MS_MAX} ms.")))?;
        let expires = self.ledgers().remote.now_ms().saturating_add_unsigned(lifetime_ms);

        let epoch = person.app.token_epoch;
        let erased_at = self.ledgers().catalog().erased_at(&tokens::erasure_tag(&person.app, user));
        let sealed = self.caller().login().map(|login| {
            tokens::seal(&person.app, &(login.clone(), self.caller().address()))
                .ok_or_else(|| invalid("The login fits into no token."))
        });
        let grant = Grant::Issued { epoch, expires, erased_at, login: sealed.transpose()? };
        Ok(Token { token: tokens::sign(&person.app, user, grant), expires })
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
            position.advance(next.map(|key| (key, 0)));
        }
        Ok(position.into_page(ledgers, items))
    }

    /// Exports all that is stored about an end user: addresses, consents and their history, and messages.
    pub async fn export_user(&self, app: &str, user: &str) -> NotifyResult<Export> {
        let ledgers = self.ledgers();
        let person = AppUser::new(self.authorized_app(Action::Read, app)?, user)?;
        let Reply::User { profile: head, history, messages, .. } =
            ledgers.call_user(&person, UserOperation::Read(ReadSelection::All)).await?
        else {
            return Err(unexpected_reply());
        };

        let head = head.ok_or_else(|| not_found("user", user))?;
        let catalog = ledgers.catalog();
        let (consents, choices) = views::consents_and_choices(&catalog, &head);
        Ok(Export {
            user: person.user,
            enabled: !head.is_disabled,
            email: head.email,
            openid: head.openid,
            consents,
            choices,
            history: history.into_iter().map(Change::from).collect(),
            messages: views::to_views(messages, |(id, message)| {
                Message::from_stored(&catalog, user, id, message)
            })?,
        })
    }

    /// Deletes everything about a user. The audit log does not name the user, because nobody could erase that.
    /// Returns whether there was anything.
    pub async fn erase_user(&self, app: &str, user: &str) -> NotifyResult<bool> {
        let person = AppUser::new(self.authorized_app(Action::Delete, app)?, user)?;
        // Revoke the tokens first, so that none stores the user again. The data is erased even if this fails.
        let revoked = self.revoke_tokens_of(&person).await;
        let erased = self
            .ledgers()
            .call_user(&person, UserOperation::Erase)
            .await
            .map(|reply| matches!(reply, Reply::Counts(counts, _) if counts.applied > 0))
            .map_err(|failure| failure.error);
        Ok(self.audit("EraseUser", app, revoked.and(erased))?)
    }

    /// Invalidates all present tokens of one user on all nodes.
    async fn revoke_tokens_of(&self, person: &AppUser) -> gateway::Result<()> {
        let remote = &self.ledgers().remote;

        let tag = tokens::erasure_tag(&person.app, &person.user);
        let request =
            templates::CatalogRequest::EndTokensOf(person.app.name.clone(), tag, remote.now_ms());
        Box::pin(remote.node().change_notification_catalog(request))
            .await?
            .map_err(gateway::unavailable)?;
        remote.wait_for_metadata_propagation().await;
        Ok(())
    }

    /// Replaces a user's addresses. A caller could get the user's mail that way, so it needs the permission to read.
    pub async fn set_contact(
        &self,
        app: &str,
        user: &str,
        Contact { email, openid }: Contact,
    ) -> NotifyResult<()> {
        self.authorized_app(Action::Read, app)?;
        let person = AppUser::new(self.authorized_app(Action::Write, app)?, user)?;
        let non_blank = |text: Option<String>| {
            text.map(|text| text.trim_matches(' ').to_owned()).filter(|text| !text.is_empty())
        };
        let email = non_blank(email);
        let openid = non_blank(openid);
        email.iter().try_for_each(|email| channels::check_address(email)).map_err(invalid)?;
        openid.iter().try_for_each(|openid| check_id("The openid", openid))?;
        self.ledgers().call_user(&person, UserOperation::SetContact(email, openid)).await.map(drop)
    }

    /// Records answers to a consent prompt that a user has given elsewhere. The consent history names the caller.
    pub async fn import_consents(
        &self,
        app: &str,
        user: &str,
        prompted: &Prompted,
        key: Option<&[u8]>,
    ) -> NotifyResult<Results> {
        let person = AppUser::new(self.authorized_app(Action::Alter, app)?, user)?;
        self.ledgers()
            .record_answers(
                &person,
                prompted,
                Origin::Import(self.caller().principal().to_owned()),
                key,
            )
            .await
    }
}
