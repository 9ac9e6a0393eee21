//! The authorization table: for each API, the permission that each of its fields needs.
//!
//! [`crate::dispatch`] compiles only if every API that it serves has a [`Row`], and runs the row before the
//! handler. A row takes what is denied out of the request, so the handler never sees it, and adds the refusals to
//! the response. It also removes from lists what the client may not see. The rules are those of Kafka.
//!
//! Three handlers check more themselves, because their request does not name all its resources: Fetch and ShareFetch continue a
//! session, and DescribeTopicPartitions lists in pages. The requests that change topics and settings become operations of
//! [`broker::admin`], which has all their permissions, their quota and their audit. Their rows only put Kafka's denial before any other error.

use uuid::Uuid;
use wire::{Request, Str};

use crate::rights::{Allowed, Rights};

/// A row of the authorization table: the permission checks of one API.
pub(crate) trait Row: Request {
    /// Checks the request, and takes out of it what is denied.
    fn screen(&mut self, may: &Rights) -> Verdict<Self::Response>;
}

/// `Ok` lets the handler run, and may amend its response. `Err` is the response instead of the handler's.
pub(crate) type Verdict<R> = Result<Option<Amend<R>>, R>;

type Amend<R> = Box<dyn Fn(&Rights, &mut R) + Send + Sync>;

/// Defines rows: `Request(request, may) => verdict;`.
macro_rules! rows {
    ($($request:ident($it:pat, $may:pat) => $verdict:expr;)+) => {$(
        impl $crate::table::Row for wire::messages::$request {
            fn screen(&mut self, rights: &$crate::rights::Rights) -> $crate::table::Verdict<Self::Response> {
                let ($it, $may) = (self, rights);
                $verdict
            }
        }
    )+};
}

/// Checks one permission for the whole request, whose response has a top-level error code.
macro_rules! whole {
    ($allowed:expr) => {
        $crate::table::unless($allowed, |response: &mut Self::Response, code| {
            response.error_code = code
        })
    };
}

/// Checks one permission for the whole request, whose response has an entry for each item. `refusal` fills in those entries.
macro_rules! all {
    ($allowed:expr, $items:expr => $list:ident, $refusal:expr) => {
        $crate::table::unless($allowed, |response: &mut Self::Response, code| {
            $crate::table::refuse(&mut response.$list, $items.iter(), code, $refusal);
        })
    };
}

/// Checks a permission for each item, and lets the handler run with the allowed ones. `after` first checks one for the whole
/// request.
macro_rules! each {
    ($items:expr => $list:ident, $allowed:expr, $refusal:expr) => {
        $crate::table::sift(&mut $items, |response: &mut Self::Response| &mut response.$list, $allowed, $refusal)
    };
    (after $first:expr, $items:expr => $list:ident, $allowed:expr, $refusal:expr) => {
        all!($first, $items => $list, $refusal).and_then(|_| each!($items => $list, $allowed, $refusal))
    };
}

/// Fills in the entry of a denied item. It copies the fields in brackets (`entry = item`, or one name for both).
/// With `from.number => to.number`, the error goes to each partition, along with the values in braces.
macro_rules! refusal {
    (named $name:ident) => {
        |item, entry, code| (entry.$name, entry.error_code) = ($crate::table::DetachedCopy::detached_copy(item), code)
    };
    ([$($field:ident $(= $source:ident)?),*]) => {
        |_item, entry, code| {
            $(entry.$field = $crate::table::DetachedCopy::detached_copy(&refusal!(@ _item $field $($source)?));)*
            entry.error_code = code;
        }
    };
    ([$($field:ident $(= $source:ident)?),*], $from:ident $(.$asked:ident)? => $to:ident.$number:ident
     $({ $($extra:ident: $value:expr),+ })?) => {
        |item, entry, code| {
            $(entry.$field = $crate::table::DetachedCopy::detached_copy(&refusal!(@ item $field $($source)?));)*
            for asked in &item.$from {
                let partition = $crate::table::add(&mut entry.$to);
                (partition.$number, partition.error_code) = (asked$(.$asked)?.to_owned(), code);
                $($(partition.$extra = $value;)+)?
            }
        }
    };
    (@ $item:ident $field:ident) => { $item.$field };
    (@ $item:ident $field:ident $source:ident) => { $item.$source };
}

