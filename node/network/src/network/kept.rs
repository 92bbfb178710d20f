//! A table of ours in the kernel, one of each family: written when there is news, and anew when somebody took it away.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::Env;
use tokio::sync::Notify;

use crate::nft;
use crate::nft::mark::{self, Mark};
use crate::nft::message::Hooks;
use crate::ruleset::Ruleset;

const LOOK_EVERY: Duration = Duration::from_secs(15);

pub(super) struct Kept {
    table: String,
    /// One of its chains that always has rules.
    chain: &'static str,
    /// Of those that were written, as they were then.
    marks: BTreeMap<Hooks, Mark>,
    looked: Duration,
}

impl Kept {
    pub(super) fn new(table: &str, chain: &'static str) -> Self {
        Self { table: table.to_owned(), chain, marks: BTreeMap::new(), looked: Duration::ZERO }
    }

    /// Waits until there is news or a table is lost; true then: all are to be written, whether or not they are to say something
    /// else. What `rules` need of another program's chain is looked after as well.
    pub(super) async fn news(&mut self, env: &Env, told: &Notify, rules: &[&Ruleset]) -> bool {
        if self.marks.is_empty() {
            told.notified().await;
            return false;
        }
        loop {
            let due = self.looked + LOOK_EVERY;
            let news = pin!(told.notified());
            let later = env.sleep(due.saturating_sub(env.monotonic()));
            let has_news = matches!(select(news, later).await, Either::Left(_));
            // A large cluster has news all the time: these must not put the look off.
            if env.monotonic() >= due {
                self.looked = env.monotonic();
                // What cannot be asked now is asked at the next look.
                let is_other = |(hooks, mark): (&Hooks, &Mark)| {
                    self.read(*hooks).is_some_and(|it| it != *mark)
                };
                if self.marks.iter().any(is_other)
                    || rules.iter().any(|it| nft::let_forward(it).is_err())
                {
                    tracing::warn!(table = self.table, "somebody changed our rules: written anew");
                    return true;
                }
            }
            if has_news {
                return false;
            }
        }
    }

    /// The kernel has just taken it.
    pub(super) fn written(&mut self, env: &Env, hooks: impl Into<Hooks>) {
        let hooks = hooks.into();
        self.marks.remove(&hooks);
        // Else one family that changes all the time would put the look at the other off.
        if self.marks.is_empty() {
            self.looked = env.monotonic();
        }
        let mark = self.read(hooks);
        self.marks.extend(mark.map(|it| (hooks, it)));
    }

    fn read(&self, hooks: Hooks) -> Option<Mark> {
        mark::read_in(hooks, &self.table, self.chain).ok()
    }
}
