//! Counts what the users of a node share, such as connections, and keeps each within its [`access::share`].

use std::sync::Arc;

use access::share::Holdings;
use parking_lot::Mutex;

use crate::caller::Caller;

/// One shared thing. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Pool(Arc<Mutex<Holdings>>);

/// A part of a pool, until it is dropped.
#[derive(Debug)]
pub struct Portion {
    pool: Pool,
    owner: Option<Arc<str>>,
    amount: usize,
}

impl Pool {
    /// `None` if that would pass `max`, or the caller's share. Callers without a login have no share.
    #[must_use]
    pub fn take(&self, caller: &Caller, amount: usize, max: usize) -> Option<Portion> {
        self.take_for(caller.user().cloned(), amount, max)
    }

    /// The same for any owner.
    #[must_use]
    pub fn take_for(&self, owner: Option<Arc<str>>, amount: usize, max: usize) -> Option<Portion> {
        let mut portion = Portion { pool: self.clone(), owner, amount: 0 };
        portion.resize(amount, max).then_some(portion)
    }

    /// The same, but an owner that holds nothing always gets it. For a pool that stands before another limit.
    #[must_use]
    pub fn take_at_least_once(
        &self,
        owner: &Arc<str>,
        amount: usize,
        max: usize,
    ) -> Option<Portion> {
        let mut all = self.0.lock();
        (all.of(owner) == 0 || all.admit(Some(owner), amount, max)).then(|| {
            all.add(Some(owner), amount);
            Portion { pool: self.clone(), owner: Some(owner.clone()), amount }
        })
    }
}

impl Portion {
    /// Returns false, and changes nothing, if it cannot grow so much.
    pub fn resize(&mut self, amount: usize, max: usize) -> bool {
        let mut all = self.pool.0.lock();
        let owner = self.owner.as_deref();
        match amount.saturating_sub(self.amount) {
            0 => all.remove(owner, self.amount - amount),
            more if all.admit(owner, more, max) => all.add(owner, more),
            _ => return false,
        }
        self.amount = amount;
        true
    }
}

impl Drop for Portion {
    fn drop(&mut self) {
        self.resize(0, 0);
    }
}