mod cluster;
mod groups;
mod queues;
mod topics;
mod transactions;

/// Refuses the whole request unless it is allowed.
fn unless<R: Default>(allowed: Allowed, refuse: impl FnOnce(&mut R, i16)) -> Verdict<R> {
    allowed.map(|()| None).map_err(|error| {
        let mut response = R::default();
        refuse(&mut response, error.number());
        response
    })
}

/// Takes the denied items out. Returns their entries for the response.
fn take_denied<T, E: Default>(
    items: &mut Vec<T>,
    allowed: impl Fn(&T) -> Allowed,
    refusal: impl Fn(&T, &mut E, i16),
) -> Vec<E> {
    let mut entries = Vec::new();
    items.retain(|item| {
        allowed(item).map_err(|error| refusal(item, add(&mut entries), error.number())).is_ok()
    });
    entries
}

/// Removes the denied items from a request, and adds their refusals to the response's `list`. This implements [`each`]. If no
/// item is left, the handler does not run, because an empty list may mean "all".
fn sift<T, R: Default + 'static, E: Clone + Default + Send + Sync + 'static>(
    items: &mut Vec<T>,
    list: fn(&mut R) -> &mut Vec<E>,
    allowed: impl Fn(&T) -> Allowed,
    refusal: impl Fn(&T, &mut E, i16),
) -> Verdict<R> {
    let entries = take_denied(items, allowed, refusal);
    if items.is_empty() && !entries.is_empty() {
        let mut response = R::default();
        *list(&mut response) = entries;
        return Err(response);
    }
    append(list, entries)
}

/// Lets the handler run, and adds entries to its response.
fn append<R: 'static, E: Clone + Send + Sync + 'static>(
    list: fn(&mut R) -> &mut Vec<E>,
    entries: Vec<E>,
) -> Verdict<R> {
    if entries.is_empty() {
        return Ok(None);
    }
    showing(Ok(None), move |_, response| list(response).extend_from_slice(&entries))
}

/// Lets `show` change the handler's response before the refusals of `verdict` are added.
fn showing<R: 'static>(
    verdict: Verdict<R>,
    show: impl Fn(&Rights, &mut R) + Send + Sync + 'static,
) -> Verdict<R> {
    let rest = verdict?;
    Ok(Some(Box::new(move |may, response| {
        show(may, response);
        if let Some(amend) = &rest {
            amend(may, response);
        }
    })))
}

/// Leaves the audit of a request to its [`broker::admin::AdminOperation`].
fn for_operation<R>(verdict: Verdict<R>, may: &Rights) -> Verdict<R> {
    may.forget_changes();
    verdict
}

/// Keeps a request out of the audit log if it changes nothing.
fn unless_dry<R>(verdict: Verdict<R>, validate_only: bool, may: &Rights) -> Verdict<R> {
    if validate_only {
        may.forget_changes();
    }
    verdict
}

/// Adds an entry with the error for each item.
fn refuse<'a, T: 'a, E: Default>(
    entries: &mut Vec<E>,
    items: impl Iterator<Item = &'a T>,
    code: i16,
    refusal: impl Fn(&T, &mut E, i16),
) {
    items.for_each(|item| refusal(item, add(entries), code));
}

/// Appends an entry with default values.
fn add<E: Default>(entries: &mut Vec<E>) -> &mut E {
    entries.push_mut(E::default())
}

/// Copies a field of a request, so that the copy does not keep the request's frame in memory.
trait DetachedCopy<Copy = Self> {
    fn detached_copy(&self) -> Copy;
}

impl<T: From<Str>> DetachedCopy<T> for Str {
    fn detached_copy(&self) -> T {
        self.detach().into()
    }
}

impl DetachedCopy for Option<Str> {
    fn detached_copy(&self) -> Self {
        self.as_ref().map(Str::detach)
    }
}

impl DetachedCopy for Uuid {
    fn detached_copy(&self) -> Uuid {
        *self
    }
}

impl DetachedCopy for i8 {
    fn detached_copy(&self) -> i8 {
        *self
    }
}
