//! Tests of built-in admission plugins: limits, classes and signers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::{Value, json};
use kactor_objects::status::Status;

use super::fixture::{ApiFixture, pod};
use crate::{Operation, PatchType, Resource, User};

/// Returns the message after `… is forbidden: `.
fn forbidden_reason(outcome: Result<Value, Status>) -> String {
    let status = outcome.unwrap_err();
    assert_eq!(status.code, 403, "{status}");
    status.message.split_once(" is forbidden: ").expect("a Forbidden message").1.to_owned()
}

/// Returns a pod with these additional spec fields.
fn pod_with(name: &str, fields: Value) -> Value {
    let mut it = pod(name);
    for (field, value) in fields.as_object().unwrap() {
        it["spec"][field] = value.clone();
    }
    it
}

#[tokio::test]
async fn limit_range_sets_defaults_and_enforces_bounds() {
    let fixture = ApiFixture::new().await;
    let range = json!({"metadata": {"name": "sizes"}, "spec": {"limits": [
        {"type": "Container", "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"}},
        {"type": "Pod", "max": {"cpu": "1500m"}},
        {"type": "PersistentVolumeClaim", "max": {"storage": "2Gi"}},
    ]}});
    fixture.create("limitranges", range).await.unwrap();
    let small = fixture.create("pods", pod("small")).await.unwrap();
    assert_eq!(
        small["spec"]["containers"][0]["resources"],
        json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m"}})
    );
    assert_eq!(small["status"]["qosClass"], "Burstable");
    assert_eq!(
        small["metadata"]["annotations"]["kubernetes.io/limit-ranger"],
        "LimitRanger plugin set: cpu request for container main; cpu limit for container main"
    );
    let mut big = pod("big");
    big["spec"]["containers"][0]["resources"]["limits"]["cpu"] = json!("2");
    assert_eq!(
        forbidden_reason(fixture.create("pods", big).await),
        "[maximum cpu usage per Container is 1, but limit is 2, maximum cpu usage per Pod is 1500m, but limit is 2]"
    );
    let claim = json!({"metadata": {"name": "big"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "3Gi"}}}});
    assert_eq!(
        forbidden_reason(fixture.create("persistentvolumeclaims", claim).await),
        "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi"
    );
}

#[tokio::test]
async fn priority_comes_from_named_or_default_class() {
    let fixture = ApiFixture::new().await;
    let plain = fixture.create("pods", pod("plain")).await.unwrap();
    assert_eq!(plain["spec"]["priority"], 0);
    assert_eq!(plain["spec"]["preemptionPolicy"], "PreemptLowerPriority");
    let class = |name: &str, value: i64, is_default: bool| {
        json!({"metadata": {"name": name}, "value": value, "globalDefault": is_default,
            "preemptionPolicy": "Never"})
    };
    fixture.create("priorityclasses", class("high", 1000, false)).await.unwrap();
    fixture.create("priorityclasses", class("standard", 5, true)).await.unwrap();
    for (name, spec, expected) in [
        ("a", json!({}), json!(["standard", 5, "Never"])),
        ("b", json!({"priorityClassName": "high"}), json!(["high", 1000, "Never"])),
    ] {
        let spec = &fixture.create("pods", pod_with(name, spec)).await.unwrap()["spec"];
        let actual = json!([spec["priorityClassName"], spec["priority"], spec["preemptionPolicy"]]);
        assert_eq!(actual, expected);
    }
    for (spec, expected) in [
        (json!({"priorityClassName": "missing"}), "no PriorityClass with name missing was found"),
        (
            json!({"priority": 7}),
            "the integer value of priority (7) must not be provided in pod spec; priority admission controller \
             computed 5 from the given PriorityClass name",
        ),
    ] {
        assert_eq!(forbidden_reason(fixture.create("pods", pod_with("c", spec)).await), expected);
    }
    assert_eq!(
        forbidden_reason(fixture.create("priorityclasses", class("other", 1, true)).await),
        "PriorityClass standard is already marked as default. Only one default can exist"
    );
}

