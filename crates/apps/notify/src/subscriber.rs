//! What an end user can do. A token names the application and the user, and no operation takes another.

use crate::agent::NotifyAgent;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use broker::access::{APPS, Action, Login, Resource, principal_of};
use gateway::Kind;
use ledger::{Answers, Ask, Head, Origin, Reading, Reply};
use templates::Template;

use crate::driver::client::{AppUser, LedgerClient, unexpected};
use crate::failure::{Failure, Outcome, Reason, invalid};
use crate::input::{Prompted, check_item};
use crate::sending::id_of;
use crate::tokens::{self, Grant};
use crate::views::{
    self, Answer, Cancelled, Inbox, Notice, Prompt, Question, Results, Standing, Upcoming,
};

/// Templates in one prompt, as in WeChat.
const PROMPT_MAX: usize = 3;
/// A page of an inbox ends with the notice that takes its texts past this size.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// An end user with a valid token.
#[derive(Clone)]
pub struct Subscriber {
    pub(crate) ledgers: Arc<LedgerClient>,
    pub(crate) person: AppUser,
    pub(crate) expires: i64,
    /// The user's last erasure before the token was made.
    erased_at: Option<i64>,
    issuer: Issuer,
}

/// The issuer of a token.
#[derive(Clone)]
enum Issuer {
    Login(Login, std::net::IpAddr),
    /// A client that did not have to log in.
    Anonymous,
    /// The token is from an earlier release.
    Unknown,
}

impl Subscriber {
    /// Whether the token has ended with its user, or with the login or the permissions of its issuer.
    pub(crate) fn is_revoked(&self) -> bool {
        let policy = self.ledgers.remote.guard.policy();
        let has_lost_issuer = match &self.issuer {
            Issuer::Login(login, address) => {
                login.check(&policy).is_err() || !self.may_issue(login, *address)
            }
            Issuer::Anonymous => false,
            // Any deleted user may have made it.
            Issuer::Unknown => !policy.deletions().is_empty(),
        };
        has_lost_issuer || self.is_erased()
    }

    /// Whether a login could still make this token.
    fn may_issue(&self, login: &Login, address: std::net::IpAddr) -> bool {
        let guard = &self.ledgers.remote.guard;
        let (principal, app) =
            (principal_of(login.user()), format!("{APPS}{}", self.person.app.name));
        let may = |action| guard.permits_to((&principal, address), action, Resource::topic(&app));
        guard.is_open() || (may(Action::Read) && may(Action::Write))
    }

    /// Whether the user was erased after the token was made.
    fn is_erased(&self) -> bool {
        self.ledgers.catalog().erased_at(&tokens::tag(&self.person.app, &self.person.user))
            > self.erased_at
    }
}

fn bad_token() -> Failure {
    Reason::BadToken.because(
        Kind::Denied,
        "The token is wrong, or has ended. The application's server gives a new one.",
    )
}

impl NotifyAgent {
    /// Authenticates an end user by a token. Fails if the token is forged, has expired or was revoked, or if the user was erased since.
    pub fn subscriber(&self, token: &str) -> Outcome<Subscriber> {
        let (app, user, grant) =
            tokens::verify(&self.ledgers.catalog(), token).ok_or_else(bad_token)?;
        let (epoch, expires, erased_at, issuer) = match grant {
            Grant::User { epoch, expires } => (epoch, expires, None, Issuer::Unknown),
            Grant::AfterErasure { epoch, expires, erased_at } => {
                (epoch, expires, Some(erased_at), Issuer::Unknown)
            }
            Grant::Issued { epoch, expires, erased_at, login: None } => {
                (epoch, expires, erased_at, Issuer::Anonymous)
            }
            Grant::Issued { epoch, expires, erased_at, login: Some(sealed) } => {
                let (login, address) = tokens::unseal(&app, &sealed).ok_or_else(bad_token)?;
                (epoch, expires, erased_at, Issuer::Login(login, address))
            }
            Grant::Unsubscribe(_) => return Err(bad_token()),
        };
        if epoch != app.token_epoch || self.ledgers.remote.now_ms() >= expires {
            return Err(bad_token());
        }

        let subscriber = Subscriber {
            ledgers: self.ledgers.clone(),
            person: AppUser::new(app, &user)?,
            expires,
            erased_at,
            issuer,
        };
        if subscriber.is_revoked() { Err(bad_token()) } else { Ok(subscriber) }
    }

