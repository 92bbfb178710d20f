//! What is added to objects and forbidden to them by their surroundings: limits, classes, signers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_objects::status::Status;
use serde_json::{Value, json};

use super::world::{World, pod};
use crate::{Operation, PatchType, Resource, User};

/// Why, behind `… is forbidden: `.
fn why(outcome: Result<Value, Status>) -> String {
    let status = outcome.unwrap_err();
    assert_eq!(status.code, 403, "{status}");
    status.message.split_once(" is forbidden: ").expect("it says what is forbidden").1.to_owned()
}

/// A pod whose spec has these fields too.
fn pod_with(name: &str, fields: Value) -> Value {
    let mut it = pod(name);
    for (field, value) in fields.as_object().unwrap() {
        it["spec"][field] = value.clone();
    }
    it
}

#[tokio::test]
async fn limits_of_a_namespace_fill_in_and_bound_what_is_asked_for() {
    let world = World::new().await;
    let range = json!({"metadata": {"name": "sizes"}, "spec": {"limits": [
        {"type": "Container", "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"}},
        {"type": "Pod", "max": {"cpu": "1500m"}},
        {"type": "PersistentVolumeClaim", "max": {"storage": "2Gi"}},
    ]}});
    world.create("limitranges", range).await.unwrap();
    let small = world.create("pods", pod("small")).await.unwrap();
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
        why(world.create("pods", big).await),
        "[maximum cpu usage per Container is 1, but limit is 2, maximum cpu usage per Pod is 1500m, but limit is 2]"
    );
    let claim = json!({"metadata": {"name": "big"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "3Gi"}}}});
    assert_eq!(
        why(world.create("persistentvolumeclaims", claim).await),
        "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi"
    );
}

#[tokio::test]
async fn a_priority_comes_from_its_class_or_from_the_default_one() {
    let world = World::new().await;
    let plain = world.create("pods", pod("plain")).await.unwrap();
    assert_eq!(plain["spec"]["priority"], 0);
    assert_eq!(plain["spec"]["preemptionPolicy"], "PreemptLowerPriority");
    let class = |name: &str, value: i64, is_default: bool| {
        json!({"metadata": {"name": name}, "value": value, "globalDefault": is_default,
            "preemptionPolicy": "Never"})
    };
    world.create("priorityclasses", class("high", 1000, false)).await.unwrap();
    world.create("priorityclasses", class("usual", 5, true)).await.unwrap();
    for (name, spec, expected) in [
        ("a", json!({}), json!(["usual", 5, "Never"])),
        ("b", json!({"priorityClassName": "high"}), json!(["high", 1000, "Never"])),
    ] {
        let spec = &world.create("pods", pod_with(name, spec)).await.unwrap()["spec"];
        let found = json!([spec["priorityClassName"], spec["priority"], spec["preemptionPolicy"]]);
        assert_eq!(found, expected);
    }
    for (spec, expected) in [
        (json!({"priorityClassName": "lost"}), "no PriorityClass with name lost was found"),
        (
            json!({"priority": 7}),
            "the integer value of priority (7) must not be provided in pod spec; priority admission controller \
             computed 5 from the given PriorityClass name",
        ),
    ] {
        assert_eq!(why(world.create("pods", pod_with("c", spec)).await), expected);
    }
    assert_eq!(
        why(world.create("priorityclasses", class("other", 1, true)).await),
        "PriorityClass usual is already marked as default. Only one default can exist"
    );
}

