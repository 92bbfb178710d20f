//! Writes a generated pod as a manifest.
//!
//! A server answers probes from files in the directory `/control/NAME`, and exits with the code that it reads from a
//! FIFO there. It opens that FIFO last, as descriptor 3, which shows that it is set up.

use kactor_tests::harness::busybox;
use serde_json::{Value, json};

use super::plan::{ContainerShape, Obstacle, Plan, Resources, Role};

/// Keeps a deleted pod, so that its last status can be compared.
const FINALIZER: &str = "example.com/parity";

/// The name of the pod and of its Secret.
pub fn name(plan: &Plan) -> String {
    format!("seed-{}", plan.seed)
}

pub fn secret(plan: &Plan, version: u32) -> Value {
    json!({ "metadata": { "name": name(plan) }, "stringData": { "key": version.to_string() } })
}

pub fn pod(plan: &Plan, node: &str) -> Value {
    let (shape, name) = (&plan.shape, name(plan));
    let containers = |is_main: bool| -> Vec<Value> {
        let all = shape.containers.iter().enumerate();
        let selected = all.filter(|(_, it)| (it.role == Role::Main) == is_main);
        selected.map(|(index, it)| container(plan, it, 8000 + index)).collect()
    };
    let label =
        json!({ "path": "label", "fieldRef": { "fieldPath": "metadata.labels['version']" } });
    let mut spec = json!({
        "nodeSelector": { "kubernetes.io/hostname": node },
        "restartPolicy": format!("{:?}", shape.restart_policy),
        "terminationGracePeriodSeconds": 3,
        "automountServiceAccountToken": false,
        "shareProcessNamespace": shape.shares_processes,
        "initContainers": containers(false),
        "containers": containers(true),
        "volumes": [
            { "name": "control", "emptyDir": {} },
            { "name": "secret", "secret": { "secretName": name, "defaultMode": 0o440 } },
            { "name": "info", "downwardAPI": { "items": [label] } },
        ],
    });
    if shape.is_non_root {
        spec["securityContext"] = json!({ "runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 3000 });
    }
    let metadata = json!({ "name": name, "labels": { "version": "0" }, "finalizers": [FINALIZER] });
    json!({ "metadata": metadata, "spec": spec })
}

fn container(plan: &Plan, shape: &ContainerShape, port: usize) -> Value {
    let (name, obstacle) = (&shape.name, plan.shape.obstacle);
    let script = match shape.role {
        Role::Init { fails_once: false } => "true".to_owned(),
        Role::Init { fails_once: true } => {
            format!("[ -e /control/{name} ] || {{ touch /control/{name}; exit 7; }}")
        }
        Role::Sidecar | Role::Main => server_script(name, port, shape.handles_sigterm),
    };
    let key = if obstacle == Some(Obstacle::MissingKey) { "missing" } else { "key" };
    let mut container = json!({
        "name": name,
        "image": if obstacle == Some(Obstacle::MissingImage) { "missing:1" } else { busybox::IMAGE },
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", script],
        "env": [{ "name": "KEY", "valueFrom": { "secretKeyRef": { "name": self::name(plan), "key": key } } }],
        "resources": resources(shape.resources, 100),
        "volumeMounts": [
            { "name": "control", "mountPath": "/control" },
            { "name": "secret", "mountPath": "/secret" },
            { "name": "secret", "mountPath": "/key", "subPath": "key" },
            { "name": "info", "mountPath": "/info" },
        ],
    });
    let probe = |path: &str, failures: u32| {
        let get = json!({ "port": port, "path": path });
        json!({ "httpGet": get, "periodSeconds": 1, "timeoutSeconds": 60, "failureThreshold": failures })
    };
    if shape.role == Role::Sidecar {
        container["restartPolicy"] = json!("Always");
    }
    // A sidecar's startup probe also keeps the pod from ending before the sidecar handles SIGTERM.
    if shape.has_liveness_probe || shape.role == Role::Sidecar {
        container["startupProbe"] = probe("/live", 120);
    }
    if shape.has_liveness_probe {
        container["livenessProbe"] = probe("/live", 1);
    }
    if shape.has_readiness_probe {
        container["readinessProbe"] = probe("/ready", 1);
    }
    if shape.has_hooks {
        let hook = json!({ "exec": { "command": ["true"] } });
        container["lifecycle"] = json!({ "postStart": hook, "preStop": hook });
    }
    if shape.restarts_on_resize {
        let policy = |it| json!({ "resourceName": it, "restartPolicy": "RestartContainer" });
        container["resizePolicy"] = json!([policy("cpu"), policy("memory")]);
    }
    container
}

fn server_script(name: &str, port: usize, handles_sigterm: bool) -> String {
    let trap = if handles_sigterm { "trap 'exit 0' TERM" } else { "trap '' TERM" };
    format!(
        "{trap}; mkdir -p /control/{name}; cd /control/{name}; rm -f exit; busybox mkfifo exit; touch live ready; \
         httpd -p {port} </dev/null >/dev/null 2>&1; exec 3<>exit; read code <&3; \
         echo code $code >/dev/termination-log; exit $code"
    )
}

pub fn debug_container() -> Value {
    json!({
        "name": "debug", "image": busybox::IMAGE, "imagePullPolicy": "Never",
        "command": ["sh", "-c", server_script("debug", 9000, true)],
        "volumeMounts": [{ "name": "control", "mountPath": "/control" }],
    })
}

pub fn resources(kind: Resources, percent: u64) -> Value {
    let amounts = |cpu_milli: u64, memory_mib: u64| {
        let (cpu, memory) = (cpu_milli * percent / 100, memory_mib * percent / 100);
        json!({ "cpu": format!("{cpu}m"), "memory": format!("{memory}Mi") })
    };
    let (requests, limits) = (amounts(10, 16), amounts(400, 96));
    match kind {
        Resources::None => json!({}),
        Resources::Requests => json!({ "requests": requests }),
        Resources::MemoryLimit => {
            json!({ "requests": requests, "limits": { "memory": limits["memory"] } })
        }
        Resources::Limits => json!({ "requests": requests, "limits": limits }),
        // The requests of all seeds that run at once must fit on two cores.
        Resources::Guaranteed => json!({ "requests": amounts(60, 64), "limits": amounts(60, 64) }),
    }
}
