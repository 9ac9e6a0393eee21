//! Shows whose messages wait, before a command drops them. The counts are those of `walser backlog`.
//!
//! Such a command goes on only after a yes at its prompt, or with `--yes`.

use std::time::Duration;

use insight::backlog::ViewQuery;
use insight::request::InsightRequest;
use insight::{Backlog, Listing};
use serde::de::DeserializeOwned;

use super::recover::Node;
use crate::cli::Consent;
use crate::cli::preview::LossConsent;
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output::{self, thousands};

/// A node that hangs must not hold up the command that repairs it.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const READERS_MAX: usize = 100_000;
const LINES_MAX: usize = 20;

/// Asks for a view that only adds to a command's output. `None` if the broker lacks it, refuses it or takes too long.
pub(super) async fn ask<T: DeserializeOwned>(
    remote: &Remote,
    request: impl gateway::admin::AdminRequest,
) -> Option<T> {
    ask_or_doubt(remote, request).await.flatten()
}

/// Like [`ask`], but the outer `None` means that the broker has the view and does not show it.
#[env::boxed(?Send)]
pub(super) async fn ask_or_doubt<T: DeserializeOwned>(
    remote: &Remote,
    request: impl gateway::admin::AdminRequest,
) -> Option<Option<T>> {
    let asking = async {
        // A command reports a broker that it cannot reach when it sends its own request.
        let Ok(node) = Node::reach(remote).await else { return Some(None) };
        node.administer_if_walser(request).await.ok()
    };
    env::clock::timeout(ANSWER_WITHIN, asking).await.unwrap_or_else(|| {
        eprintln!(
            "warning: a node does not answer in time, so the affected consumers and users are not listed"
        );
        None
    })
}

/// The backlogs of the consumers that the user may see, the longest first.
#[derive(Default)]
pub(super) struct Backlogs {
    pub(super) items: Vec<Backlog>,
    /// A node has not answered, so further consumers may have messages.
    is_incomplete: bool,
}

impl From<Option<Vec<Backlog>>> for Backlogs {
    /// `None` stands for backlogs that are not known.
    fn from(items: Option<Vec<Backlog>>) -> Backlogs {
        Backlogs { is_incomplete: items.is_none(), items: items.unwrap_or_default() }
    }
}

/// Asks whether a command may drop the messages that it has listed, unless it has `--yes` or changes nothing.
pub(super) fn confirm_loss(consent: LossConsent) -> Result<(), Failure> {
    let LossConsent { yes, dry_run } = consent;
    super::has_consent(&Consent { yes, dry_run }, "go on?").map(drop)
}

impl Backlogs {
    async fn list(remote: &Remote, wanted: ViewQuery) -> Backlogs {
        let request = InsightRequest::Backlog(ViewQuery { limit: Some(READERS_MAX), ..wanted });
        let listing = match ask_or_doubt::<Listing<Backlog>>(remote, request).await {
            Some(Some(listing)) => listing,
            Some(None) => return Backlogs::default(),
            None => return None.into(),
        };
        let is_incomplete = !listing.missing_nodes.is_empty();
        if is_incomplete {
            eprintln!("warning: a node does not answer, so some consumers may not be listed");
        }
        Backlogs { items: listing.items, is_incomplete }
    }

    pub(super) async fn all(remote: &Remote) -> Backlogs {
        Backlogs::list(remote, ViewQuery::default()).await
    }

    pub(super) async fn of_topic(remote: &Remote, topic: &str) -> Backlogs {
        Backlogs::list(remote, ViewQuery { topic: Some(topic.to_owned()), ..ViewQuery::default() })
            .await
    }

    /// The backlogs of the consumer `name` of this `kind`, in all its topics. The kind `group` also matches share groups.
    pub(super) async fn named(remote: &Remote, kind: &str, name: &str) -> Backlogs {
        let similar =
            Backlogs::list(remote, ViewQuery { q: name.to_owned(), ..ViewQuery::default() }).await;
        similar.filter(|it| it.reader == name && it.kind.ends_with(kind))
    }

    pub(super) fn filter(mut self, is_wanted: impl FnMut(&Backlog) -> bool) -> Backlogs {
        self.items.retain(is_wanted);
        self
    }

    /// Leaves out the consumers that have no waiting, in-flight or delayed messages.
    pub(super) fn with_messages(self) -> Backlogs {
        self.filter(|it| it.waiting != Some(0) || it.in_flight > Some(0) || it.delayed > 0)
    }

    /// Whether a consumer has messages, or may have some.
    pub(super) fn may_have_messages(self) -> bool {
        self.is_incomplete || !self.with_messages().items.is_empty()
    }

    /// A line for each reader, up to a limit.
    pub(super) fn lines(&self) -> Vec<String> {
        shortened(Vec::from_iter(self.items.iter().map(line)))
    }

    /// Prints the readers below a heading. If any of them has messages, the command needs consent.
    pub(super) fn confirm(self, heading: &str, consent: LossConsent) -> Result<(), Failure> {
        self.warn(heading);
        if self.may_have_messages() { confirm_loss(consent) } else { Ok(()) }
    }

    /// Prints the readers below a heading, if there are any.
    pub(super) fn warn(&self, heading: &str) {
        warn(heading, Vec::from_iter(self.items.iter().map(line)));
    }
}

/// Prints lines below a heading, if there are any.
pub(super) fn warn(heading: &str, lines: Vec<String>) {
    if !lines.is_empty() {
        eprintln!("warning: {}:", output::harmless(heading));
    }
    for line in shortened(lines) {
        eprintln!("  {}", output::harmless(&line));
    }
}

/// Returns `is_dry_run`, and first prints that nothing was changed if it is true. Commands call it after their warnings, to decide
/// whether to end there.
pub(super) fn ends_as_dry_run(is_dry_run: bool) -> bool {
    if is_dry_run {
        eprintln!("nothing was changed: --dry-run");
    }
    is_dry_run
}

/// Keeps the first [`LINES_MAX`] lines, and counts the rest in a last line.
fn shortened(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LINES_MAX {
        let more = lines.split_off(LINES_MAX).len();
        lines.push(format!("and {more} more"));
    }
    lines
}

/// Describes one backlog, such as `queue 'invoices' on topic invoices: 12 waiting, 1 in flight, 2 connected`.
fn line(backlog: &Backlog) -> String {
    let mut counts = vec![match backlog.waiting {
        Some(count) if backlog.estimated => {
            format!("up to {} waiting", thousands(count.unsigned_abs()))
        }
        Some(count) => format!("{} waiting", thousands(count.unsigned_abs())),
        None => "an unknown number waiting".to_owned(),
    }];
    for (count, what) in
        [(backlog.in_flight.unwrap_or(0), "in flight"), (backlog.delayed, "delayed")]
    {
        counts.extend((count > 0).then(|| format!("{} {what}", thousands(count.unsigned_abs()))));
    }
    counts.extend(backlog.consumers.map(|count| format!("{count} connected")));

    let topic =
        backlog.topic.as_ref().map(|topic| format!(" on topic {topic}")).unwrap_or_default();
    format!(
        "{} '{}'{topic}: {}",
        backlog.kind,
        output::harmless(&backlog.reader),
        counts.join(", ")
    )
}