#[tokio::test]
async fn claims_and_ingresses_get_default_classes_and_volumes_grow_if_theirs_lets_them() {
    let world = World::new().await;
    let class = json!({"provisioner": "example.com/disks", "metadata": {
        "name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}});
    world.create("storageclasses", class).await.unwrap();
    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let mut claim = world.create("persistentvolumeclaims", claim).await.unwrap();
    assert_eq!(claim["spec"]["storageClassName"], "disks");
    assert_eq!(claim["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    claim["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    world.update("persistentvolumeclaims/data/status", claim).await.unwrap();
    let grown = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    let grow = || world.patch("persistentvolumeclaims/data", PatchType::Merge, grown.clone());
    assert_eq!(
        why(grow().await),
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support \
         resize"
    );
    let allowed = json!({"allowVolumeExpansion": true});
    world.patch("storageclasses/disks", PatchType::Merge, allowed).await.unwrap();
    grow().await.unwrap();

    let class = json!({"spec": {"controller": "example.com/door"}, "metadata": {
        "name": "door", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}});
    world.create("ingressclasses", class).await.unwrap();
    let ingress = json!({"metadata": {"name": "web"}, "spec": {
        "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}});
    let ingress = world.create("ingresses", ingress).await.unwrap();
    assert_eq!(ingress["spec"]["ingressClassName"], "door");
}

#[tokio::test]
async fn our_ingress_class_is_the_default_where_nobody_served_ingresses_before() {
    for (others, is_default) in [(&[][..], true), (&["door"], false)] {
        let world = World::new().await;
        for name in others {
            let class =
                json!({"spec": {"controller": "example.com/door"}, "metadata": {"name": name}});
            world.create("ingressclasses", class).await.unwrap();
        }
        world.api.offer_ingress_class("kactor.dev/ingress", world.deadline()).await.unwrap();
        let made = world.get("ingressclasses/kactor").await.unwrap();
        let marked =
            &made["metadata"]["annotations"]["ingressclass.kubernetes.io/is-default-class"];
        assert_eq!(marked == "true", is_default, "{others:?}");
    }
}

#[tokio::test]
async fn tolerations_that_a_client_leaves_out_come_back_and_are_no_change() {
    let world = World::new().await;
    let made = world.create("pods", pod("a")).await.unwrap();
    let own = json!({"key": "k", "operator": "Exists", "effect": "NoSchedule"});
    for (given, n_tolerations, generation) in [(json!([]), 2, 1), (json!([own]), 3, 2)] {
        let mut changed = made.clone();
        changed["metadata"].as_object_mut().unwrap().remove("resourceVersion");
        changed["spec"]["tolerations"] = given;
        let stands = world.update("pods/a", changed).await.unwrap();
        assert_eq!(stands["spec"]["tolerations"].as_array().unwrap().len(), n_tolerations);
        assert_eq!(stands["metadata"]["generation"], generation);
    }
}

#[tokio::test]
async fn a_runtime_class_says_what_its_pods_cost_and_where_they_run() {
    let world = World::new().await;
    let toleration = json!({"key": "vm", "operator": "Exists"});
    let class = json!({
        "metadata": {"name": "vm"}, "handler": "vm", "overhead": {"podFixed": {"cpu": "250m"}},
        "scheduling": {"nodeSelector": {"vm": "yes"}, "tolerations": [toleration]},
    });
    world.create("runtimeclasses", class).await.unwrap();
    let made = pod_with("a", json!({"runtimeClassName": "vm", "nodeSelector": {"disk": "ssd"}}));
    let spec = &world.create("pods", made).await.unwrap()["spec"];
    assert_eq!(spec["overhead"], json!({"cpu": "250m"}));
    assert_eq!(spec["nodeSelector"], json!({"disk": "ssd", "vm": "yes"}));
    assert!(spec["tolerations"].as_array().unwrap().contains(&toleration), "{spec}");
    for (spec, expected) in [
        (json!({"runtimeClassName": "lost"}), "pod rejected: RuntimeClass \"lost\" not found"),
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
        assert_eq!(why(world.create("pods", pod_with("b", spec)).await), expected);
    }
}

#[tokio::test]
async fn devices_that_others_use_are_for_namespaces_that_are_labelled() {
    let world = World::new().await;
    let wish = |is_admin: bool| {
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
        let labelled = json!({"metadata": {"labels": labels}});
        world.patch("namespaces/default", PatchType::Merge, labelled).await.unwrap();
        for (resource, spec) in [
            ("resourceclaims", wish(is_admin)),
            ("resourceclaimtemplates", json!({"spec": wish(is_admin)})),
        ] {
            let of = Resource::new("resource.k8s.io", "v1", resource).in_namespace("default");
            let body = json!({"metadata": {"name": format!("c{nth}")}, "spec": spec});
            let request = world.request(&User::api(), Operation::Create, of, Some(body));
            let made = world.ask(request).await;
            assert_eq!(made.err().map(|it| it.code), code, "{resource} {label:?} {is_admin}");
        }
    }
}

#[tokio::test]
async fn each_part_of_a_claims_status_has_its_writers() {
    let world = World::new().await;
    let (of_claims, group) = ("resource.k8s.io", "rbac.authorization.k8s.io");
    let account = "system:serviceaccount:default:driver";
    for (name, resource, verb) in [
        ("jane", "resourceclaims/status", "get"),
        ("binder", "resourceclaims/binding", "patch"),
        (account, "resourceclaims/driver", "associated-node:patch"),
    ] {
        let rule = |resource: &str, verb: &str| json!({"apiGroups": [of_claims], "resources": [resource], "verbs": [verb]});
        let rules = [rule("resourceclaims/status", "patch"), rule(resource, verb)];
        let role = json!({"metadata": {"name": name}, "rules": rules});
        world.create("clusterroles", role).await.unwrap();
        let binding = json!({
            "metadata": {"name": name},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "apiGroup": group, "name": name}],
        });
        world.create("clusterrolebindings", binding).await.unwrap();
    }
    let claims = Resource::new(of_claims, "v1", "resourceclaims").in_namespace("default");
    let wish = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    let claim = json!({"metadata": {"name": "c"}, "spec": {"devices": {"requests": [wish]}}});
    let request = world.request(&User::api(), Operation::Create, claims.clone(), Some(claim));
    world.ask(request).await.unwrap();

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
    let told = |it: &str| {
        let device =
            json!({"driver": "gpu.example.com", "pool": "p", "device": "d", "data": {"is": it}});
        json!({"devices": [device]})
    };
    let nothing = json!({"allocation": null, "reservedFor": null, "devices": null});
    let (binding, driver) = ("resourceclaims/binding", "resourceclaims/driver");
    for (user, status, refused) in [
        (&jane, allocated(false), Some(binding)),
        (&binder, allocated(true), Some("admin access to devices requires")),
        (&binder, allocated(false), None),
        (&jane, reserved.clone(), Some(binding)),
        (&binder, reserved, None),
        (&binder, told("well"), Some(driver)),
        (&driver_on("n2"), told("well"), Some(driver)),
        (&driver_on("n1"), told("well"), None),
        (&jane, nothing.clone(), Some(binding)),
        (&binder, nothing, None),
    ] {
        let of = claims.clone().named("c").subresource("status");
        let body = json!({"status": status});
        let request = world.request(user, Operation::Patch(PatchType::Merge), of, Some(body));
        let why = world.ask(request).await.err().map(|it| it.message).unwrap_or_default();
        assert_eq!(why.is_empty(), refused.is_none(), "{} {status}: {why}", user.name);
        assert!(why.contains(refused.unwrap_or_default()), "{} {status}: {why}", user.name);
    }
}

/// Made by openssl for `/O=system:masters/CN=eve`.
const REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIGmMFoCAQAwJzEXMBUGA1UECgwOc3lzdGVtOm1hc3RlcnMxDDAKBgNVBAMMA2V2
ZTAqMAUGAytlcAMhAMj+Wd8eue9A7f9aEj3Yh4xW8YS45L/o6GK7HrT3ChODoAAw
BQYDK2VwA0EAx5RF9jzcfyAkzD/+ErsxCWOmnWgsSmutayEtmg+vGEbZGSRO4akr
0nqN/KCn2SFC8eYP+Lr5re/COob8UJNcDQ==
-----END CERTIFICATE REQUEST-----
";

#[tokio::test]
async fn certificates_are_approved_and_signed_by_those_who_may_for_their_signer() {
    let world = World::new().await;
    let request = |name: &str, signer: &str| {
        json!({"metadata": {"name": name}, "spec": {
            "request": STANDARD.encode(REQUEST), "signerName": signer, "usages": ["client auth"]}})
    };
    let path = "certificatesigningrequests";
    let masters = request("eve", "kubernetes.io/kube-apiserver-client");
    assert_eq!(
        why(world.create(path, masters).await),
        "use of kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed"
    );

    let (of_requests, group) = ("certificates.k8s.io", "rbac.authorization.k8s.io");
    let role = json!({"metadata": {"name": "approver"}, "rules": [
        {"apiGroups": [of_requests], "verbs": ["update"],
         "resources": [format!("{path}/approval"), format!("{path}/status")]},
        {"apiGroups": [of_requests], "verbs": ["approve"], "resources": ["signers"],
         "resourceNames": ["example.com/*"]},
    ]});
    world.create("clusterroles", role).await.unwrap();
    let binding = json!({
        "metadata": {"name": "approver"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "approver"},
        "subjects": [{"kind": "User", "apiGroup": group, "name": "jane"}],
    });
    world.create("clusterrolebindings", binding).await.unwrap();
    let jane = User::authenticated("jane", &[]);
    let say = async |name: &str, sub: &str, kind: &str| {
        let path = format!("{path}/{name}");
        let mut it = world.get(&path).await.unwrap();
        let condition = json!({"type": kind, "status": "True", "reason": "Test"});
        it["status"]["conditions"] = json!([condition]);
        world.as_user(&jane, Operation::Update, &format!("{path}/{sub}"), Some(it)).await
    };
    for (name, signer) in [("own", "example.com/x"), ("other", "example.org/x")] {
        let mut asked = request(name, signer);
        asked["spec"]["username"] = json!("eve");
        let made = world.create(path, asked).await.unwrap();
        assert_eq!(made["spec"]["username"], "system:apiserver", "who asks is the API's word");
        assert_eq!(made["spec"]["groups"], json!(User::api().groups));
    }
    assert_eq!(
        why(say("other", "approval", "Approved").await),
        "user not permitted to approve requests with signerName \"example.org/x\""
    );
    assert_eq!(
        why(say("own", "status", "Failed").await),
        "user not permitted to sign requests with signerName \"example.com/x\""
    );
    let approved = say("own", "approval", "Approved").await.unwrap();
    for time in ["lastUpdateTime", "lastTransitionTime"] {
        assert!(approved["status"]["conditions"][0][time].is_string(), "{time}");
    }
}

#[tokio::test]
async fn a_pod_is_resized_within_what_its_node_has() {
    let world = World::new().await;
    let containers = |cpu: &str, memory: &str| {
        let resources = json!({"requests": {"cpu": cpu, "memory": memory}});
        json!([{"name": "main", "image": "busybox", "resources": resources}])
    };
    for (name, system) in [("small", "linux"), ("other", "windows")] {
        let node = json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/os": system}},
            "status": {"allocatable": {"cpu": "2", "memory": "1Ki"}},
        });
        world.create("nodes", node).await.unwrap();
    }
    for (name, node) in [("a", "small"), ("b", "other"), ("c", "gone"), ("d", "")] {
        let spec = json!({"nodeName": node, "containers": containers("1", "1")});
        world.create("pods", pod_with(name, spec)).await.unwrap();
    }
    let resize = async |name: &str, cpu: &str, memory: &str| {
        let patch = json!({"spec": {"containers": containers(cpu, memory)}});
        world.patch(&format!("pods/{name}/resize"), PatchType::Merge, patch).await
    };
    resize("a", "2", "1Ki").await.unwrap();
    let refused = resize("a", "3", "2Ki").await;
    assert!(format!("{refused:?}").contains("NodeCapacity"), "{refused:?}");
    assert_eq!(
        why(refused),
        "node didn't have enough allocatable resources: cpu, requested: 3000, allocatable: 2000; \
         memory, requested: 2048, allocatable: 1024"
    );
    assert_eq!(
        why(resize("b", "2", "1").await),
        r#"pod resize is only supported on linux nodes, node "other" is "windows""#
    );
    assert_eq!(why(resize("c", "2", "1").await), r#"node "gone" not found"#);
    resize("c", "1", "1").await.expect("nothing changes");
    resize("d", "9", "1").await.expect("it has no node yet");
}

#[tokio::test]
async fn a_tls_secret_without_a_pair_is_taken_with_a_warning() {
    let world = World::new().await;
    let warning = "tls: failed to find any PEM data in certificate input";
    for (name, kind, expected) in [("a", "kubernetes.io/tls", &[warning][..]), ("b", "Opaque", &[])]
    {
        let data = json!({"tls.crt": "x", "tls.key": "y"});
        let secret = json!({"metadata": {"name": name}, "type": kind, "stringData": data});
        let request =
            world.request(&User::api(), Operation::Create, world.resource("secrets"), Some(secret));
        assert_eq!(world.api.handle(request).await.unwrap().warnings, expected);
    }
}
