//! The features that a GatewayClass lists in `status.supportedFeatures`.

use kactor_cache::ClusterCache;
use kactor_json::{Value, json};
use kactor_protocol::store::Key;

const CRD: &str = "gatewayclasses.gateway.networking.k8s.io";
const VERSION_ANNOTATION: &str = "gateway.networking.k8s.io/bundle-version";

/// The names that the conformance suite uses. The API requires them to be sorted.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule \
    GRPCRouteRequestHeaderModifier Gateway GatewayAddressEmpty GatewayBackendClientCertificate \
    GatewayFrontendClientCertificateValidation GatewayFrontendClientCertificateValidationInsecureFallback \
    GatewayHTTPListenerIsolation GatewayHTTPSListenerDetectMisdirectedRequests GatewayPort8080 \
    GatewayStaticAddresses HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode \
    HTTPRoute308RedirectStatusCode HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket \
    HTTPRouteBackendRequestHeaderModification HTTPRouteBackendTimeout HTTPRouteCORS \
    HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching HTTPRouteNamedRouteRule \
    HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite HTTPRoutePortRedirect \
    HTTPRouteQueryParamMatching HTTPRouteRequestMirror HTTPRouteRequestMultipleMirrors \
    HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout HTTPRouteResponseHeaderModification \
    HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute TLSRoute UDPRoute";

/// Returns null, which removes the field, if the installed CRD may lack the field or give it another type.
pub(super) fn supported(cache: &ClusterCache) -> Value {
    let key = Key::new("apiextensions.k8s.io", "customresourcedefinitions", "", CRD).ok();
    let meta = key.and_then(|it| cache.meta(&it));
    if meta.and_then(|it| it.annotation(VERSION_ANNOTATION)).is_some_and(is_before_1_4) {
        return Value::Null;
    }
    FEATURES.split(' ').map(|it| json!({"name": it})).collect()
}

/// Development builds have the version 0.0.0.
fn is_before_1_4(version: &str) -> bool {
    let mut parts = version.trim_start_matches('v').split('.').map(|it| it.parse::<u32>().ok());
    matches!(
        (parts.next().flatten(), parts.next().flatten()),
        (Some(0), Some(1..)) | (Some(1), Some(0..4))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_fit_the_schema_of_the_crds_that_get_them() {
        let names: Vec<&str> = FEATURES.split(' ').collect();
        assert!(names.is_sorted() && names.len() <= 64 && !names.contains(&""), "{names:?}");
        for (version, is_old) in [
            ("v0.8.1", true),
            ("v1.3.0", true),
            ("v1.4.0", false),
            ("v1.10.0", false),
            ("v0.0.0-dev", false),
        ] {
            assert_eq!(is_before_1_4(version), is_old, "{version}");
        }
    }
}
