//! Keeps what NetworkPolicies say in the kernel, and lets a pod's containers begin behind it: from their first packet on
//! they are as closed as their policies want them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{Either, select};
use kactor_agent::ports::{PolicyName, Unenforced};
use kactor_drivers::error::chain;
use kactor_protocol::policies as told;
use kactor_runtime::watch;
use serde_json::Value;
use tokio::sync::Notify;

use super::kept::Kept;
use super::{Network, RETRY_MAX, RETRY_MIN};
use crate::cidr::Family;
use crate::ipam::Lease;
use crate::nft::message::Hooks;
use crate::nft::table::senders::Senders;
use crate::nft::table::tunnel::Guard;
use crate::nft::{self, TableId};
use crate::policies::{self, Policies, Told};

/// How long a pod waits for its policies. Then it begins without: who keeps them back is a host that cannot carry them
/// out, which is said, or a control plane that has more to do than to tell.
const PATIENCE: Duration = Duration::from_secs(5);

/// What the network has of policies.
#[derive(Default)]
pub(super) struct Closing {
    told: Mutex<Told>,
    /// Told when `told` changed.
    heard: watch::Sender<()>,
    pub(super) wake: Notify,
    /// As `Network::written`.
    pub(super) written: watch::Sender<u64>,
    unenforced: watch::Sender<Option<Unenforced>>,
}

/// What the kernel was last told of who may send what.
#[derive(Default)]
struct Guarded {
    senders: Option<Senders>,
    /// That it refused, which is said once.
    is_refused: bool,
}

impl Closing {
    fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin(&self) {
        self.told().begin();
    }

    pub(super) fn change(&self, name: &str, sheet: Option<&Value>) -> Result<(), String> {
        let changed = self.told().change(name, sheet);
        self.heard.send_replace(());
        changed
    }

    pub(super) fn complete(&self) {
        self.told().complete();
        self.heard.send_replace(());
    }

    pub(super) fn unenforced(&self) -> watch::Receiver<Option<Unenforced>> {
        self.unenforced.subscribe()
    }

    /// What is wrong is said anew only when it is something else, or is of other policies.
    fn note(&self, why: Option<String>) {
        let name = |it: &told::Policy| PolicyName {
            namespace: it.namespace.clone(),
            name: it.name.clone(),
            uid: it.uid.clone(),
        };
        let now = why.map(|why| {
            let told = self.told();
            Unenforced { why, policies: told.policies().map(name).collect() }
        });
        self.unenforced.send_if_modified(|it| {
            let is_other = *it != now;
            *it = now;
            is_other
        });
    }
}

impl Network {
    pub(super) async fn keep_policies(self: Arc<Self>) {
        let mut last: BTreeMap<Family, (Policies, Option<Guard>)> = BTreeMap::new();
        let mut guarded = Guarded::default();
        let mut retry = RETRY_MIN;
        let mut kept = Kept::new(&self.names.policies, "ingress");
        loop {
            if kept.news(&self.env, &self.closing.wake, &[]).await {
                last.clear();
                guarded.senders = None;
            }
            let wanted = self.wanted.load(Ordering::SeqCst);
            self.hold_senders(&mut guarded, &mut kept);
            let mut refusal = None;
            for &family in self.families() {
                let rules = self.plan_policies(family).map(|it| (it, self.plan_guard(family)));
                let Some(rules) = rules.filter(|it| last.get(&family) != Some(it)) else {
                    continue;
                };
                let table = TableId { family, name: &self.names.policies };
                match nft::replace_policies_with(table, &rules.0, rules.1.as_ref()) {
                    Ok(()) => {
                        kept.written(&self.env, family);
                        last.insert(family, rules);
                    }
                    Err(error) => refusal = refusal.or(Some(chain(&error))),
                }
            }
            self.closing.note(refusal.clone());
            if let Some(text) = refusal {
                tracing::error!(%text, "network policies are not enforced on this host");
                self.env.sleep(retry).await;
                retry = (retry * 2).min(RETRY_MAX);
                self.closing.wake.notify_one();
                continue;
            }
            retry = RETRY_MIN;
            self.closing.written.send_replace(wanted);
        }
    }

