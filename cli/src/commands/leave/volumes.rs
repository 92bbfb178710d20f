//! Names the local PVs whose data stays behind on a host that leaves.

use anyhow::Context;
use kactor_host::client::ApiClient;
use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;

pub(super) async fn list(client: &ApiClient, host: &str) -> anyhow::Result<Vec<Value>> {
    let path = format!("/api/v1/persistentvolumes?labelSelector={LOCAL_PV_NODE_LABEL}%3D{host}");
    let volumes = client.get(&path).await?.json().context("failed to list the host's volumes")?;
    Ok(json::list(&volumes, "items").to_vec())
}

/// Returns an empty string if there are no volumes.
pub(super) fn describe(host: &str, volumes: &[Value]) -> String {
    if volumes.is_empty() {
        return String::new();
    }
    let line = |volume: &Value| {
        let field = |path| json::text(volume, path);
        let (namespace, claim) = (field("spec.claimRef.namespace"), field("spec.claimRef.name"));
        let claim =
            if claim.is_empty() { "no PVC".to_owned() } else { format!("PVC {namespace}/{claim}") };
        format!("  - {} ({claim}) in {}\n", meta::name(volume), field("spec.local.path"))
    };
    format!(
        "{host} holds the data of these volumes, which is not moved; their pods will wait until it is \
         restored or the PVCs are recreated:\n{}",
        volumes.iter().map(line).collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn names_each_volume_with_its_claim_and_directory() {
        assert_eq!(describe("b", &[]), "");
        let volume = json!({
            "metadata": { "name": "pvc-1" },
            "spec": { "claimRef": { "namespace": "shop", "name": "db" }, "local": { "path": "/v/pvc-1" } },
        });
        let text = describe("b", &[volume]);
        assert!(text.ends_with(":\n  - pvc-1 (PVC shop/db) in /v/pvc-1\n"), "{text}");
    }
}
