//! What an end user can do. A token names the application and the user, and no operation takes
//! another.

use crate::agent::NotifyAgent;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use broker::access::{Action, Login, NOTIFY_APP_ACL_PREFIX, Resource, principal_of};
use gateway::Kind;
use ledger::{Answers, Origin, ReadSelection, Reply, UserOperation, UserProfile};
use templates::Template;

use crate::driver::client::{AppUser, LedgerClient, unexpected_reply};
use crate::failure::{ErrorReason, NotifyError, NotifyResult, invalid};
use crate::input::{Prompted, check_item};
use crate::sending::parse_message_id;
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
    pub(crate) app_user: AppUser,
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
    /// Whether the end user's token is void: the user was erased, or the broker user who issued it
    /// has lost the credentials or permissions to do so.
    pub(crate) fn is_revoked(&self) -> bool {
        let policy = self.ledgers.remote.guard.policy();
        let has_lost_issuer = match &self.issuer {
            Issuer::Login(login, address) => {
                login.check(&policy).is_err() || !self.may_issue(login, *address)
            }
            Issuer::Anonymous => false,
            // An old token does not name its issuer, so it is void as soon as any broker user has
            // been deleted.
            Issuer::Unknown => !policy.deletions().is_empty(),
        };
        has_lost_issuer || self.is_erased()
    }

    /// Whether the broker user `login`, connecting from `address`, still has the permissions to
    /// issue tokens for this application's end users. That takes read and write, unless
    /// authorization is off.
    fn may_issue(&self, login: &Login, address: std::net::IpAddr) -> bool {
        let guard = &self.ledgers.remote.guard;
        let (principal, acl_name) = (
            principal_of(login.user()),
            format!("{NOTIFY_APP_ACL_PREFIX}{}", self.app_user.app.name),
        );
        let is_allowed = |action| {
            guard.permits_principal((&principal, address), action, Resource::topic(&acl_name))
        };
        guard.is_auth_disabled() || (is_allowed(Action::Read) && is_allowed(Action::Write))
    }

    /// Whether the user was erased after the token was made.
    fn is_erased(&self) -> bool {
        self.ledgers.catalog().erased_at(&tokens::erasure_tag(
            &self.app_user.app,
            &self.app_user.user,
        )) > self.erased_at
    }
}

fn bad_token() -> NotifyError {
    ErrorReason::BadToken.into_error(
        Kind::Denied,
        "The token is wrong, or has ended. The application's server gives a new one.",
    )
}

impl NotifyAgent {
    /// Authenticates an end user by a token. Fails if the token is forged, has expired or was
    /// revoked, or if the user was erased since.
    pub fn authenticate_subscriber(&self, token: &str) -> NotifyResult<Subscriber> {
        let (app, user, grant) =
            tokens::verify(&self.ledgers.catalog(), token).ok_or_else(bad_token)?;
        let (epoch, expires, erased_at, issuer) = match grant {
            Grant::User { epoch, expires } => (epoch, expires, None, Issuer::Unknown),
            Grant::AfterErasure {
                epoch,
                expires,
                erased_at,
            } => (epoch, expires, Some(erased_at), Issuer::Unknown),
            Grant::Issued {
                epoch,
                expires,
                erased_at,
                login: None,
            } => (epoch, expires, erased_at, Issuer::Anonymous),
            Grant::Issued {
                epoch,
                expires,
                erased_at,
                login: Some(sealed),
            } => {
                let (login, address) = tokens::unseal(&app, &sealed).ok_or_else(bad_token)?;
                (epoch, expires, erased_at, Issuer::Login(login, address))
            }
            // The token of a mail's unsubscribe link allows nothing else.
            Grant::Unsubscribe(_) => return Err(bad_token()),
        };
        // Revoking all tokens of an application raises its token epoch.
        if epoch != app.token_epoch || self.ledgers.remote.now_ms() >= expires {
            return Err(bad_token());
        }

        let subscriber = Subscriber {
            ledgers: self.ledgers.clone(),
            app_user: AppUser::new(app, &user)?,
            expires,
            erased_at,
            issuer,
        };
        if subscriber.is_revoked() {
            Err(bad_token())
        } else {
            Ok(subscriber)
        }
    }

