//! The authorization table: for each API, the permission that each of its fields needs.
//!
//! [`crate::dispatch`] compiles only if every API that it serves implements [`Authorize`], and runs
//! that check before the handler. The check takes what is denied out of the request, so the handler
//! never sees it, and adds the errors to the response. It also removes from lists what the client
//! may not see. The rules are those of Kafka.
//!
//! Three handlers check more themselves, because their request does not name all its resources:
//! Fetch and ShareFetch continue a session, and DescribeTopicPartitions lists in pages. The
//! requests that change topics, records, settings, groups, users, ACLs and quotas become operations
//! of [`broker::admin`], which has all their permissions, their quota and their audit. Their rows
//! only put Kafka's denial before any other error.

use uuid::Uuid;
use wire::{Request, Str};

use crate::authorizer::{AuthResult, RequestAuthorizer};

/// A row of the authorization table: the permission checks of one API.
pub(crate) trait Authorize: Request {
    /// Checks the request, and takes out of it what is denied.
    fn authorize(&mut self, authorizer: &RequestAuthorizer) -> Authorization<Self::Response>;
}

/// `Ok` lets the handler run, and may amend its response. `Err` is the response instead of the
/// handler's.
pub(crate) type Authorization<R> = Result<Option<AmendResponse<R>>, R>;

type AmendResponse<R> = Box<dyn Fn(&RequestAuthorizer, &mut R) + Send + Sync>;

/// Implements [`Authorize`]: `Request(request, authorizer) => authorization;`.
macro_rules! rows {
    ($($request:ident($binding:pat, $authorizer:pat) => $authorization:expr;)+) => {$(
        impl $crate::table::Authorize for wire::messages::$request {
            fn authorize(&mut self, request_authorizer: &$crate::authorizer::RequestAuthorizer) -> $crate::table::Authorization<Self::Response> {
                let ($binding, $authorizer) = (self, request_authorizer);
                $authorization
            }
        }
    )+};
}

/// Checks one permission for the whole request, whose response has a top-level error code.
macro_rules! check_request {
    ($allowed:expr) => {
        $crate::table::reject_if_denied($allowed, |response: &mut Self::Response, code| {
            response.error_code = code
        })
    };
}

/// Checks one permission for the whole request, whose response has an entry for each item.
/// `$fill_error` fills in those entries.
macro_rules! check_all_items {
    ($allowed:expr, $items:expr => $list:ident, $fill_error:expr) => {
        $crate::table::reject_if_denied($allowed, |response: &mut Self::Response, code| {
            $crate::table::add_error_entries(&mut response.$list, $items.iter(), code, $fill_error);
        })
    };
}

/// Checks a permission for each item, and lets the handler run with the allowed ones. `after` first
/// checks one for the whole request.
macro_rules! check_each_item {
    ($items:expr => $list:ident, $allowed:expr, $fill_error:expr) => {
        $crate::table::authorize_items(&mut $items, |response: &mut Self::Response| &mut response.$list, $allowed, $fill_error)
    };
    (after $first:expr, $items:expr => $list:ident, $allowed:expr, $fill_error:expr) => {
        check_all_items!($first, $items => $list, $fill_error).and_then(|_| check_each_item!($items => $list, $allowed, $fill_error))
    };
}

