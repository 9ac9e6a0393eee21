//! The notice that a channel delivers.

/// A sent message, with all that any channel needs.
#[derive(Clone, Default)]
pub struct Notice {
    /// The message's id: 24 hex digits. Receivers recognize a repetition by it.
    pub id: String,
    /// The application.
    pub app: String,
    /// The user's id in the application.
    pub user: String,
    /// The template's name.
    pub template: String,
    /// The template's version.
    pub version: u32,
    /// What the message is about.
    pub item: Option<String>,
    /// The template's title.
    pub title: String,
    /// The body. It may have several lines.
    pub text: String,
    /// The names and values of the fields.
    pub data: Vec<(String, String)>,
    /// What opens on a tap: a path or a URL.
    pub page: Option<String>,
    /// When the message reached the inbox, in milliseconds since 1970.
    pub sent_ms: i64,
    /// The user's mail address.
    pub email: Option<String>,
    /// The user's id at WeChat, if it differs from `user`.
    pub openid: Option<String>,
    /// The template's id at WeChat.
    pub wechat_id: Option<String>,
    /// The URL-safe end of the link that withdraws the consent.
    pub unsubscribe_token: String,
}

impl std::fmt::Debug for Notice {
    /// Leaves out the token and the personal data.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Notice")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Whether a notice's page is a whole URL rather than a path.
pub(crate) fn is_url(page: &str) -> bool {
    let scheme = page.split_once("://").map_or("", |(scheme, _)| scheme);
    scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https")
}
