//! Shows whose messages wait, before a command drops them. The counts are those of
//! `walser backlog`.
//!
//! Such a command goes on only after a yes at its prompt, or with `--yes`.

use std::time::Duration;

use insight::backlog::ViewQuery;
use insight::request::InsightRequest;
use insight::{Backlog, Listing};
use serde::de::DeserializeOwned;

use super::recover::NodeClient;
use crate::cli::Consent;
use crate::cli::connection::ConnectionArgs;
use crate::cli::loss_consent::LossConsent;
use crate::failure::Failure;
use crate::output::{self, format_count};

/// A node that hangs must not hold up the command that repairs it.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);
const CONSUMERS_MAX: usize = 100_000;
const LINES_MAX: usize = 20;

/// The result of an admin request that only adds warnings to a command's output.
pub(super) enum OptionalView<T> {
    Available(T),
    /// The broker is not Walser, or cannot be reached.
    Unsupported,
    /// The broker has the view, but has rejected the request or taken too long.
    Unknown,
}

impl<T> OptionalView<T> {
    pub(super) fn into_option(self) -> Option<T> {
        match self {
            OptionalView::Available(view) => Some(view),
            OptionalView::Unsupported | OptionalView::Unknown => None,
        }
    }
}

/// Fetches a view that only adds to a command's output. `None` if the broker lacks it, rejects the
/// request or takes too long.
pub(super) async fn try_fetch_view<T: DeserializeOwned>(
    connection: &ConnectionArgs,
    request: impl gateway::admin::AdminRequest,
) -> Option<T> {
    fetch_optional_view(connection, request).await.into_option()
}

/// Sends an admin request whose response only adds warnings to a command's output. It never fails
/// the command, and waits only briefly, because a node that hangs must not hold up the command that
/// repairs it.
#[env::boxed(?Send)]
pub(super) async fn fetch_optional_view<T: DeserializeOwned>(
    connection: &ConnectionArgs,
    request: impl gateway::admin::AdminRequest,
) -> OptionalView<T> {
    let fetch = async {
        // A command reports a broker that it cannot reach when it sends its own request.
        let Ok(node) = NodeClient::connect(connection).await else {
            return OptionalView::Unsupported;
        };
        match node.call_admin_if_walser(request).await {
            Ok(Some(view)) => OptionalView::Available(view),
            Ok(None) => OptionalView::Unsupported,
            Err(_) => OptionalView::Unknown,
        }
    };
    env::clock::timeout(VIEW_TIMEOUT, fetch).await.unwrap_or_else(|| {
        eprintln!(
            "warning: a node does not answer in time, so the affected consumers and users are not listed"
        );
        OptionalView::Unknown
    })
}

/// The backlogs of the consumers that the user may see, the longest first.
#[derive(Default)]
pub(super) struct Backlogs {
    pub(super) items: Vec<Backlog>,
    /// A node has not responded, so further consumers may have messages.
    is_incomplete: bool,
}

impl From<Option<Vec<Backlog>>> for Backlogs {
    /// `None` stands for backlogs that are not known.
    fn from(items: Option<Vec<Backlog>>) -> Backlogs {
        Backlogs {
            is_incomplete: items.is_none(),
            items: items.unwrap_or_default(),
        }
    }
}

/// Asks whether a command may drop the messages that it has listed, unless it has `--yes` or
/// changes nothing.
pub(super) fn confirm_loss(consent: LossConsent) -> Result<(), Failure> {
    let LossConsent { yes, dry_run } = consent;
    super::confirm_change(&Consent { yes, dry_run }, "go on?").map(drop)
}

impl Backlogs {
    /// Fetches the consumers' backlogs that match `query`. A broker without this view gives an
    /// empty list. If the broker does not tell, or some node does not respond, the list is marked
    /// as incomplete.
    async fn fetch(connection: &ConnectionArgs, query: ViewQuery) -> Backlogs {
        let request = InsightRequest::Backlog(ViewQuery {
            limit: Some(CONSUMERS_MAX),
            ..query
        });
        let listing = match fetch_optional_view::<Listing<Backlog>>(connection, request).await {
            OptionalView::Available(listing) => listing,
            OptionalView::Unsupported => return Backlogs::default(),
            OptionalView::Unknown => {
                return Backlogs {
                    items: Vec::new(),
                    is_incomplete: true,
                };
            }
        };
        let is_incomplete = !listing.missing_nodes.is_empty();
        if is_incomplete {
            eprintln!("warning: a node does not answer, so some consumers may not be listed");
        }
        Backlogs {
            items: listing.items,
            is_incomplete,
        }
    }

