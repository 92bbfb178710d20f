//! The part of NodeRestriction for PodCertificateRequests. Signers trust the identities in a request, so a node may
//! name only itself, one of its own pods, and that pod's service account and signers.

use kactor_json::Value;
use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;

use super::certificate_approval::GROUP;
use super::plugin::AdmissionContext;
use crate::authorize::attributes::Attributes;
use crate::request::Resource;

/// The verb that allows a signer that the pod does not mount. The resource is the signer's name, not `signers`.
const VERB: &str = "request-podcertificate-signer";

/// `new` is `None` for a deletion.
pub(super) fn check(
    admission: &AdmissionContext<'_>,
    node: &str,
    new: Option<&Value>,
) -> Result<(), Status> {
    let name = new.or(admission.old).map(meta::name).unwrap_or_default();
    let forbid = |message: String| admission.forbid(name, &message);
    let Some(request) = new.filter(|_| admission.old.is_none()) else {
        return Err(forbid(format!("node {node:?} can only create PodCertificateRequests")));
    };
    let (spec, namespace) = (json::get(request, "spec"), meta::namespace(request));
    let named_node = json::text(spec, "nodeName");
    if named_node != node {
        return Err(forbid(format!(
            "PodCertificateRequest.Spec.NodeName={named_node:?}, which is not the requesting node {node:?}"
        )));
    }
    let find = |resource: &str, namespace: &str, name: &str, uid: &str| {
        let key = Key::new("", resource, namespace, name).ok();
        let stored = key.and_then(|it| admission.deps.store.get(&it));
        let object = stored.and_then(|it| serde_json::from_slice::<Value>(&it.value.body).ok());
        object.filter(|it| json::text(it, "metadata.uid") == uid).ok_or_else(|| {
            forbid(format!(
                "{resource} {name:?} with the UID {uid:?}, named in the PodCertificateRequest, not found"
            ))
        })
    };
    find("nodes", "", node, json::text(spec, "nodeUID"))?;
    let pod = find("pods", namespace, json::text(spec, "podName"), json::text(spec, "podUID"))?;
    let pod_name = format!("{namespace}/{}", meta::name(&pod));
    if json::text(&pod, "spec.nodeName") != node {
        return Err(forbid(format!(
            "pod {pod_name:?} is not running on node {node:?} named in the PodCertificateRequest"
        )));
    }
    if meta::annotation(&pod, MIRROR_POD_ANNOTATION).is_some() {
        return Err(forbid(format!("pod {pod_name:?} is a mirror pod")));
    }
    let account = json::text(spec, "serviceAccountName");
    let pod_account = json::text(&pod, "spec.serviceAccountName");
    if account != pod_account {
        return Err(forbid(format!(
            "PodCertificateRequest for pod {pod_name:?} contains serviceAccountName ({account:?}) that differs from \
             running pod ({pod_account:?})"
        )));
    }
    find("serviceaccounts", namespace, account, json::text(spec, "serviceAccountUID"))?;
    let signer = json::text(spec, "signerName");
    let volumes = json::list(&pod, "spec.volumes").iter();
    let mut sources = volumes.flat_map(|it| json::list(it, "projected.sources"));
    let resource = Resource::new(GROUP, "v1", signer).in_namespace(namespace);
    let attributes = Attributes::new(&admission.request.caller.user, VERB, &resource);
    if sources.any(|it| json::text(it, "podCertificate.signerName") == signer)
        || admission.permissions.authorize(&admission.deps.authorizer, &attributes).is_allowed()
    {
        return Ok(());
    }
    Err(forbid(format!("pod {pod_name:?} has no podCertificate volume for the signer {signer:?}")))
}
