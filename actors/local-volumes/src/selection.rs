//! Keeps a PVC selected for backups when it is created again, as by a reinstall of its Helm chart.
//!
//! A label selects one object, and goes with it. So the cluster records which labels have selected each PVC, and gives
//! them to the next PVC with that name or that volume. The record is not an API object, which the tools that delete the
//! PVC and its namespace would delete too. No I/O; `task` has that.

use std::collections::BTreeMap;

use kactor_cluster::host::GROUP;
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::node_calls::{ClaimName, ClaimSelection};
use kactor_protocol::store::Key;
use serde::{Deserialize, Serialize};

pub use self::task::problems;
pub(crate) use self::task::start;
use crate::settings::{BACKUP_LABEL, is_selected};

mod task;
#[cfg(test)]
mod tests;

/// Beyond this, the oldest entry of a deleted PVC gives way. Without one, further PVCs are not recorded.
const CLAIMS_MAX: usize = 1000;

type Labels = BTreeMap<String, String>;

/// The PVCs that labels have selected for backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SelectedClaims {
    /// Oldest first.
    claims: Vec<SelectedClaim>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SelectedClaim {
    claim: ClaimName,
    uid: String,
    /// The name of its PV, once it is bound.
    volume: Option<String>,
    /// Those that the selection needs.
    labels: Labels,
}

#[derive(Debug, PartialEq, Eq)]
enum NextStep {
    Nothing,
    Record(SelectedClaim),
    Forget,
    AddLabels(Labels),
}

/// Anyone can write another tenant's volume into `volumeName`, so that counts only once the PVC is bound.
fn bound_volume(claim: &Value) -> Option<&str> {
    json::opt_text(claim, "spec.volumeName")
        .filter(|_| json::text(claim, "status.phase") == "Bound")
}

fn name_of(claim: &Value) -> ClaimName {
    ClaimName { namespace: meta::namespace(claim).to_owned(), name: meta::name(claim).to_owned() }
}

/// The labels without which the selected PVC would not be selected.
fn needed_labels(selection: &ClaimSelection, claim: &Value) -> Labels {
    let mut labels = json::text_map(claim, "metadata.labels");
    labels.retain(|key, _| {
        let mut without = claim.clone();
        json::ensure_object(json::entry_mut(&mut without, "metadata.labels")).remove(key.as_str());
        !is_selected(selection, &without)
    });
    labels
}

impl SelectedClaim {
    fn is_about(&self, claim: &Value) -> bool {
        (self.claim.namespace == meta::namespace(claim) && self.claim.name == meta::name(claim))
            || bound_volume(claim).is_some_and(|it| self.volume.as_deref() == Some(it))
    }

    fn missing_labels(&self, claim: &Value) -> Labels {
        let mut labels = self.labels.clone();
        labels.retain(|key, _| meta::label(claim, key).is_none());
        labels
    }

    /// `claim` is the PVC that has this name now.
    fn problem(&self, claim: &Value) -> Option<String> {
        let (key, value) = self.missing_labels(claim).pop_first()?;
        let ClaimName { namespace, name } = &self.claim;
        Some(format!(
            "PVC {namespace}/{name} has lost its label {key}={value}, so its backups have ended; run \
             `kubectl label -n {namespace} pvc/{name} {key}={value}`, or confirm with {BACKUP_LABEL}=false"
        ))
    }
}

impl SelectedClaims {
    fn key() -> Key {
        Key::new(GROUP, "volumes", "", "selected-claims").expect("the constant key is valid")
    }

    fn next_step(&self, selection: &ClaimSelection, claim: &Value) -> NextStep {
        let entry = self.claims.iter().rfind(|it| it.is_about(claim));
        if is_selected(selection, claim) {
            let current = SelectedClaim {
                claim: name_of(claim),
                uid: meta::uid(claim).to_owned(),
                volume: bound_volume(claim).map(str::to_owned),
                labels: needed_labels(selection, claim),
            };
            return match entry {
                None if current.labels.is_empty() => NextStep::Nothing,
                Some(_) if current.labels.is_empty() => NextStep::Forget,
                Some(entry) if *entry == current => NextStep::Nothing,
                _ => NextStep::Record(current),
            };
        }
        let Some(entry) = entry else { return NextStep::Nothing };
        let (missing, mut labeled) = (entry.missing_labels(claim), claim.clone());
        missing.iter().for_each(|(key, value)| meta::set_label(&mut labeled, key, value));
        if !is_selected(selection, &labeled) {
            // Somebody has given a label another value, or has changed the selector.
            NextStep::Forget
        } else if entry.uid == meta::uid(claim) || meta::is_terminating(claim) {
            // Removing the label ends the backups. It may have been an accident, so the entry stays for `problems`.
            NextStep::Nothing
        } else {
            NextStep::AddLabels(missing)
        }
    }

    /// Replaces the entries about `claim`. `exists` says whether a PVC has that name.
    fn replace(
        mut self,
        claim: &Value,
        entry: Option<SelectedClaim>,
        exists: impl Fn(&ClaimName) -> bool,
    ) -> Self {
        self.claims.retain(|it| !it.is_about(claim));
        let Some(entry) = entry else { return self };
        if self.claims.len() >= CLAIMS_MAX {
            let Some(oldest) = self.claims.iter().position(|it| !exists(&it.claim)) else {
                return self;
            };
            self.claims.remove(oldest);
        }
        self.claims.push(entry);
        self
    }
}