    pub(super) async fn fetch_all(connection: &ConnectionArgs) -> Backlogs {
        Backlogs::fetch(connection, ViewQuery::default()).await
    }

    pub(super) async fn fetch_for_topic(connection: &ConnectionArgs, topic: &str) -> Backlogs {
        Backlogs::fetch(
            connection,
            ViewQuery {
                topic: Some(topic.to_owned()),
                ..ViewQuery::default()
            },
        )
        .await
    }

    /// The backlogs of the consumer `name` of this `kind`, in all its topics. The kind `group` also
    /// matches share groups.
    pub(super) async fn fetch_for_consumer(
        connection: &ConnectionArgs,
        kind: &str,
        name: &str,
    ) -> Backlogs {
        let candidates = Backlogs::fetch(
            connection,
            ViewQuery {
                q: name.to_owned(),
                ..ViewQuery::default()
            },
        )
        .await;
        candidates.filter(|backlog| backlog.reader == name && backlog.kind.ends_with(kind))
    }

    pub(super) fn filter(mut self, predicate: impl FnMut(&Backlog) -> bool) -> Backlogs {
        self.items.retain(predicate);
        self
    }

    /// Leaves out the consumers that have no waiting, in-flight or delayed messages.
    pub(super) fn with_messages(self) -> Backlogs {
        self.filter(|backlog| {
            backlog.waiting != Some(0) || backlog.in_flight > Some(0) || backlog.delayed > 0
        })
    }

    /// Whether a consumer has messages, or may have some.
    pub(super) fn may_have_messages(self) -> bool {
        self.is_incomplete || !self.with_messages().items.is_empty()
    }

    /// A line for each consumer, up to a limit.
    pub(super) fn lines(&self) -> Vec<String> {
        truncate_lines(Vec::from_iter(self.items.iter().map(format_backlog)))
    }

    /// Prints the consumers below a heading. If any of them has messages, the command needs
    /// confirmation.
    pub(super) fn warn_and_confirm(
        self,
        heading: &str,
        consent: LossConsent,
    ) -> Result<(), Failure> {
        self.warn(heading);
        if self.may_have_messages() {
            confirm_loss(consent)
        } else {
            Ok(())
        }
    }

    /// Prints the consumers below a heading, if there are any.
    pub(super) fn warn(&self, heading: &str) {
        warn_with_list(
            heading,
            Vec::from_iter(self.items.iter().map(format_backlog)),
        );
    }
}

/// Prints lines below a heading, if there are any.
pub(super) fn warn_with_list(heading: &str, lines: Vec<String>) {
    if !lines.is_empty() {
        eprintln!("warning: {}:", output::escape_control_chars(heading));
    }
    for line in truncate_lines(lines) {
        eprintln!("  {}", output::escape_control_chars(&line));
    }
}

/// Prints that nothing was changed if this is a dry run. Returns whether it is, so that a command
/// can end there, after its warnings.
pub(super) fn stop_if_dry_run(consent: LossConsent) -> bool {
    if consent.dry_run {
        print_dry_run_notice();
    }
    consent.dry_run
}

/// Prints that nothing was changed. That goes to standard error, so that JSON output stays valid.
pub(super) fn print_dry_run_notice() {
    eprintln!("nothing was changed: --dry-run");
}

/// Keeps the first [`LINES_MAX`] lines, and counts the rest in a last line.
fn truncate_lines(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LINES_MAX {
        let more = lines.split_off(LINES_MAX).len();
        lines.push(format!("and {more} more"));
    }
    lines
}

/// Describes one backlog, such as
/// `queue 'invoices' on topic invoices: 12 waiting, 1 in flight, 2 connected`.
fn format_backlog(backlog: &Backlog) -> String {
    let mut counts = vec![match backlog.waiting {
        Some(count) if backlog.estimated => {
            format!("up to {} waiting", format_count(count.unsigned_abs()))
        }
        Some(count) => format!("{} waiting", format_count(count.unsigned_abs())),
        None => "an unknown number waiting".to_owned(),
    }];
    for (count, label) in [
        (backlog.in_flight.unwrap_or(0), "in flight"),
        (backlog.delayed, "delayed"),
    ] {
        counts
            .extend((count > 0).then(|| format!("{} {label}", format_count(count.unsigned_abs()))));
    }
    counts.extend(backlog.consumers.map(|count| format!("{count} connected")));

    let topic = backlog
        .topic
        .as_ref()
        .map(|topic| format!(" on topic {topic}"))
        .unwrap_or_default();
    format!(
        "{} '{}'{topic}: {}",
        backlog.kind,
        output::escape_control_chars(&backlog.reader),
        counts.join(", ")
    )
}