    /// Checks the token of a mail's unsubscribe link, and changes nothing. Returns the title of its
    /// template, unless that was deleted.
    pub fn unsubscribe_title(&self, token: &str) -> NotifyResult<Option<String>> {
        let catalog = self.ledgers.catalog();
        let Some((_, _, Grant::Unsubscribe(template))) = tokens::verify(&catalog, token) else {
            return Err(bad_token());
        };
        Ok(catalog
            .by_id(template)
            .map(|template| template.latest.title.clone()))
    }

    /// Checks the token of a mail's unsubscribe link, and withdraws the user's consents to its
    /// template. Returns the template's title, unless it was deleted.
    pub async fn unsubscribe(&self, token: &str) -> NotifyResult<Option<String>> {
        let catalog = self.ledgers.catalog();
        let Some((app, user, Grant::Unsubscribe(template))) = tokens::verify(&catalog, token)
        else {
            return Err(bad_token());
        };

        self.ledgers
            .call_user(
                &AppUser::new(app, &user)?,
                UserOperation::Withdraw(template, None, Origin::Mail),
            )
            .await?;
        Ok(catalog
            .by_id(template)
            .map(|template| template.latest.title.clone()))
    }
}

impl LedgerClient {
    /// Looks up and checks the notification templates that a consent prompt offers to a user.
    ///
    /// Each comes with `None` if the user is to be asked. Otherwise it has a fixed result: `Ban`
    /// for a banned template, and `Filter` for one with the same title as an earlier one.
    fn resolve_prompt<'a>(
        &self,
        app: &str,
        names: impl Iterator<Item = &'a str>,
    ) -> NotifyResult<Vec<(Arc<Template>, Option<Answer>)>> {
        // Take one more than the limit, to notice a list that is too long.
        let names = Vec::from_iter(names.take(PROMPT_MAX + 1));
        if !(1..=PROMPT_MAX).contains(&names.len()) {
            return Err(invalid(format_args!(
                "A prompt has 1 to {PROMPT_MAX} templates."
            )));
        }

        let mut templates: Vec<(Arc<Template>, Option<Answer>)> = Vec::new();
        for name in names {
            let template = self.template(app, name)?;
            if templates.iter().any(|(other, _)| other.id == template.id) {
                return Err(invalid(format_args!(
                    "The prompt has the template '{name}' twice."
                )));
            }
            if templates
                .iter()
                .any(|(other, _)| other.latest.kind != template.latest.kind)
            {
                return Err(invalid(
                    "A prompt has either one-time or long-term templates.",
                ));
            }

            let has_duplicate_title = templates.iter().any(|(other, answer)| {
                answer.is_none() && other.latest.title == template.latest.title
            });
            let answer = if template.is_banned() {
                Some(Answer::Ban)
            } else {
                has_duplicate_title.then_some(Answer::Filter)
            };
            templates.push((template, answer));
        }
        Ok(templates)
    }

    /// Records a user's answers to a consent prompt, and returns the result for each template. A
    /// banned or duplicate template has a fixed result. `key` is the idempotency key.
    pub(crate) async fn record_answers(
        &self,
        app_user: &AppUser,
        answers: &Prompted,
        origin: Origin,
        key: Option<&[u8]>,
    ) -> NotifyResult<Results> {
        check_item(answers.item.as_ref())?;
        let offered = self.resolve_prompt(
            &app_user.app.name,
            answers
                .accept
                .iter()
                .chain(&answers.reject)
                .map(String::as_str),
        )?;
        let mut results = BTreeMap::from_iter(
            offered
                .iter()
                .filter_map(|(template, answer)| Some((template.name.clone(), (*answer)?))),
        );

        // A rejection is recorded also for a template with a fixed answer.
        let is_recorded = |(template, answer): &&(Arc<Template>, Option<Answer>)| {
            answer.is_none() || answers.reject.contains(&template.name)
        };
        let to_record = Vec::from_iter(
            offered
                .iter()
                .filter(is_recorded)
                .map(|(template, _)| template),
        );

        // The request id includes the templates' ids, so a key that was used before a template was
        // deleted counts anew.
        let ids = BTreeSet::from_iter(to_record.iter().map(|template| template.id.to_be_bytes()));
        let request_id = ledger::digest(&[
            &self.key_or_random(key)?,
            Vec::from_iter(ids).as_flattened(),
        ]);
        if !to_record.is_empty() {
            let templates = to_record
                .iter()
                .map(|template| (template.id, answers.accept.contains(&template.name)))
                .collect();
            let operation = UserOperation::RecordAnswers(Answers {
                templates,
                item: answers.item.clone(),
                are_saved: answers.always,
                origin,
            });

            let Reply::Accepted(accepted) = self
                .call_user_with_id(
                    app_user.app.id,
                    &app_user.key,
                    u64::from_be_bytes(request_id),
                    operation,
                )
                .await?
            else {
                return Err(unexpected_reply());
            };

            for (template, accepts) in to_record.into_iter().zip(accepted) {
                results
                    .entry(template.name.clone())
                    .or_insert(accepts.into());
            }
        }
        Ok(Results { results })
    }
}

