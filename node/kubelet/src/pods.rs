//! `/pods` and `/runningpods/`: the pods assigned to this node, and those that its container runtime is running.

use bytes::{BufMut, Bytes, BytesMut};
use kactor_drivers::status::{ContainerState, SandboxStatus};
use kactor_json::{Value, json};

/// Builds a `v1.PodList` from already serialized pods.
pub fn list(pods: &[Bytes]) -> Bytes {
    let prefix = br#"{"kind":"PodList","apiVersion":"v1","metadata":{},"items":["#;
    let len = prefix.len() + pods.iter().map(|it| it.len() + 1).sum::<usize>() + 2;
    let mut body = BytesMut::with_capacity(len);
    body.put_slice(prefix);
    for (index, pod) in pods.iter().enumerate() {
        if index > 0 {
            body.put_u8(b',');
        }
        body.put_slice(pod);
    }
    body.put_slice(b"]}");
    body.freeze()
}

/// Lists the running pods with what the container runtime knows about them: names and images.
pub fn running(sandboxes: &[SandboxStatus]) -> Value {
    let items: Vec<Value> = sandboxes.iter().map(running_pod).collect();
    json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items })
}

fn running_pod(sandbox: &SandboxStatus) -> Value {
    let running = sandbox.containers.iter();
    let running = running.filter(|it| matches!(it.state, ContainerState::Running { .. }));
    let containers: Vec<Value> =
        running.map(|it| json!({ "name": it.id().name, "image": it.spec.image })).collect();
    let spec = &sandbox.spec;
    json!({
        "metadata": { "name": spec.name, "namespace": spec.namespace, "uid": spec.id.0 },
        "spec": { "containers": containers },
        "status": {},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_list_is_valid_json() {
        for n in 0..3 {
            let pods = vec![Bytes::from_static(br#"{"kind":"Pod"}"#); n];
            let pod_list: Value = serde_json::from_slice(&list(&pods)).unwrap();
            assert_eq!(
                (&pod_list["kind"], pod_list["items"].as_array().unwrap().len()),
                (&json!("PodList"), n)
            );
        }
    }
}