    /// Checks the token of a mail's unsubscribe link and, if `withdraws`, withdraws the user's consents to its template. Returns the
    /// template's title, unless it was deleted.
    pub async fn unsubscribe(&self, token: &str, withdraws: bool) -> Outcome<Option<String>> {
        let catalog = self.ledgers.catalog();
        let Some((app, user, Grant::Unsubscribe(template))) = tokens::verify(&catalog, token)
        else {
            return Err(bad_token());
        };

        if withdraws {
            self.ledgers
                .ask(&AppUser::new(app, &user)?, Ask::Withdraw(template, None, Origin::Mail))
                .await?;
        }
        Ok(catalog.by_id(template).map(|it| it.latest.title.clone()))
    }
}

impl LedgerClient {
    /// Looks up and checks the templates of a prompt. Each comes with a fixed answer if the user is not asked about it, because it is
    /// banned or has the title of an earlier one.
    fn offer<'a>(
        &self,
        app: &str,
        names: impl Iterator<Item = &'a str>,
    ) -> Outcome<Vec<(Arc<Template>, Option<Answer>)>> {
        let names = Vec::from_iter(names.take(PROMPT_MAX + 1));
        if !(1..=PROMPT_MAX).contains(&names.len()) {
            return Err(invalid(format_args!("A prompt has 1 to {PROMPT_MAX} templates.")));
        }

        let mut all: Vec<(Arc<Template>, Option<Answer>)> = Vec::new();
        for name in names {
            let template = self.template(app, name)?;
            if all.iter().any(|it| it.0.id == template.id) {
                return Err(invalid(format_args!("The prompt has the template '{name}' twice.")));
            }
            if all.iter().any(|it| it.0.latest.kind != template.latest.kind) {
                return Err(invalid("A prompt has either one-time or long-term templates."));
            }

            let is_double =
                all.iter().any(|it| it.1.is_none() && it.0.latest.title == template.latest.title);
            let answer = if template.is_banned() {
                Some(Answer::Ban)
            } else {
                is_double.then_some(Answer::Filter)
            };
            all.push((template, answer));
        }
        Ok(all)
    }

    /// Records a user's answers to a prompt in the ledger, and returns the result for each template. `key` is the idempotency key.
    pub(crate) async fn answer(
        &self,
        person: &AppUser,
        prompted: &Prompted,
        origin: Origin,
        key: Option<&[u8]>,
    ) -> Outcome<Results> {
        check_item(prompted.item.as_ref())?;
        let offered = self.offer(
            &person.app.name,
            prompted.accept.iter().chain(&prompted.reject).map(String::as_str),
        )?;
        let mut results = BTreeMap::from_iter(
            offered
                .iter()
                .filter_map(|(template, answer)| Some((template.name.clone(), (*answer)?))),
        );

        // A rejection is recorded also for a template with a fixed answer.
        let counts = |(template, answer): &&(Arc<Template>, Option<Answer>)| {
            answer.is_none() || prompted.reject.contains(&template.name)
        };
        let asked = Vec::from_iter(offered.iter().filter(counts).map(|it| &it.0));

        // The request's number includes the templates' ids, so a key that was used before a template was deleted counts anew.
        let ids = BTreeSet::from_iter(asked.iter().map(|it| it.id.to_be_bytes()));
        let number =
            ledger::digest(&[&self.key_or_random(key)?, Vec::from_iter(ids).as_flattened()]);
        if !asked.is_empty() {
            let templates =
                asked.iter().map(|it| (it.id, prompted.accept.contains(&it.name))).collect();
            let ask = Ask::Answer(Answers {
                templates,
                item: prompted.item.clone(),
                are_kept: prompted.always,
                origin,
            });

            let Reply::Accepted(accepted) =
                self.ask_as(person.app.id, &person.key, u64::from_be_bytes(number), ask).await?
            else {
                return Err(unexpected());
            };

            for (template, accepts) in asked.into_iter().zip(accepted) {
                results.entry(template.name.clone()).or_insert(accepts.into());
            }
        }
        Ok(Results { results })
    }
}

impl Subscriber {
    /// The name of its application.
    #[must_use]
    pub fn app(&self) -> &str {
        &self.person.app.name
    }

    /// Reads the user from the ledger. Returns the head, the messages that `reading` selects, and the unread count.
    async fn read(
        &self,
        reading: Reading,
    ) -> Outcome<(Head, Vec<(ledger::Id, ledger::Message)>, usize)> {
        match self.ledgers.ask(&self.person, Ask::Read(reading)).await? {
            Reply::Account { head, messages, unread, .. } => {
                Ok((*head.unwrap_or_default(), messages, unread))
            }
            _ => Err(unexpected()),
        }
    }

    fn template(&self, name: &str) -> Outcome<u32> {
        Ok(self.ledgers.template(&self.person.app.name, name)?.id)
    }

