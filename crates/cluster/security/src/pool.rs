//! Counts what the users of a node share, such as connections, and keeps each within its [`share`].

use std::collections::HashMap;
use std::sync::Arc;

use access::share;
use parking_lot::Mutex;

use crate::Caller;

/// One shared thing. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Pool(Arc<Mutex<Taken>>);

#[derive(Debug, Default)]
struct Taken {
    total: usize,
    by_user: HashMap<Arc<str>, usize>,
}

/// A part of a pool, until it is dropped.
#[derive(Debug)]
pub struct Portion {
    pool: Pool,
    user: Option<Arc<str>>,
    amount: usize,
}

impl Pool {
    /// `None` if that would pass `max`, or the caller's share. Callers without a login have no share.
    #[must_use]
    pub fn take(&self, caller: &Caller, amount: usize, max: usize) -> Option<Portion> {
        let user = caller.is_user().then(|| caller.principal.clone());
        let mut portion = Portion { pool: self.clone(), user, amount: 0 };
        portion.resize(amount, max).then_some(portion)
    }
}

impl Portion {
    /// Returns false, and changes nothing, if it cannot grow so much.
    pub fn resize(&mut self, amount: usize, max: usize) -> bool {
        let Taken { total, by_user } = &mut *self.pool.0.lock();
        let own = self.user.as_ref().map(|it| by_user.get(it).copied().unwrap_or(0));
        let fits = match (amount.saturating_sub(self.amount), own) {
            (0, _) => true,
            (more, Some(own)) => share::admits((*total, max), more, || own),
            (more, None) => total.saturating_add(more) <= max,
        };
        if fits {
            match self.user.as_ref().zip(own.map(|it| it + amount - self.amount)) {
                Some((user, 0)) => _ = by_user.remove(user),
                Some((user, own)) => _ = by_user.insert(user.clone(), own),
                None => {}
            }
            (*total, self.amount) = (*total + amount - self.amount, amount);
        }
        fits
    }
}

impl Drop for Portion {
    fn drop(&mut self) {
        self.resize(0, 0);
    }
}