/// Fills in the entry of a denied item. It copies the fields in brackets (`entry = item`, or one
/// name for both). With `from.number => to.number`, the error goes to each partition, along with
/// the values in braces.
macro_rules! error_entry {
    (named $name:ident) => {
        |item, entry, code| (entry.$name, entry.error_code) = ($crate::table::DetachedCopy::detached_copy(item), code)
    };
    ([$($field:ident $(= $source:ident)?),*]) => {
        |_item, entry, code| {
            $(entry.$field = $crate::table::DetachedCopy::detached_copy(&error_entry!(@ _item $field $($source)?));)*
            entry.error_code = code;
        }
    };
    ([$($field:ident $(= $source:ident)?),*], $from:ident $(.$index_field:ident)? => $to:ident.$number:ident
     $({ $($extra:ident: $value:expr),+ })?) => {
        |item, entry, code| {
            $(entry.$field = $crate::table::DetachedCopy::detached_copy(&error_entry!(@ item $field $($source)?));)*
            for requested in &item.$from {
                let partition = $crate::table::push_default(&mut entry.$to);
                (partition.$number, partition.error_code) = (requested$(.$index_field)?.to_owned(), code);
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

/// Lets the handler run if `allowed`. Otherwise rejects the whole request, with a default response
/// into which `set_error` writes the error code.
fn reject_if_denied<R: Default>(
    allowed: AuthResult,
    set_error: impl FnOnce(&mut R, i16),
) -> Authorization<R> {
    allowed.map(|()| None).map_err(|error| {
        let mut response = R::default();
        set_error(&mut response, error.number());
        response
    })
}

/// Removes from a request the items that `authorize` denies. Returns a response entry for each,
/// which `fill_error` fills in with the error code.
fn take_denied<T, E: Default>(
    items: &mut Vec<T>,
    authorize: impl Fn(&T) -> AuthResult,
    fill_error: impl Fn(&T, &mut E, i16),
) -> Vec<E> {
    let mut entries = Vec::new();
    items.retain(|item| match authorize(item) {
        Ok(()) => true,
        Err(error) => {
            fill_error(item, push_default(&mut entries), error.number());
            false
        }
    });
    entries
}

/// Removes from a request the items that `authorize` denies, and arranges for their errors to be
/// added to the response's `list`. If no item is left, returns `Err` with the complete response:
/// the handler must not run, because an empty list may mean "all".
fn authorize_items<T, R: Default + 'static, E: Clone + Default + Send + Sync + 'static>(
    items: &mut Vec<T>,
    list: fn(&mut R) -> &mut Vec<E>,
    authorize: impl Fn(&T) -> AuthResult,
    fill_error: impl Fn(&T, &mut E, i16),
) -> Authorization<R> {
    let entries = take_denied(items, authorize, fill_error);
    if items.is_empty() && !entries.is_empty() {
        let mut response = R::default();
        *list(&mut response) = entries;
        return Err(response);
    }
    append_to_response(list, entries)
}

/// Lets the handler run, and arranges for `entries` to be appended to the `list` of its response.
fn append_to_response<R: 'static, E: Clone + Send + Sync + 'static>(
    list: fn(&mut R) -> &mut Vec<E>,
    entries: Vec<E>,
) -> Authorization<R> {
    if entries.is_empty() {
        return Ok(None);
    }
    filter_response(Ok(None), move |_, response| {
        list(response).extend_from_slice(&entries);
    })
}

/// Arranges for `filter` to change the handler's response, typically to hide what the client may
/// not see. It runs before any amendment that `authorization` already has, so it does not remove
/// the entries for denied items.
fn filter_response<R: 'static>(
    authorization: Authorization<R>,
    filter: impl Fn(&RequestAuthorizer, &mut R) + Send + Sync + 'static,
) -> Authorization<R> {
    let amendment = authorization?;
    Ok(Some(Box::new(move |authorizer, response| {
        filter(authorizer, response);
        if let Some(amend) = &amendment {
            amend(authorizer, response);
        }
    })))
}

/// Leaves the audit of a request to its [`broker::admin::AdminOperation`].
fn audited_by_operation<R>(
    authorization: Authorization<R>,
    authorizer: &RequestAuthorizer,
) -> Authorization<R> {
    authorizer.skip_audit();
    authorization
}

/// Adds an entry with the error for each item.
fn add_error_entries<'a, T: 'a, E: Default>(
    entries: &mut Vec<E>,
    items: impl Iterator<Item = &'a T>,
    error_code: i16,
    fill_error: impl Fn(&T, &mut E, i16),
) {
    items.for_each(|item| fill_error(item, push_default(entries), error_code));
}

/// Appends an entry with default values.
fn push_default<E: Default>(entries: &mut Vec<E>) -> &mut E {
    entries.push_mut(E::default())
}

/// Copies a field of a request, so that the copy does not keep the request's frame in memory.
trait DetachedCopy<Copy = Self> {
    fn detached_copy(&self) -> Copy;
}

impl<T: From<Str>> DetachedCopy<T> for Str {
    fn detached_copy(&self) -> T {
        self.deep_copy().into()
    }
}

impl DetachedCopy for Option<Str> {
    fn detached_copy(&self) -> Self {
        self.as_ref().map(Str::deep_copy)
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
