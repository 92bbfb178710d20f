//! A trial is a restored cluster that runs beside the real one. It announces no load balancer address, uploads no
//! snapshot and makes no backup of a volume.
//!
//! The commands for a trial and for a real rebuild can be the same. What differs is that the real cluster is still
//! running, so the first start after a restore looks for it.

use std::net::SocketAddr;

use futures::future::join_all;
use kactor_client::cluster_probe::is_same_cluster;
use kactor_model::well_known::TRIAL_ANNOTATION;
use kactor_text::terminal::escape;
use serde::{Deserialize, Serialize};

/// When a restored cluster starts as a trial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum TrialCondition {
    Always,
    /// If one of the snapshot's control hosts responds with this CA.
    OriginalRuns {
        addresses: Vec<SocketAddr>,
        ca: String,
    },
}

impl TrialCondition {
    /// Returns why the cluster would be a trial now. Completes "because".
    pub async fn check(&self) -> Option<String> {
        let Self::OriginalRuns { addresses, ca } = self else {
            return Some("it was restored with --trial".to_owned());
        };
        let answers = join_all(addresses.iter().map(|it| is_same_cluster(*it, ca))).await;
        let (address, _) = addresses.iter().zip(answers).find(|(_, is_same)| *is_same)?;
        Some(format!("the original cluster was running at {address}"))
    }
}

/// For `kactor status`.
pub fn describe(reason: &str) -> String {
    format!(
        "this cluster is a trial of a restore, because {}; it announces no load balancer address and writes no \
         backup; to make it the real one, stop the original, run `kubectl annotate namespace kube-system \
         {TRIAL_ANNOTATION}-`, and restart a control host with its backup flags",
        escape(reason)
    )
}