impl Subscriber {
    /// The name of its application.
    #[must_use]
    pub fn app(&self) -> &str {
        &self.app_user.app.name
    }

    /// Reads the user's state from its partition's leader. Returns the profile, the messages that
    /// `selection` asks for, and the unread count.
    async fn read_user(
        &self,
        selection: ReadSelection,
    ) -> NotifyResult<(
        UserProfile,
        Vec<(ledger::MessageId, ledger::Message)>,
        usize,
    )> {
        match self
            .ledgers
            .call_user(&self.app_user, UserOperation::Read(selection))
            .await?
        {
            Reply::User {
                profile,
                messages,
                unread,
                ..
            } => Ok((*profile.unwrap_or_default(), messages, unread)),
            _ => Err(unexpected_reply()),
        }
    }

    fn template_id(&self, name: &str) -> NotifyResult<u32> {
        Ok(self.ledgers.template(&self.app_user.app.name, name)?.id)
    }

    /// Returns the end user's notification settings: consents, saved answers to consent prompts,
    /// scheduled messages and the unread count.
    pub async fn overview(&self) -> NotifyResult<Standing> {
        let (profile, waiting, unread) = self.read_user(ReadSelection::ProfileAndWaiting).await?;
        let catalog = self.ledgers.catalog();
        let (consents, choices) = views::consents_and_choices(&catalog, &profile);
        let app = self.app_user.app.name.clone();
        let user = self.app_user.user.clone();
        let waiting = views::to_views(waiting, |(id, message)| {
            Upcoming::from_stored(&catalog, id, message)
        })?;
        Ok(Standing {
            app,
            user,
            enabled: !profile.is_disabled,
            unread,
            consents,
            choices,
            waiting,
        })
    }

    /// Builds the questions of a consent prompt for `templates`, whose names commas separate. A
    /// question has its answer already if the user has saved one, or cannot be asked.
    pub async fn prompt(&self, templates: &str) -> NotifyResult<Prompt> {
        let offered = self.ledgers.resolve_prompt(
            &self.app_user.app.name,
            templates
                .split(',')
                .map(str::trim)
                .filter(|name| !name.is_empty()),
        )?;
        let (profile, ..) = self.read_user(ReadSelection::Profile).await?;
        let question = |(template, answer): (Arc<Template>, Option<Answer>)| Question {
            template: template.name.clone(),
            title: template.latest.title.clone(),
            kind: template.latest.kind,
            labels: template
                .latest
                .fields
                .iter()
                .map(|field| field.label().to_owned())
                .collect(),
            answer: answer.or_else(|| {
                profile
                    .saved_answers
                    .iter()
                    .find(|&&(id, _)| id == template.id)
                    .map(|&(_, accepts)| accepts.into())
            }),
        };
        Ok(Prompt {
            enabled: !profile.is_disabled,
            templates: offered.into_iter().map(question).collect(),
        })
    }