    /// The user's consents, remembered answers and waiting messages.
    pub async fn standing(&self) -> Outcome<Standing> {
        let (head, waiting, unread) = self.read(Reading::Standing).await?;
        let catalog = self.ledgers.catalog();
        let (consents, choices) = views::agreements(&catalog, &head);
        let app = self.person.app.name.clone();
        let user = self.person.user.clone();
        let waiting = views::all(waiting, |(id, message)| Upcoming::of(&catalog, id, message))?;
        Ok(Standing { app, user, enabled: !head.is_off, unread, consents, choices, waiting })
    }

    /// What a prompt has to ask. Commas separate the templates.
    pub async fn prompt(&self, templates: &str) -> Outcome<Prompt> {
        let offered = self.ledgers.offer(
            &self.person.app.name,
            templates.split(',').map(str::trim).filter(|it| !it.is_empty()),
        )?;
        let (head, ..) = self.read(Reading::Head).await?;
        let question = |(template, answer): (Arc<Template>, Option<Answer>)| Question {
            template: template.name.clone(),
            title: template.latest.title.clone(),
            kind: template.latest.kind,
            labels: template.latest.fields.iter().map(|it| it.label().to_owned()).collect(),
            answer: answer.or_else(|| {
                head.choices.iter().find(|it| it.0 == template.id).map(|it| it.1.into())
            }),
        };
        Ok(Prompt { enabled: !head.is_off, templates: offered.into_iter().map(question).collect() })
    }

    /// Records the answers to a prompt.
    pub async fn answer(&self, prompted: &Prompted, key: Option<&[u8]>) -> Outcome<Results> {
        self.ledgers.answer(&self.person, prompted, Origin::User, key).await
    }

    /// Withdraws the consents to a template, and cancels their waiting messages. An empty item names the consent without one.
    pub async fn withdraw(&self, template: &str, item: Option<String>) -> Outcome<Cancelled> {
        check_item(item.as_ref().filter(|it| !it.is_empty()))?;
        match self
            .ledgers
            .ask(&self.person, Ask::Withdraw(self.template(template)?, item, Origin::User))
            .await?
        {
            Reply::Counts(counts, _) => Ok(counts.into()),
            _ => Err(unexpected()),
        }
    }

    /// Forgets the remembered answer to a template.
    pub async fn forget(&self, template: &str) -> Outcome<()> {
        self.ledgers.ask(&self.person, Ask::Forget(self.template(template)?)).await.map(drop)
    }

    /// Sets the master switch.
    pub async fn switch(&self, is_on: bool) -> Outcome<()> {
        self.ledgers.ask(&self.person, Ask::Switch(is_on)).await.map(drop)
    }

    /// Cancels a waiting message.
    pub async fn cancel(&self, id: &str) -> Outcome<()> {
        self.ledgers.ask(&self.person, Ask::CancelOne(id_of(id)?)).await.map(drop)
    }

    /// The notices before a position, the newest first.
    pub async fn inbox(&self, before: Option<i64>, limit: usize) -> Outcome<Inbox> {
        self.notices(Reading::Before(before.unwrap_or(i64::MAX), limit)).await
    }

    /// A page of notices, in either direction.
    pub(crate) async fn notices(&self, reading: Reading) -> Outcome<Inbox> {
        let Reply::Account { messages, unread, has_more, .. } =
            self.ledgers.ask(&self.person, Ask::Read(reading)).await?
        else {
            return Err(unexpected());
        };

        let catalog = self.ledgers.catalog();
        let mut messages = messages.into_iter();
        let mut items = Vec::<Notice>::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES_MAX
            && let Some((id, message)) = messages.next()
        {
            let notice = Notice::of(&catalog, id, message)?;
            bytes += notice.as_ref().map_or(0, |it| {
                it.text.len()
                    + it.fields.iter().map(|it| it.label.len() + it.value.len()).sum::<usize>()
            });
            items.extend(notice);
        }

        let has_next_page = has_more || messages.len() > 0;
        Ok(Inbox {
            next: if has_next_page { items.last().map(|it| it.position) } else { None },
            items,
            unread,
        })
    }

    /// Marks the notices with these ids, and all up to the position `until`, as read. Returns how many are still unread.
    pub async fn mark_read(&self, ids: &[String], until: i64) -> Outcome<usize> {
        let ids = ids
            .iter()
            .map(|it| it.parse().map_err(|()| invalid("An id has 24 hexadecimal digits.")))
            .collect::<Outcome<_>>()?;
        match self.ledgers.ask(&self.person, Ask::MarkRead(ids, until)).await? {
            Reply::Account { unread, .. } => Ok(unread),
            _ => Err(unexpected()),
        }
    }
}
