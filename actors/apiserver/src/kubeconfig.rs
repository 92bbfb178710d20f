//! Builds a kubeconfig: the API's address, its CA and the client's credentials.
//!
//! The kubeconfig is a JSON value, so that the CLI can merge its three entries into an existing file. Certificates are
//! embedded as base64, so that the file works wherever it is copied.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::{Value, json};
use kactor_pki::TlsIdentity;

/// Builds a kubeconfig with one cluster, one user and one context, all called `name`, with that context as the current
/// one.
pub fn build(name: &str, server: &str, ca_pem: &str, client: &TlsIdentity) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{
            "name": name,
            "cluster": {"certificate-authority-data": STANDARD.encode(ca_pem), "server": server},
        }],
        "users": [{
            "name": name,
            "user": {
                "client-certificate-data": STANDARD.encode(&client.cert_pem),
                "client-key-data": STANDARD.encode(&client.key_pem),
            },
        }],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        "current-context": name,
        "preferences": {},
    })
}

/// Serializes a kubeconfig as YAML.
pub fn to_yaml(kubeconfig: &Value) -> String {
    // Write each certificate on one line, as other tools do.
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    serde_saphyr::to_string_with_options(kubeconfig, options)
        .expect("a JSON value always serializes as YAML")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_strings_are_quoted() {
        let tricky = [
            "yes",
            "on",
            "n",
            "~",
            "null",
            "true",
            "0o17",
            "007",
            "1_000",
            "1:30",
            "1e3",
            ".inf",
            "",
            " a ",
            "a: b",
            "# a",
            "- a",
            "a\nb\n",
            "'",
            "\"",
            "2026-11-21",
            "<<",
            "=",
            "!x",
            "&a",
            "*a",
            "{",
            "%",
        ];
        let value = json!({ "values": tricky, "none": null, "flag": true, "n": 7, "half": 0.5, "empty": {}, "list": [] });
        let text = to_yaml(&value);
        assert_eq!(serde_saphyr::from_str::<Value>(&text).unwrap(), value, "{text}");
        // kubectl reads YAML 1.1, in which more unquoted scalars are not strings.
        for word in ["yes", "on", "n", "0o17", "007", "1_000", "1:30", "2026-11-21"] {
            assert!(
                text.contains(&format!("'{word}'")) || text.contains(&format!("\"{word}\"")),
                "{word}: {text}"
            );
        }
        let long = json!({ "key": "QUJD".repeat(100) });
        assert_eq!(to_yaml(&long), format!("key: {}\n", "QUJD".repeat(100)));
    }

    #[test]
    fn kubeconfig_round_trips_through_yaml() {
        let client = TlsIdentity { cert_pem: "CERT\n".to_owned(), key_pem: "KEY\n".to_owned() };
        let kubeconfig = build("kactor", "https://127.0.0.1:6443", "CA\n", &client);
        let parsed: Value = serde_saphyr::from_str(&to_yaml(&kubeconfig)).unwrap();
        assert_eq!(parsed, kubeconfig);
        assert_eq!(parsed["users"][0]["user"]["client-key-data"], STANDARD.encode("KEY\n"));
    }
}