    /// Records the answers to a prompt.
    pub async fn record_answers(
        &self,
        prompted: &Prompted,
        key: Option<&[u8]>,
    ) -> NotifyResult<Results> {
        self.ledgers
            .record_answers(&self.app_user, prompted, Origin::User, key)
            .await
    }

    /// Withdraws the end user's consents to a notification template, and cancels their scheduled
    /// messages.
    ///
    /// A consent can be for one `item`, such as a course. `None` withdraws all, and an empty item
    /// the consent that has no item.
    pub async fn withdraw(&self, template: &str, item: Option<String>) -> NotifyResult<Cancelled> {
        check_item(item.as_ref().filter(|item| !item.is_empty()))?;
        match self
            .ledgers
            .call_user(
                &self.app_user,
                UserOperation::Withdraw(self.template_id(template)?, item, Origin::User),
            )
            .await?
        {
            Reply::Counts(counts, _) => Ok(counts.into()),
            _ => Err(unexpected_reply()),
        }
    }

    /// Forgets the remembered answer to a template.
    pub async fn forget_saved_answer(&self, template: &str) -> NotifyResult<()> {
        self.ledgers
            .call_user(
                &self.app_user,
                UserOperation::ForgetAnswer(self.template_id(template)?),
            )
            .await
            .map(drop)
    }

    /// Sets the master switch.
    pub async fn set_enabled(&self, is_on: bool) -> NotifyResult<()> {
        self.ledgers
            .call_user(&self.app_user, UserOperation::SetEnabled(is_on))
            .await
            .map(drop)
    }

    /// Cancels a waiting message.
    pub async fn cancel(&self, id: &str) -> NotifyResult<()> {
        self.ledgers
            .call_user(
                &self.app_user,
                UserOperation::CancelOne(parse_message_id(id)?),
            )
            .await
            .map(drop)
    }

    /// The notices before a position, the newest first.
    pub async fn inbox(&self, before: Option<i64>, limit: usize) -> NotifyResult<Inbox> {
        self.read_inbox(ReadSelection::InboxBefore(
            before.unwrap_or(i64::MAX),
            limit,
        ))
        .await
    }

    /// Reads and renders a page of the user's inbox, before or after a position. The page ends
    /// early once its texts pass `PAGE_BYTES_MAX`.
    pub(crate) async fn read_inbox(&self, selection: ReadSelection) -> NotifyResult<Inbox> {
        let Reply::User {
            messages,
            unread,
            has_more,
            ..
        } = self
            .ledgers
            .call_user(&self.app_user, UserOperation::Read(selection))
            .await?
        else {
            return Err(unexpected_reply());
        };

        let catalog = self.ledgers.catalog();
        let mut messages = messages.into_iter();
        let mut items = Vec::<Notice>::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES_MAX
            && let Some((id, message)) = messages.next()
        {
            let notice = Notice::from_stored(&catalog, id, message)?;
            bytes += notice.as_ref().map_or(0, |notice| {
                notice.text.len()
                    + notice
                        .fields
                        .iter()
                        .map(|field| field.label.len() + field.value.len())
                        .sum::<usize>()
            });
            items.extend(notice);
        }

        let has_next_page = has_more || messages.len() > 0;
        Ok(Inbox {
            next: if has_next_page {
                items.last().map(|notice| notice.position)
            } else {
                None
            },
            items,
            unread,
        })
    }

    /// Marks the user's notifications with these ids as read, and also all up to the inbox position
    /// `until`. Returns how many are still unread.
    pub async fn mark_read(&self, ids: &[String], until: i64) -> NotifyResult<usize> {
        let ids = ids
            .iter()
            .map(|id| {
                id.parse()
                    .map_err(|()| invalid("An id has 24 hexadecimal digits."))
            })
            .collect::<NotifyResult<_>>()?;
        match self
            .ledgers
            .call_user(&self.app_user, UserOperation::MarkRead(ids, until))
            .await?
        {
            Reply::User { unread, .. } => Ok(unread),
            _ => Err(unexpected_reply()),
        }
    }
}
