//! An agent's operations on users: tokens, addresses, imported consents, export and erasure.

use crate::agent::NotifyAgent;
use broker::access::Action;
use ledger::{Ask, Origin, Reading, Reply, Scan, Summary};

use crate::driver::client::{AppUser, unexpected};
use crate::failure::{Outcome, invalid, missing};
use crate::input::{Contact, Prompted, check_id};
use crate::sending::Cursor;
use crate::tokens::{self, Grant};
use crate::views::{self, Change, Export, Message, Paged, Results, Token};

/// The default lifetime of a user's token.
const TOKEN_MS_DEFAULT: u64 = 3_600_000;
const TOKEN_MS_MAX: u64 = templates::limits::TOKEN_MS_MAX;

impl NotifyAgent {
    /// Makes a token with which a user acts. It works as long as the caller's login and permissions last.
    pub fn user_token(&self, app: &str, user: &str, lifetime_ms: Option<u64>) -> Outcome<Token> {
        self.app(Action::Read, app)?;
        let person = AppUser::new(self.app(Action::Write, app)?, user)?;
        let lifetime_ms = Some(lifetime_ms.unwrap_or(TOKEN_MS_DEFAULT))
            .filter(|it| (1..=TOKEN_MS_MAX).contains(it));
        let lifetime_ms = lifetime_ms
            .ok_or_else(|| invalid(format_args!("A token lives for 1 to {TOKEN_MS_MAX} ms.")))?;
        let expires = self.ledgers().remote.now_ms().saturating_add_unsigned(lifetime_ms);

        let epoch = person.app.token_epoch;
        let erased_at = self.ledgers().catalog().erased_at(&tokens::tag(&person.app, user));
        let sealed = self.caller().login().map(|login| {
            tokens::seal(&person.app, &(login.clone(), self.caller().address()))
                .ok_or_else(|| invalid("The login fits into no token."))
        });
        let grant = Grant::Issued { epoch, expires, erased_at, login: sealed.transpose()? };
        Ok(Token { token: tokens::sign(&person.app, user, grant), expires })
    }

    /// Lists the users, by partition and id.
    pub async fn notify_users(
        &self,
        app: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Outcome<Paged<Summary>> {
        let ledgers = self.ledgers();
        let app = self.app(Action::Read, app)?;
        let mut at = Cursor::read(&app.name, cursor)?;
        let mut items = Vec::new();
        while items.len() < limit && ledgers.partitions().contains(&at.partition) {
            let Reply::Users(found, next) = ledgers
                .step(at.partition, &app, at.key.clone(), Scan::Users(limit - items.len()))
                .await?
            else {
                return Err(unexpected());
            };
            items.extend(found);
            at.advance(next.map(|it| (it, 0)));
        }
        Ok(at.end(ledgers, items))
    }

    /// Everything about a user.
    pub async fn export_user(&self, app: &str, user: &str) -> Outcome<Export> {
        let ledgers = self.ledgers();
        let person = AppUser::new(self.app(Action::Read, app)?, user)?;
        let Reply::Account { head, history, messages, .. } =
            ledgers.ask(&person, Ask::Read(Reading::All)).await?
        else {
            return Err(unexpected());
        };

        let head = head.ok_or_else(|| missing("user", user))?;
        let catalog = ledgers.catalog();
        let (consents, choices) = views::agreements(&catalog, &head);
        Ok(Export {
            user: person.user,
            enabled: !head.is_off,
            email: head.email,
            openid: head.openid,
            consents,
            choices,
            history: history.into_iter().map(Change::from).collect(),
            messages: views::all(messages, |(id, message)| {
                Message::of(&catalog, user, id, message)
            })?,
        })
    }

    /// Deletes everything about a user. The audit log does not name the user, because nobody could erase that.
    /// Returns whether there was anything.
    pub async fn erase_user(&self, app: &str, user: &str) -> Outcome<bool> {
        let person = AppUser::new(self.app(Action::Delete, app)?, user)?;
        // End the tokens first, so that none stores the user again. The data is erased even if this fails.
        let ended = self.end_tokens_of(&person).await;
        let erased = self
            .ledgers()
            .ask(&person, Ask::Erase)
            .await
            .map(|it| matches!(it, Reply::Counts(counts, _) if counts.done > 0))
            .map_err(|it| it.error);
        Ok(self.audit("EraseUser", app, ended.and(erased))?)
    }

    /// Invalidates all present tokens of one user on all nodes.
    async fn end_tokens_of(&self, person: &AppUser) -> gateway::Result<()> {
        let remote = &self.ledgers().remote;

        let tag = tokens::tag(&person.app, &person.user);
        let request =
            templates::CatalogRequest::EndTokensOf(person.app.name.clone(), tag, remote.now_ms());
        Box::pin(remote.node().change_catalog(request)).await?.map_err(gateway::unavailable)?;
        remote.spread_metadata().await;
        Ok(())
    }

    /// Replaces a user's addresses. A caller could get the user's mail that way, so it needs the permission to read.
    pub async fn set_contact(
        &self,
        app: &str,
        user: &str,
        Contact { email, openid }: Contact,
    ) -> Outcome<()> {
        self.app(Action::Read, app)?;
        let person = AppUser::new(self.app(Action::Write, app)?, user)?;
        let given = |text: Option<String>| {
            text.map(|it| it.trim_matches(' ').to_owned()).filter(|it| !it.is_empty())
        };
        let email = given(email);
        let openid = given(openid);
        email.iter().try_for_each(|it| channels::check_address(it)).map_err(invalid)?;
        openid.iter().try_for_each(|it| check_id("The openid", it))?;
        self.ledgers().ask(&person, Ask::Contact(email, openid)).await.map(drop)
    }

    /// Records answers that a user has given elsewhere. The history names the caller.
    pub async fn import_consents(
        &self,
        app: &str,
        user: &str,
        prompted: &Prompted,
        key: Option<&[u8]>,
    ) -> Outcome<Results> {
        let person = AppUser::new(self.app(Action::Alter, app)?, user)?;
        self.ledgers()
            .answer(&person, prompted, Origin::Import(self.caller().principal().to_owned()), key)
            .await
    }
}
