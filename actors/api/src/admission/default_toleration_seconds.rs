//! Adds default tolerations for the `not-ready` and `unreachable` taints to pods; five minutes unless configured.
//!
//! Updates get them too, so applying a manifest with its own list of tolerations does not remove the defaults.
//! Reference: Kubernetes plugin/pkg/admission/defaulttolerationseconds.

use kactor_json::Value;
use kactor_model::well_known::UNREACHABLE_TAINT;
use kactor_objects::admission::add_default_tolerations;
use kactor_objects::json;
use kactor_objects::status::Status;

use super::plugin::{AdmissionContext, AdmissionPlugin};

const FAST_UNREACHABLE_SECONDS: u32 = 3;
/// A node that reports NotReady is alive, and may only be waiting for its container runtime to restart.
const FAST_NOT_READY_SECONDS: u32 = 30;

/// The lengths of the default tolerations. The default is that of kube-apiserver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DefaultTolerations {
    /// Applies to all pods, and overrides `is_fast`.
    pub not_ready_seconds: Option<u32>,
    /// Applies to all pods, and overrides `is_fast`.
    pub unreachable_seconds: Option<u32>,
    /// Whether stateless pods get short tolerations.
    pub is_fast: bool,
}

impl DefaultTolerations {
    /// Returns `None` for Kubernetes' default.
    fn seconds(self, taint: &str, pod: &Value) -> Option<u32> {
        let (configured, fast) = match taint {
            UNREACHABLE_TAINT => (self.unreachable_seconds, FAST_UNREACHABLE_SECONDS),
            _ => (self.not_ready_seconds, FAST_NOT_READY_SECONDS),
        };
        configured.or_else(|| (self.is_fast && is_stateless(pod)).then_some(fast))
    }
}

/// Whether the pod will be replaced, and its replacement may run while the pod itself still does. An unreachable host
/// may be running, and only volumes that are attached are protected from a second writer.
fn is_stateless(pod: &Value) -> bool {
    let is_replica = json::list(pod, "metadata.ownerReferences").iter().any(|it| {
        json::is_true(it, "controller")
            && matches!(json::text(it, "kind"), "ReplicaSet" | "ReplicationController")
    });
    let is_own_volume = |volume: &Value| {
        let sources =
            ["configMap", "secret", "projected", "downwardAPI", "emptyDir", "image", "hostPath"];
        sources.iter().any(|it| !json::get(volume, it).is_null())
    };
    is_replica && json::list(pod, "spec.volumes").iter().all(is_own_volume)
}

pub(super) struct DefaultTolerationSeconds;

impl AdmissionPlugin for DefaultTolerationSeconds {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if !admission.is_kind("", "Pod") || admission.subresource.is_some() {
            return Ok(());
        }
        let n_before = json::list(new, "spec.tolerations").len();
        add_default_tolerations(new);
        let added_defaults = json::list(new, "spec.tolerations").len() > n_before;
        let settings = admission.deps.settings.tolerations;
        if added_defaults && settings != DefaultTolerations::default() {
            let mut tolerations = json::list(new, "spec.tolerations").to_vec();
            for toleration in &mut tolerations[n_before..] {
                if let Some(seconds) = settings.seconds(json::text(toleration, "key"), new) {
                    json::set(toleration, "tolerationSeconds", i64::from(seconds));
                }
            }
            json::set(new, "spec.tolerations", tolerations);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn fast_failover_shortens_only_the_tolerations_of_stateless_pods() {
        let fast = DefaultTolerations { is_fast: true, ..DefaultTolerations::default() };
        let configured = DefaultTolerations { unreachable_seconds: Some(9), ..fast };
        for (owner, source, expected) in [
            ("ReplicaSet", "emptyDir", Some(3)),
            ("ReplicaSet", "persistentVolumeClaim", None),
            ("ReplicaSet", "iscsi", None),
            ("StatefulSet", "emptyDir", None),
            ("Job", "emptyDir", None),
        ] {
            let mut volume = json!({"name": "a"});
            json::set(&mut volume, source, json!({}));
            let pod = json!({
                "metadata": {"ownerReferences": [{"kind": owner, "controller": true}]},
                "spec": {"volumes": [volume]},
            });
            assert_eq!(fast.seconds(UNREACHABLE_TAINT, &pod), expected, "{owner} {source}");
            assert_eq!(configured.seconds(UNREACHABLE_TAINT, &pod), Some(9));
        }
    }
}
