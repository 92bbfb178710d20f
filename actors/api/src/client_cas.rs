//! The `extension-apiserver-authentication` ConfigMap, which tells extension API servers how to authenticate requests.
//!
//! They read it at startup through the role `extension-apiserver-authentication-reader`. A client with a certificate
//! from the front-proxy CA may assert a user in request headers. A client with a certificate from the client CA is the
//! user named in that certificate.

use kactor_json::{Value, json};
use kactor_pki::{ClientCas, FRONT_PROXY_COMMON_NAME};

pub(crate) fn config_map(cas: &ClientCas) -> Value {
    // Values are strings, so lists are JSON-encoded.
    let list = |it: &str| json!([it]).to_string();
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "extension-apiserver-authentication", "namespace": "kube-system"},
        "data": {
            "client-ca-file": cas.client_ca,
            "requestheader-allowed-names": list(FRONT_PROXY_COMMON_NAME),
            "requestheader-client-ca-file": cas.front_proxy_ca,
            "requestheader-extra-headers-prefix": list("X-Remote-Extra-"),
            "requestheader-group-headers": list("X-Remote-Group"),
            "requestheader-uid-headers": list("X-Remote-Uid"),
            "requestheader-username-headers": list("X-Remote-User"),
        },
    })
}