#[tokio::test]
async fn assigns_default_classes_and_checks_volume_expansion() {
    let fixture = ApiFixture::new().await;
    let class = json!({"provisioner": "example.com/disks", "metadata": {
        "name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}});
    fixture.create("storageclasses", class).await.unwrap();
    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let mut claim = fixture.create("persistentvolumeclaims", claim).await.unwrap();
    assert_eq!(claim["spec"]["storageClassName"], "disks");
    assert_eq!(claim["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    claim["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    fixture.update("persistentvolumeclaims/data/status", claim).await.unwrap();
    let larger_size = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    let expand =
        || fixture.patch("persistentvolumeclaims/data", PatchType::Merge, larger_size.clone());
    assert_eq!(
        forbidden_reason(expand().await),
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support \
         resize"
    );
    let allowed = json!({"allowVolumeExpansion": true});
    fixture.patch("storageclasses/disks", PatchType::Merge, allowed).await.unwrap();
    expand().await.unwrap();

    let class = json!({"spec": {"controller": "example.com/nginx"}, "metadata": {
        "name": "nginx", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}});
    fixture.create("ingressclasses", class).await.unwrap();
    let ingress = json!({"metadata": {"name": "web"}, "spec": {
        "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}});
    let ingress = fixture.create("ingresses", ingress).await.unwrap();
    assert_eq!(ingress["spec"]["ingressClassName"], "nginx");
}

#[tokio::test]
async fn built_in_ingress_class_is_default_only_without_other_classes() {
    for (existing_classes, is_default) in [(&[][..], true), (&["nginx"], false)] {
        let fixture = ApiFixture::new().await;
        for name in existing_classes {
            let class =
                json!({"spec": {"controller": "example.com/nginx"}, "metadata": {"name": name}});
            fixture.create("ingressclasses", class).await.unwrap();
        }
        fixture.api.create_ingress_class("kactor.dev/ingress", fixture.deadline()).await.unwrap();
        let created = fixture.get("ingressclasses/kactor").await.unwrap();
        let default_annotation =
            &created["metadata"]["annotations"]["ingressclass.kubernetes.io/is-default-class"];
        assert_eq!(default_annotation == "true", is_default, "{existing_classes:?}");
    }
}

#[tokio::test]
async fn restoring_default_tolerations_keeps_generation() {
    let fixture = ApiFixture::new().await;
    let created = fixture.create("pods", pod("a")).await.unwrap();
    let custom = json!({"key": "k", "operator": "Exists", "effect": "NoSchedule"});
    for (tolerations, n_tolerations, generation) in [(json!([]), 2, 1), (json!([custom]), 3, 2)] {
        let mut changed = created.clone();
        changed["metadata"].as_object_mut().unwrap().remove("resourceVersion");
        changed["spec"]["tolerations"] = tolerations;
        let updated = fixture.update("pods/a", changed).await.unwrap();
        assert_eq!(updated["spec"]["tolerations"].as_array().unwrap().len(), n_tolerations);
        assert_eq!(updated["metadata"]["generation"], generation);
    }
}

#[tokio::test]
async fn runtime_class_sets_overhead_and_scheduling() {
    let fixture = ApiFixture::new().await;
    let toleration = json!({"key": "vm", "operator": "Exists"});
    let class = json!({
        "metadata": {"name": "vm"}, "handler": "vm", "overhead": {"podFixed": {"cpu": "250m"}},
        "scheduling": {"nodeSelector": {"vm": "yes"}, "tolerations": [toleration]},
    });
    fixture.create("runtimeclasses", class).await.unwrap();
    let created = pod_with("a", json!({"runtimeClassName": "vm", "nodeSelector": {"disk": "ssd"}}));
    let spec = &fixture.create("pods", created).await.unwrap()["spec"];
    assert_eq!(spec["overhead"], json!({"cpu": "250m"}));
    assert_eq!(spec["nodeSelector"], json!({"disk": "ssd", "vm": "yes"}));
    assert!(spec["tolerations"].as_array().unwrap().contains(&toleration), "{spec}");
    for (spec, expected) in [
        (
            json!({"runtimeClassName": "missing"}),
            "pod rejected: RuntimeClass \"missing\" not found",
        ),
        (
            json!({"overhead": {"cpu": "1"}}),
            "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
        ),
        (
            json!({"runtimeClassName": "vm", "overhead": {"cpu": "1"}}),
            "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead",
        ),
        (
            json!({"runtimeClassName": "vm", "nodeSelector": {"vm": "no"}}),
            "conflict: runtimeClass.scheduling.nodeSelector[vm] = yes; pod.spec.nodeSelector[vm] = no",
        ),
    ] {
        assert_eq!(forbidden_reason(fixture.create("pods", pod_with("b", spec)).await), expected);
    }
}

#[tokio::test]
async fn device_admin_access_requires_namespace_label() {
    let fixture = ApiFixture::new().await;
    let claim_spec = |is_admin: bool| {
        let exactly = json!({"deviceClassName": "gpu", "adminAccess": is_admin});
        json!({"devices": {"requests": [{"name": "r", "exactly": exactly}]}})
    };
    for (nth, (label, is_admin, code)) in [
        (None, false, None),
        (None, true, Some(422)),
        (Some("yes"), true, Some(422)),
        (Some("true"), true, None),
    ]
    .into_iter()
    .enumerate()
    {
        let labels = json!({"resource.kubernetes.io/admin-access": label});
        let label_patch = json!({"metadata": {"labels": labels}});
        fixture.patch("namespaces/default", PatchType::Merge, label_patch).await.unwrap();
        for (resource, spec) in [
            ("resourceclaims", claim_spec(is_admin)),
            ("resourceclaimtemplates", json!({"spec": claim_spec(is_admin)})),
        ] {
            let target = Resource::new("resource.k8s.io", "v1", resource).in_namespace("default");
            let body = json!({"metadata": {"name": format!("c{nth}")}, "spec": spec});
            let request =
                fixture.request(&User::api_server(), Operation::Create, target, Some(body));
            let created = fixture.send(request).await;
            assert_eq!(created.err().map(|it| it.code), code, "{resource} {label:?} {is_admin}");
        }
    }
}

#[tokio::test]
async fn authorizes_each_part_of_resource_claim_status() {
    let fixture = ApiFixture::new().await;
    let (claims_group, group) = ("resource.k8s.io", "rbac.authorization.k8s.io");
    let account = "system:serviceaccount:default:driver";
    for (name, resource, verb) in [
        ("jane", "resourceclaims/status", "get"),
        ("binder", "resourceclaims/binding", "patch"),
        (account, "resourceclaims/driver", "associated-node:patch"),
    ] {
        let rule = |resource: &str, verb: &str| json!({"apiGroups": [claims_group], "resources": [resource], "verbs": [verb]});
        let rules = [rule("resourceclaims/status", "patch"), rule(resource, verb)];
        let role = json!({"metadata": {"name": name}, "rules": rules});
        fixture.create("clusterroles", role).await.unwrap();
        let binding = json!({
            "metadata": {"name": name},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "apiGroup": group, "name": name}],
        });
        fixture.create("clusterrolebindings", binding).await.unwrap();
    }
    let claims = Resource::new(claims_group, "v1", "resourceclaims").in_namespace("default");
    let device_request = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    let claim =
        json!({"metadata": {"name": "c"}, "spec": {"devices": {"requests": [device_request]}}});
    let request =
        fixture.request(&User::api_server(), Operation::Create, claims.clone(), Some(claim));
    fixture.send(request).await.unwrap();

    let [jane, binder] = ["jane", "binder"].map(|it| User::authenticated(it, &[]));
    let driver_on = |node: &str| {
        let mut user = User::authenticated(account, &[]);
        let key = "authentication.kubernetes.io/node-name".to_owned();
        user.extra.insert(key, vec![node.to_owned()]);
        user
    };
    let allocated = |is_admin: bool| {
        let name = json!({"key": "metadata.name", "operator": "In", "values": ["n1"]});
        let device = json!({"request": "r", "driver": "gpu.example.com", "pool": "p", "device": "d",
                            "adminAccess": is_admin});
        json!({"allocation": {"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [name]}]},
                              "devices": {"results": [device]}}})
    };
    let reserved = json!({"reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]});
    let device_status = |it: &str| {
        let device =
            json!({"driver": "gpu.example.com", "pool": "p", "device": "d", "data": {"is": it}});
        json!({"devices": [device]})
    };
    let cleared = json!({"allocation": null, "reservedFor": null, "devices": null});
    let (binding, driver) = ("resourceclaims/binding", "resourceclaims/driver");
    for (user, status, rejection) in [
        (&jane, allocated(false), Some(binding)),
        (&binder, allocated(true), Some("admin access to devices requires")),
        (&binder, allocated(false), None),
        (&jane, reserved.clone(), Some(binding)),
        (&binder, reserved, None),
        (&binder, device_status("healthy"), Some(driver)),
        (&driver_on("n2"), device_status("healthy"), Some(driver)),
        (&driver_on("n1"), device_status("healthy"), None),
        (&jane, cleared.clone(), Some(binding)),
        (&binder, cleared, None),
    ] {
        let target = claims.clone().named("c").subresource("status");
        let body = json!({"status": status});
        let request = fixture.request(user, Operation::Patch(PatchType::Merge), target, Some(body));
        let message = fixture.send(request).await.err().map(|it| it.message).unwrap_or_default();
        assert_eq!(message.is_empty(), rejection.is_none(), "{} {status}: {message}", user.name);
        assert!(
            message.contains(rejection.unwrap_or_default()),
            "{} {status}: {message}",
            user.name
        );
    }
}

/// Generated with openssl for `/O=system:masters/CN=eve`.
const MASTERS_CSR: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIGmMFoCAQAwJzEXMBUGA1UECgwOc3lzdGVtOm1hc3RlcnMxDDAKBgNVBAMMA2V2
ZTAqMAUGAytlcAMhAMj+Wd8eue9A7f9aEj3Yh4xW8YS45L/o6GK7HrT3ChODoAAw
BQYDK2VwA0EAx5RF9jzcfyAkzD/+ErsxCWOmnWgsSmutayEtmg+vGEbZGSRO4akr
0nqN/KCn2SFC8eYP+Lr5re/COob8UJNcDQ==
-----END CERTIFICATE REQUEST-----
";

#[tokio::test]
async fn approving_and_signing_require_signer_permission() {
    let fixture = ApiFixture::new().await;
    let request = |name: &str, signer: &str| {
        json!({"metadata": {"name": name}, "spec": {
            "request": STANDARD.encode(MASTERS_CSR), "signerName": signer, "usages": ["client auth"]}})
    };
    let path = "certificatesigningrequests";
    let masters = request("eve", "kubernetes.io/kube-apiserver-client");
    assert_eq!(
        forbidden_reason(fixture.create(path, masters).await),
        "use of kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed"
    );

    let (csr_group, group) = ("certificates.k8s.io", "rbac.authorization.k8s.io");
    let role = json!({"metadata": {"name": "approver"}, "rules": [
        {"apiGroups": [csr_group], "verbs": ["update"],
         "resources": [format!("{path}/approval"), format!("{path}/status")]},
        {"apiGroups": [csr_group], "verbs": ["approve"], "resources": ["signers"],
         "resourceNames": ["example.com/*"]},
    ]});
    fixture.create("clusterroles", role).await.unwrap();
    let binding = json!({
        "metadata": {"name": "approver"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "approver"},
        "subjects": [{"kind": "User", "apiGroup": group, "name": "jane"}],
    });
    fixture.create("clusterrolebindings", binding).await.unwrap();
    let jane = User::authenticated("jane", &[]);
    let set_condition = async |name: &str, subresource: &str, kind: &str| {
        let path = format!("{path}/{name}");
        let mut it = fixture.get(&path).await.unwrap();
        let condition = json!({"type": kind, "status": "True", "reason": "Test"});
        it["status"]["conditions"] = json!([condition]);
        fixture.send_as(&jane, Operation::Update, &format!("{path}/{subresource}"), Some(it)).await
    };
    for (name, signer) in [("permitted", "example.com/x"), ("other", "example.org/x")] {
        let mut csr = request(name, signer);
        csr["spec"]["username"] = json!("eve");
        let created = fixture.create(path, csr).await.unwrap();
        assert_eq!(created["spec"]["username"], "system:apiserver", "the API sets the username");
        assert_eq!(created["spec"]["groups"], json!(User::api_server().groups));
    }
    assert_eq!(
        forbidden_reason(set_condition("other", "approval", "Approved").await),
        "user not permitted to approve requests with signerName \"example.org/x\""
    );
    assert_eq!(
        forbidden_reason(set_condition("permitted", "status", "Failed").await),
        "user not permitted to sign requests with signerName \"example.com/x\""
    );
    let approved = set_condition("permitted", "approval", "Approved").await.unwrap();
    for time in ["lastUpdateTime", "lastTransitionTime"] {
        assert!(approved["status"]["conditions"][0][time].is_string(), "{time}");
    }
}

#[tokio::test]
async fn resize_must_fit_node_allocatable() {
    let fixture = ApiFixture::new().await;
    let containers = |cpu: &str, memory: &str| {
        let resources = json!({"requests": {"cpu": cpu, "memory": memory}});
        json!([{"name": "main", "image": "busybox", "resources": resources}])
    };
    for (name, os) in [("small", "linux"), ("other", "windows")] {
        let node = json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/os": os}},
            "status": {"allocatable": {"cpu": "2", "memory": "1Ki"}},
        });
        fixture.create("nodes", node).await.unwrap();
    }
    for (name, node) in [("a", "small"), ("b", "other"), ("c", "missing"), ("d", "")] {
        let spec = json!({"nodeName": node, "containers": containers("1", "1")});
        fixture.create("pods", pod_with(name, spec)).await.unwrap();
    }
    let resize = async |name: &str, cpu: &str, memory: &str| {
        let patch = json!({"spec": {"containers": containers(cpu, memory)}});
        fixture.patch(&format!("pods/{name}/resize"), PatchType::Merge, patch).await
    };
    resize("a", "2", "1Ki").await.unwrap();
    let rejection = resize("a", "3", "2Ki").await;
    assert!(format!("{rejection:?}").contains("NodeCapacity"), "{rejection:?}");
    assert_eq!(
        forbidden_reason(rejection),
        "node didn't have enough allocatable resources: cpu, requested: 3000, allocatable: 2000; \
         memory, requested: 2048, allocatable: 1024"
    );
    assert_eq!(
        forbidden_reason(resize("b", "2", "1").await),
        r#"pod resize is only supported on linux nodes, node "other" is "windows""#
    );
    assert_eq!(forbidden_reason(resize("c", "2", "1").await), r#"node "missing" not found"#);
    resize("c", "1", "1").await.expect("a no-op resize skips the node check");
    resize("d", "9", "1").await.expect("the pod has no node yet");
}

#[tokio::test]
async fn invalid_tls_secret_is_accepted_with_warning() {
    let fixture = ApiFixture::new().await;
    let warning = "tls: failed to find any PEM data in certificate input";
    for (name, kind, expected) in [("a", "kubernetes.io/tls", &[warning][..]), ("b", "Opaque", &[])]
    {
        let data = json!({"tls.crt": "x", "tls.key": "y"});
        let secret = json!({"metadata": {"name": name}, "type": kind, "stringData": data});
        let request = fixture.request(
            &User::api_server(),
            Operation::Create,
            fixture.resource("secrets"),
            Some(secret),
        );
        assert_eq!(fixture.api.handle(request).await.unwrap().warnings, expected);
    }
}
