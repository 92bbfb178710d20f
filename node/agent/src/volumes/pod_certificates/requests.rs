//! The API calls behind a pod certificate: its PodCertificateRequest and its Events.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_mounts::certificate_sources::PodCertificateSource;
use kactor_pod::spec::Pod;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};

use crate::api::{ApiCallError, call_for_object, core_target};
use crate::node::object_event::build_event;
use crate::volumes::VolumeContext;

const GROUP: &str = "certificates.k8s.io";
const RESOURCE: &str = "podcertificaterequests";

/// A collection in the pod's namespace.
fn collection(pod: &Pod, group: &str, resource: &str) -> ApiTarget {
    let target = core_target(resource, &pod.metadata.namespace, "");
    ApiTarget { group: group.to_owned(), name: None, ..target }
}

async fn post(ctx: &VolumeContext, target: ApiTarget, body: &Value) -> Result<Value, ApiCallError> {
    let call =
        CallApi { verb: ApiVerb::Create, target, options: vec![], body: body.to_string().into() };
    call_for_object(ctx.control_plane.as_ref(), call).await
}

async fn get_uid(ctx: &VolumeContext, target: ApiTarget) -> Result<String, ApiCallError> {
    let call = CallApi { verb: ApiVerb::Get, target, options: vec![], body: bytes::Bytes::new() };
    let object = call_for_object(ctx.control_plane.as_ref(), call).await?;
    Ok(json::text(&object, "metadata.uid").to_owned())
}

/// Creates a request and returns its name. It is owned by the pod, so it is deleted with it.
pub(super) async fn create(
    ctx: &VolumeContext,
    pod: &Pod,
    source: &PodCertificateSource,
    stub_request: &[u8],
) -> Result<String, ApiCallError> {
    let (meta, node) = (&pod.metadata, ctx.config.node_name.as_str());
    let account = pod.spec.service_account_name.as_deref().unwrap_or("default");
    let account_uid =
        get_uid(ctx, core_target("serviceaccounts", &meta.namespace, account)).await?;
    let node_target = ApiTarget { namespace: None, ..core_target("nodes", "", node) };
    let node_uid = get_uid(ctx, node_target).await?;
    let request = json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "PodCertificateRequest",
        "metadata": {
            "generateName": "req-",
            "namespace": meta.namespace,
            "ownerReferences": [
                {"apiVersion": "v1", "kind": "Pod", "name": meta.name, "uid": meta.uid},
            ],
        },
        "spec": {
            "signerName": source.signer_name,
            "podName": meta.name,
            "podUID": meta.uid,
            "serviceAccountName": account,
            "serviceAccountUID": account_uid,
            "nodeName": node,
            "nodeUID": node_uid,
            "maxExpirationSeconds": source.max_expiration_seconds,
            "stubPKCS10Request": STANDARD.encode(stub_request),
            "unverifiedUserAnnotations": source.user_annotations,
        },
    });
    let created = post(ctx, collection(pod, GROUP, RESOURCE), &request).await?;
    Ok(json::text(&created, "metadata.name").to_owned())
}

/// Returns the request, or `None` if it was deleted. It lists, because a node's `get` of a deleted request is forbidden
/// and would look like any other denial.
pub(super) async fn find(
    ctx: &VolumeContext,
    pod: &Pod,
    name: &str,
) -> Result<Option<Value>, ApiCallError> {
    let selector = format!("spec.nodeName={},metadata.name={name}", ctx.config.node_name);
    let call = CallApi {
        verb: ApiVerb::List,
        target: collection(pod, GROUP, RESOURCE),
        options: vec![("fieldSelector".to_owned(), selector)],
        body: bytes::Bytes::new(),
    };
    let list = call_for_object(ctx.control_plane.as_ref(), call).await?;
    Ok(json::list(&list, "items").first().cloned())
}

/// Returns whether the Event was stored.
pub(super) async fn record_warning(
    ctx: &VolumeContext,
    pod: &Pod,
    reason: &str,
    message: &str,
) -> bool {
    let meta = &pod.metadata;
    let object = json!({
        "apiVersion": "v1", "kind": "Pod",
        "namespace": meta.namespace, "name": meta.name, "uid": meta.uid,
    });
    let event = build_event(&ctx.env, &ctx.config.node_name, object, ("Warning", reason), message);
    post(ctx, collection(pod, "", "events"), &event).await.is_ok()
}