    /// A refusal holds nothing else up: many kernels have no rules for bridges. The next pod is the next try.
    fn hold_senders(&self, guarded: &mut Guarded, kept: &mut Kept) {
        let senders = self.plan_senders();
        let Some(senders) = senders.filter(|it| guarded.senders.as_ref() != Some(it)) else {
            return;
        };
        let written = nft::replace_senders(&self.names.policies, &senders);
        if let (Err(error), false) = (&written, guarded.is_refused) {
            let text = chain(error);
            tracing::warn!(
                text,
                "pods with NET_RAW can pass for others before network policies: has this kernel nf_tables for bridges?"
            );
        }
        kept.written(&self.env, Hooks::BRIDGES);
        *guarded = Guarded { senders: Some(senders), is_refused: written.is_err() };
    }

    /// As `plan_policies`.
    fn plan_senders(&self) -> Option<Senders> {
        if !self.closing.told().is_complete() {
            return None;
        }
        let is_wanted = self.guards_senders();
        let ledger = self.ledger();
        let leases = ledger.as_ref()?.leases().filter(|_| is_wanted);
        let own = |it: &Lease| {
            Family::BOTH.into_iter().filter_map(|family| it.address_of(family)).collect()
        };
        Some(leases.map(|(uid, it)| (self.names.pod_link(uid), own(it))).collect())
    }

    /// Through the tunnel's port a pod could send under any address.
    fn plan_guard(&self, family: Family) -> Option<Guard> {
        if family != Family::V4 || !self.guards_senders() {
            return None;
        }
        let own = self.ledger().as_ref()?.cidr();
        let networks = self.view().pod_cidrs_in(family);
        Some(Guard { bridge: self.names.bridge.clone(), own, networks })
    }

    /// Without policies a pod may route for others, as ever; plugins' links are not ours.
    fn guards_senders(&self) -> bool {
        self.plugins.is_none() && self.closing.told().has_any()
    }

    /// `None` until everything was told: what an earlier run left stays until then.
    fn plan_policies(&self, family: Family) -> Option<Policies> {
        let addresses: BTreeMap<String, IpAddr> = {
            let ledger = self.ledger();
            let leases = ledger.as_ref()?.leases();
            leases.filter_map(|(uid, it)| Some((uid.to_owned(), it.address_of(family)?))).collect()
        };
        let is_left = self.leaves_policies();
        let told = self.closing.told();
        let plan = || {
            if is_left { Policies::default() } else { policies::plan_in(family, &told, &addresses) }
        };
        told.is_complete().then(plan)
    }

    /// Until it is known which policies are for the pod.
    pub(super) async fn hear_of_policies(&self, pod_uid: &str) {
        let mut heard = self.closing.heard.subscribe();
        let known = async {
            // The sender is part of `self`, so it cannot be gone.
            let _ = heard.wait_for(|_| self.closing.told().knows(pod_uid)).await;
        };
        if !self.is_in_time(known).await {
            tracing::warn!(pod_uid, "a pod begins before it is known which policies are for it");
        }
    }

    /// Until the kernel has the policies of a pod that has its address.
    pub(super) async fn wait_for_policies(&self, pod_uid: &str) {
        if !self.guards_senders() && !self.closing.told().closes(pod_uid) {
            return;
        }
        let wanted = self.wanted.load(Ordering::SeqCst);
        let mut written = self.closing.written.subscribe();
        let held = async {
            let _ = written.wait_for(|it| *it >= wanted).await;
        };
        if !self.is_in_time(held).await {
            tracing::warn!(pod_uid, "a pod begins before its policies are enforced");
        }
    }

    async fn is_in_time(&self, work: impl Future<Output = ()> + Send) -> bool {
        let work = std::pin::pin!(work);
        let late = std::pin::pin!(self.env.sleep(PATIENCE));
        let is_done = matches!(select(work, late).await, Either::Left(_));
        is_done
    }
}
