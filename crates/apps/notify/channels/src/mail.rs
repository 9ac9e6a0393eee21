//! Submits a notice to one SMTP relay, on a connection of its own.
//!
//! Only a permanent rejection of the recipient or of the text fails a delivery. Any other rejection
//! is about the relay or about its settings, which an operator can repair before the next retry.

mod compose;
mod relay;

use lettre::transport::smtp::Error;
use lettre::transport::smtp::commands::{self, Data, Rcpt};
use lettre::transport::smtp::response::Response;

use self::compose::MailSettings;
pub use self::compose::check_address;
use self::relay::{Relay, describe_error};
use crate::limits::LINGER;
use crate::notice::Notice;
use crate::outcome::{AttemptOutcome, Verdict, root_cause};
use crate::profile::KindDefaults;
use crate::table::ChannelTable;

/// The relay wants a login or TLS first. Some say so only when they see the recipient.
const LOGIN_REQUIRED: u16 = 530;

pub(crate) struct Mail {
    relay: Relay,
    settings: MailSettings,
}

impl Mail {
    pub(crate) const DEFAULTS: KindDefaults = KindDefaults {
        keys: &["tls", "user", "password", "from", "public_url", "page_url"],
        parallel: 4,
        timeout: "30s",
        retries: &["1m", "5m", "15m", "1h", "4h", "8h", "12h"],
    };

    pub(crate) fn from_table(table: &ChannelTable<'_>) -> Result<Mail, String> {
        Ok(Mail {
            relay: Relay::from_table(table)?,
            settings: MailSettings::from_table(table)?,
        })
    }

    /// Tries once to submit a notice to the relay. `Err` is an attempt that ended before the relay
    /// accepted the mail.
    ///
    /// It sets `on_timeout` to the outcome before it closes the session, so that a slow close
    /// changes nothing.
    pub(crate) async fn attempt(
        &self,
        notice: &Notice,
        on_timeout: &mut AttemptOutcome,
    ) -> Result<AttemptOutcome, AttemptOutcome> {
        let (to, text) = self
            .settings
            .compose(notice)
            .map_err(|reason| AttemptOutcome::new(Verdict::Failed, reason))?;
        let from = &self.settings.from.email;
        let mut smtp = self
            .relay
            .connect(from.domain())
            .await
            .map_err(AttemptOutcome::retry)?;
        let secrets = [self.relay.password(), &notice.unsubscribe_token];
        // `expected` is the first digit of the SMTP reply code.
        let expect_reply = |step, reply, expected, if_permanent| {
            check_reply(step, reply, expected, if_permanent, &secrets)
        };
        let submitted = async {
            let sender = commands::Mail::new(Some(from.clone()), Vec::new());
            expect_reply("sender", smtp.command(sender).await, 2, Verdict::RETRY)?;
            expect_reply(
                "recipient",
                smtp.command(Rcpt::new(to, Vec::new())).await,
                2,
                Verdict::Failed,
            )?;
            expect_reply("data", smtp.command(Data).await, 3, Verdict::Failed)?;
            let code = expect_reply("data", smtp.message(&text).await, 2, Verdict::Failed)?;
            Ok(AttemptOutcome::new(
                Verdict::Delivered,
                format!("SMTP {code}"),
            ))
        };

        let submitted = submitted.await;
        let (Ok(outcome) | Err(outcome)) = &submitted;
        on_timeout.clone_from(outcome);
        env::clock::timeout(LINGER, smtp.abort()).await;
        submitted
    }
}

/// Checks the SMTP relay's reply to one command. Returns its code if the first digit is `expected`,
/// or else the outcome that ends the attempt.
///
/// A permanent error gets the verdict `if_permanent`, unless it is about the relay's settings,
/// which an operator can repair before a retry. `secrets` are hidden in the result.
fn check_reply(
    step: &str,
    reply: Result<Response, Error>,
    expected: u16,
    if_permanent: Verdict,
    secrets: &[&str],
) -> Result<u16, AttemptOutcome> {
    match reply.map(|response| u16::from(response.code())) {
        Ok(code) if code / 100 == expected => Ok(code),
        Ok(code) => Err(AttemptOutcome::retry(format!(
            "{step}: SMTP {code} is out of turn"
        ))),
        Err(error) => {
            let is_final = error.is_permanent()
                && error.status().map(u16::from) != Some(LOGIN_REQUIRED)
                && !(step == "recipient" && is_about_sender(&root_cause(&error)));
            let verdict = if is_final {
                if_permanent
            } else {
                Verdict::RETRY
            };
            Err(AttemptOutcome::new(
                verdict,
                describe_error(step, &error, secrets),
            ))
        }
    }
}

/// Whether the SMTP rejection of a recipient is really about the client or the sender. Postfix
/// reports those only when it sees the recipient.
fn is_about_sender(text: &str) -> bool {
    let text = text.trim_start().to_ascii_lowercase();
    // RFC 3463 has these codes for the relay's policy and for the sender's address.
    ["5.7.", "5.1.7", "5.1.8"]
        .iter()
        .any(|prefix| text.starts_with(prefix))
        || [
            "sender address rejected",
            "helo command rejected",
            "client host",
        ]
        .iter()
        .any(|phrase| text.contains(phrase))
}

#[cfg(test)]
mod tests;
