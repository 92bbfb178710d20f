//! Keeps the rules of services in the kernel: whole at first, then what differs, and whole again when the kernel's table is
//! not what it was thought to be. Each family has its table, and one that is refused leaves the other alone.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kactor_drivers::error::chain;

use super::flows::Flows;
use super::kept::Kept;
use super::{Network, RETRY_MAX, RETRY_MIN};
use crate::cidr::Family;
use crate::ruleset::planner::{Change, Planner};
use crate::ruleset::{CHAINS_MAX, Ruleset};
use crate::{links, nft};

/// What is kept of one family's rules.
#[derive(Default)]
struct Stack {
    planner: Planner,
    /// An excerpt of what this run wrote last.
    last: Option<Ruleset>,
    /// Whether the kernel took all that was planned before.
    is_held: bool,
    flows: Flows,
}

impl Network {
    pub(super) async fn keep_rules(self: Arc<Self>) {
        let mut stacks: Vec<Stack> = self.families().iter().map(|_| Stack::default()).collect();
        let mut retry = RETRY_MIN;
        let mut kept = Kept::new(&self.names.table, "prerouting");
        loop {
            let last: Vec<&Ruleset> = stacks.iter().filter_map(|it| it.last.as_ref()).collect();
            if kept.news(&self.env, &self.wake, &last).await {
                stacks.iter_mut().for_each(|it| it.is_held = false);
            }
            let wanted = self.wanted_rules.load(Ordering::SeqCst);
            let Some((changes, is_complete)) = self.plan(&mut stacks) else { continue };
            let mut refusal = None;
            for (stack, change) in stacks.iter_mut().zip(changes) {
                let family = change.after.family();
                match self.hold_rules(stack, change, &mut kept) {
                    // Behind the rules: what is forgotten earlier comes back as it was. And only once it is wholly known who
                    // serves: entries of endpoints not yet named would be cut off.
                    Ok(()) if is_complete => stack.flows.clear(family, self.dns_address),
                    Ok(()) => {}
                    Err(error) => refusal = refusal.or(Some(chain(&error))),
                }
            }
            if let Some(text) = refusal {
                tracing::error!(%text, "services are not up to date on this host");
                self.note(Some(text));
                self.env.sleep(retry).await;
                retry = (retry * 2).min(RETRY_MAX);
                self.wake.notify_one();
                continue;
            }
            retry = RETRY_MIN;
            self.written.send_replace(wanted);
        }
    }

    fn hold_rules(
        &self,
        stack: &mut Stack,
        change: Change,
        kept: &mut Kept,
    ) -> Result<(), nft::NftError> {
        let family = change.after.family();
        stack.flows.note(&change);
        let is_amended = stack.is_held && amend(&change);
        if !is_amended {
            stack.is_held = false;
            nft::replace(&self.as_connected(stack.planner.whole()))?;
            stack.is_held = true;
            self.note(None);
            kept.written(&self.env, family);
        }
        let rules = change.after;
        if family == Family::V4
            && (!is_amended || rules != change.before)
            && let Err(error) = links::open_loopback(&self.names, rules.serves_loopback())
        {
            tracing::warn!(text = chain(&error), "host ports do not answer on 127.0.0.1");
        }
        if rules.left_out > stack.last.as_ref().map_or(0, |it| it.left_out) {
            let left_out = rules.left_out;
            tracing::warn!(left_out, CHAINS_MAX, %family, "too many service ports: some are not served");
        }
        stack.last = Some(rules);
        Ok(())
    }

    /// A change for each, and whether all services are known. `None` while what is there must stay: they are not, and an
    /// earlier run left its rules. What this run wrote itself may be replaced at any time.
    fn plan(&self, stacks: &mut [Stack]) -> Option<(Vec<Change>, bool)> {
        let sites: Vec<_> =
            self.families().iter().map(|it| self.site(*it)).collect::<Option<_>>()?;
        let mut view = self.view();
        let is_new = stacks.iter().all(|it| it.last.is_none());
        if !view.is_complete() && is_new && nft::exists(&self.names.table).unwrap_or(false) {
            return None;
        }
        let touched = view.take_touched();
        let changes = stacks.iter_mut().zip(&sites).map(|(stack, site)| {
            let Change { before, after } = stack.planner.follow(site, &view, touched.clone());
            Change { before: self.as_connected(before), after: self.as_connected(after) }
        });
        Some((changes.collect(), view.is_complete()))
    }

    fn as_connected(&self, rules: Ruleset) -> Ruleset {
        if self.plugins.is_some() { rules.beside_plugins() } else { rules }
    }
}

/// False if the kernel refuses.
fn amend(change: &Change) -> bool {
    let amended = nft::amend(change);
    if let Err(error) = &amended {
        tracing::warn!(text = chain(error), "our rules are not as we left them: written anew");
    }
    amended.is_ok()
}
