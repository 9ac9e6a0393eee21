//! Writes the headers and the text of a mail. The result is ASCII, and the same in every attempt.

use std::time::{Duration, UNIX_EPOCH};

use lettre::address::Envelope;
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::{Address, Message};

use crate::limits::ADDRESS_BYTES_MAX;
use crate::notice::{Notice, is_url};
use crate::table::ChannelTable;

/// What all mails of a channel share.
pub(super) struct MailSettings {
    pub(super) from: Mailbox,
    public_url: String,
    page_url: Option<String>,
}

impl MailSettings {
    /// Reads the sender and the base URLs of links from a mail channel's settings. An error is a
    /// text for the operator.
    pub(super) fn from_table(table: &ChannelTable<'_>) -> Result<MailSettings, String> {
        const SENDER: &str = "the sender, as in \"School <no-reply@school.example>\"";
        let from = Some(table.required_string("from", SENDER)?)
            .filter(|from| !from.contains(char::is_control))
            .and_then(|from| from.parse::<Mailbox>().ok())
            .filter(|from| check_address(from.email.as_ref()).is_ok())
            .ok_or_else(|| {
                format!("from must be {SENDER}; a name with punctuation needs double quotes")
            })?;

        let public_url =
            table.base_url("public_url", "the URL at which users reach the HTTP port")?;
        let page_url = table
            .string("page_url")?
            .map(|_| table.base_url("page_url", "the base of pages"));
        Ok(MailSettings {
            from,
            public_url,
            page_url: page_url.transpose()?,
        })
    }

    /// Composes the mail for a notice, with a one-click unsubscribe link. Returns the recipient and
    /// the mail's bytes, which are the same in every attempt.
    pub(super) fn compose(&self, notice: &Notice) -> Result<(Address, Vec<u8>), String> {
        let to = parse_address(
            notice
                .email
                .as_deref()
                .ok_or("the user has no mail address")?,
        )?;
        let unsubscribe = format!(
            "{}/api/v1/notify/unsubscribe/{}",
            self.public_url, notice.unsubscribe_token
        );
        let page = self
            .page_link(notice)
            .map(|page| format!("\n\n{page}"))
            .unwrap_or_default();
        let text = format!(
            "{}{page}\n\n-- \nUnsubscribe: {unsubscribe}\n",
            notice.text.trim_end()
        );
        let header = |name, value: &str| {
            HeaderValue::new(HeaderName::new_from_ascii_str(name), value.to_owned())
        };
        let build_error = |error| format!("cannot write the mail: {error}");
        let envelope = Envelope::new(Some(self.from.email.clone()), vec![to.clone()]);
        let mail = Message::builder()
            .envelope(envelope.map_err(build_error)?)
            .from(self.from.clone())
            .to(to.clone().into())
            .subject(notice.title.replace(char::is_control, " "))
            .date(UNIX_EPOCH + Duration::from_millis(notice.sent_ms.try_into().unwrap_or(0)))
            .message_id(Some(format!(
                "<{}@{}>",
                notice.id,
                self.from.email.domain()
            )))
            .raw_header(header("List-Unsubscribe", &format!("<{unsubscribe}>")))
            .raw_header(header(
                "List-Unsubscribe-Post",
                "List-Unsubscribe=One-Click",
            ))
            // Out-of-office programs do not answer such a mail (RFC 3834).
            .raw_header(header("Auto-Submitted", "auto-generated"))
            .header(ContentType::TEXT_PLAIN)
            .body(text.replace("\r\n", "\n").replace('\r', "\n"));
        Ok((to, mail.map_err(build_error)?.formatted()))
    }

    /// The URL of the notice's page. `None` if it has no page, or only a path while `page_url` is
    /// not set.
    fn page_link(&self, notice: &Notice) -> Option<String> {
        match notice.page.as_deref()? {
            url if is_url(url) => Some(url.to_owned()),
            path => Some(format!(
                "{}/{}",
                self.page_url.as_ref()?,
                path.trim_start_matches('/')
            )),
        }
    }
}

/// Checks that `email` is one plain address in ASCII, without a name, quotes or comments.
pub fn check_address(email: &str) -> Result<(), String> {
    parse_address(email).map(drop)
}

/// Parses one plain mail address in ASCII, without a name, quotes or comments.
fn parse_address(email: &str) -> Result<Address, String> {
    let is_dotted = |text: &str, symbols: &[u8]| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || symbols.contains(&byte);
        text.split('.')
            .all(|part| !part.is_empty() && part.bytes().all(is_allowed))
    };
    let is_plain = email.len() <= ADDRESS_BYTES_MAX
        && email.split_once('@').is_some_and(|(user, domain)| {
            is_dotted(user, b"!#$%&'*+-/=?^_`{|}~") && is_dotted(domain, b"-")
        });
    is_plain.then(|| email.parse().ok()).flatten().ok_or_else(|| {
        format!("a mail address looks like ada@school.example: one address without a name, of up to {ADDRESS_BYTES_MAX} ASCII characters")
    })
}
