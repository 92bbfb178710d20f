//! Follows a part of the store from inside a synchronous function: whatever was applied is taken in before the answer.
//!
//! What is judged by, such as policy, must be as new as the store, and a task that copies changes would
//! always lag a little. So the one who asks drains the watch first, without waiting. A watch that fell behind
//! what the store remembers is replaced by a new list, so the mirror is right after every `drain`, however long nobody asked.

use futures::FutureExt;
use kactor_protocol::store::Key;
use kactor_state::Stored;

use crate::store::Store;
use crate::watch::{Watch, WatchClosed, WatchItem};

/// Objects taken from the store per call when a mirror is filled anew.
const PAGE_LEN: usize = 1000;

/// A mirror of what stands under a prefix is kept with this.
pub struct Follower {
    prefix: String,
    watch: Option<Watch>,
}

/// One change of what is followed.
pub enum Step<'a> {
    /// Forget everything: what stands follows as `Put`.
    Reset,
    Put(&'a Stored),
    Gone(&'a Key),
}

impl Follower {
    /// Of all keys that begin with `prefix`, such as `//pods/`.
    pub fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), watch: None }
    }

    /// Hands all changes since the last call to `take`.
    pub fn drain(&mut self, store: &Store, mut take: impl FnMut(Step<'_>)) {
        if self.watch.is_none() {
            self.refill(store, &mut take);
        }
        while let Some(watch) = &mut self.watch {
            match watch.next().now_or_never() {
                None => return,
                Some(Ok(WatchItem::Change(change))) => match &change.current {
                    Some(current) => take(Step::Put(current)),
                    None => take(Step::Gone(&change.key)),
                },
                Some(Ok(WatchItem::Progress(_))) => {}
                // Nothing will change any more. A new watch would end at once, and the next one.
                Some(Err(WatchClosed::Stopped)) => return,
                Some(Err(WatchClosed::Slow)) => watch.resume(),
                Some(Err(_)) => {
                    self.watch = None;
                    self.refill(store, &mut take);
                }
            }
        }
    }

    fn refill(&mut self, store: &Store, take: &mut impl FnMut(Step<'_>)) {
        let at = store.revision();
        take(Step::Reset);
        let mut after: Option<Key> = None;
        // Pages are of one revision; a compaction past it in between is the only refusal, and the next call repairs it.
        while let Ok(page) = store.range(&self.prefix, after.as_ref(), PAGE_LEN, Some(at)) {
            page.items.iter().for_each(|it| take(Step::Put(it)));
            after = page.items.last().map(|it| it.key.clone());
            if page.remaining == 0 {
                self.watch = store.watch(&self.prefix, at).ok();
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_runtime::env::Env;

    use super::*;

    #[test]
    fn who_follows_a_store_that_stopped_is_answered() {
        let store = Store::in_memory(Env::machine());
        let mut follower = Follower::new("//pods/");
        let mut n_resets = 0;
        let mut drain = |store: &Store| {
            follower.drain(store, |step| n_resets += usize::from(matches!(step, Step::Reset)));
        };
        drain(&store);
        store.table().stop();
        drain(&store);
        drain(&store);
        assert_eq!(n_resets, 1, "what is known stays");
    }
}
