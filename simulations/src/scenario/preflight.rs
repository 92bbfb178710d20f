//! Finds mistakes in a scenario's manifests before it runs, by applying them to a cluster without workers or faults.
//!
//! It reports only errors that would occur in every run. Rejections by a quota or a webhook are ignored, because they
//! depend on the cluster's state during the run.

use std::time::Duration;

use super::kubectl::{KubectlApplyError, SimKubectl};
use super::manifests::Manifest;
use super::syntax::UserAction;
use super::{Scenario, ScenarioError};
use crate::cluster::{Consensus, SimCluster, SimClusterSpec};
use crate::world::SimWorld;

const MANIFEST_ERRORS_MAX: usize = 20;
/// How long to wait for a CRD to become established in a cluster without faults.
const CRD_TIMEOUT: Duration = Duration::from_secs(10);
/// How server-side apply reports an unknown field. Its status is 500, as in Kubernetes.
const UNKNOWN_FIELD_MESSAGE: &str = "failed to create typed patch object";

/// Checks the initial manifests and those of every `apply` step.
///
/// # Errors
/// There is one error per rejected object, with its file and the API's message, which names the field.
pub fn check_manifests(scenario: &Scenario) -> Result<(), Vec<ScenarioError>> {
    // Each manifest, and whether an object is deleted before it is applied.
    let mut manifests: Vec<(&Manifest, bool)> =
        scenario.objects.iter().map(|it| (it, false)).collect();
    let mut follows_deletion = false;
    for step in &scenario.actions {
        match &step.action {
            UserAction::Apply(_, list) => {
                manifests.extend(list.iter().map(|it| (it, follows_deletion)));
            }
            UserAction::Delete(_) => follows_deletion = true,
            _ => {}
        }
    }
    if manifests.is_empty() {
        return Ok(());
    }
    let manifest_errors = SimWorld::run(0, |world| async move {
        let spec = SimClusterSpec { consensus: Consensus::Model, ..SimClusterSpec::new(1, 0) };
        // If the cluster does not start, the actual scenario run reports that failure.
        let Ok(cluster) = SimCluster::start(world, &spec).await else { return Vec::new() };
        let kubectl = SimKubectl::new(&cluster, &scenario.kinds);
        let (mut manifest_errors, mut follows_failure) = (Vec::new(), false);
        for (manifest, follows_deletion) in manifests {
            let Err(error) = kubectl.apply_once(manifest, CRD_TIMEOUT).await else { continue };
            if is_manifest_error(&error, follows_failure, follows_deletion) {
                let cause = error.to_string();
                let cause: Vec<&str> = cause.lines().map(str::trim).collect();
                let message = format!("{}: {}", manifest.location, cause.join(" "));
                manifest_errors.push(ScenarioError { file: scenario.file.clone(), message });
            }
            follows_failure = true;
            if manifest_errors.len() == MANIFEST_ERRORS_MAX {
                break;
            }
        }
        manifest_errors
    });
    if manifest_errors.is_empty() { Ok(()) } else { Err(manifest_errors) }
}

fn is_manifest_error(
    error: &KubectlApplyError,
    follows_failure: bool,
    follows_deletion: bool,
) -> bool {
    match error {
        // The object may depend on the namespace or CRD that failed.
        KubectlApplyError::CrdNotEstablished(_) | KubectlApplyError::Rejected { code: 404, .. } => {
            !follows_failure
        }
        // If the run deletes an object first, a later manifest may recreate it with different immutable fields, or
        // reuse its address.
        KubectlApplyError::Rejected { code: 422, message } if follows_deletion => {
            !["immutable", "Forbidden", "may not change", "allocated"]
                .iter()
                .any(|it| message.contains(it))
        }
        KubectlApplyError::Rejected { code: 400 | 405 | 413 | 422, .. } => true,
        KubectlApplyError::Rejected { message, .. } => message.starts_with(UNKNOWN_FIELD_MESSAGE),
        KubectlApplyError::NotSent(_) => false,
    }
}
