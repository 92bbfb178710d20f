//! Fetches the ClusterTrustBundles that a projected volume selects, and merges them into one file.

use kactor_interfaces::ControlPlaneClient;
use kactor_json::Value;
use kactor_model::json;
use kactor_model::labels::LabelSelector;
use kactor_mounts::certificate_sources::TrustBundleSource;
use kactor_pki::pem_certificates::merge_bundles;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};

use crate::api::{ApiCallError, call_for_object, get_object};
use crate::volumes::error::{CertificateError, PodVolumeError};

/// Returns the file's content, which is empty if an optional source selects nothing.
pub(super) async fn fetch(
    api: &dyn ControlPlaneClient,
    source: &TrustBundleSource,
) -> Result<String, PodVolumeError> {
    let bundles: Vec<Value> = match &source.name {
        Some(name) => get_object(api, target(Some(name.clone()))).await?.into_iter().collect(),
        None => list(api, source).await?,
    };
    if bundles.is_empty() && !source.optional {
        return Err(PodVolumeError::Certificate(match &source.name {
            Some(name) => CertificateError::BundleNotFound { name: name.clone() },
            None => CertificateError::NoBundleMatches,
        }));
    }
    let texts: Vec<&str> = bundles.iter().map(|it| json::text(it, "spec.trustBundle")).collect();
    Ok(merge_bundles(&texts))
}

async fn list(
    api: &dyn ControlPlaneClient,
    source: &TrustBundleSource,
) -> Result<Vec<Value>, ApiCallError> {
    let (Some(signer), Ok(selector @ LabelSelector::All(_))) =
        (&source.signer_name, LabelSelector::from_object(&source.label_selector))
    else {
        return Ok(Vec::new());
    };
    let options = vec![
        ("fieldSelector".to_owned(), format!("spec.signerName={signer}")),
        ("labelSelector".to_owned(), selector.to_string()),
    ];
    let call =
        CallApi { verb: ApiVerb::List, target: target(None), options, body: bytes::Bytes::new() };
    Ok(json::list(&call_for_object(api, call).await?, "items").to_vec())
}

fn target(name: Option<String>) -> ApiTarget {
    ApiTarget {
        group: "certificates.k8s.io".to_owned(),
        version: "v1".to_owned(),
        resource: "clustertrustbundles".to_owned(),
        subresource: None,
        namespace: None,
        name,
    }
}
