"""Runs typical script and operator workflows with the official Python client against a hollow kactor.

Usage: client.py KUBECONFIG SCENARIO, where SCENARIO is the name of a function in SCENARIOS. Exits with 0 on success,
or with a traceback on a failed assertion. Every wait polls a condition for at most TIMEOUT_SECONDS.
"""

import base64
import copy
import json
import os
import sys
import threading
import time

from kubernetes import client, config, dynamic, watch
from kubernetes.client.rest import ApiException
from kubernetes.leaderelection import electionconfig, leaderelection
from kubernetes.leaderelection.resourcelock.leaselock import LeaseLock
from kubernetes.stream import stream

TIMEOUT_SECONDS = 100
NAMESPACE = "python"


def wait_until(description, check):
    """Polls until `check` returns a truthy value, and returns that value."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        seen = check()
        if seen:
            return seen
        assert time.monotonic() < deadline, f"{description}: timed out after {TIMEOUT_SECONDS} s"
        time.sleep(0.2)


def expect_error(code, reason, call):
    """Expects an ApiException with this code whose body is a Status with this reason. Returns the Status."""
    try:
        call()
    except ApiException as error:
        status = json.loads(error.body)
        assert (error.status, status["code"], status["reason"]) == (code, code, reason), error
        assert status["kind"] == "Status" and status["status"] == "Failure" and status["message"], status
        return status
    raise AssertionError(f"request succeeded; expected {code} {reason}")


def config_map(name, labels=None, **data):
    return client.V1ConfigMap(metadata=client.V1ObjectMeta(name=name, labels=labels), data=data)


def pod(name):
    container = client.V1Container(name="app", image="demo:1")
    spec = client.V1PodSpec(containers=[container], termination_grace_period_seconds=1)
    return client.V1Pod(metadata=client.V1ObjectMeta(name=name), spec=spec)


def deployment(replicas):
    labels = {"app": "web"}
    container = client.V1Container(name="app", image="demo:1")
    template = client.V1PodTemplateSpec(
        metadata=client.V1ObjectMeta(labels=labels),
        spec=client.V1PodSpec(containers=[container], termination_grace_period_seconds=1),
    )
    spec = client.V1DeploymentSpec(
        replicas=replicas, selector=client.V1LabelSelector(match_labels=labels), template=template
    )
    return client.V1Deployment(metadata=client.V1ObjectMeta(name="web"), spec=spec)


def deleting_namespace_deletes_its_contents():
    core = client.CoreV1Api()
    names = [it.metadata.name for it in core.list_namespace().items]
    assert {"default", "kube-system", NAMESPACE} <= set(names), names
    core.create_namespaced_config_map(NAMESPACE, config_map("kept", x="1"))
    core.delete_namespace(NAMESPACE)
    gone = lambda: NAMESPACE not in [it.metadata.name for it in core.list_namespace().items]
    wait_until("the namespace is deleted", gone)
    expect_error(404, "NotFound", lambda: core.read_namespaced_config_map("kept", NAMESPACE))


def config_map_and_secret_crud():
    core = client.CoreV1Api()
    created = core.create_namespaced_config_map(NAMESPACE, config_map("c", x="1"))
    assert created.metadata.uid and created.metadata.creation_timestamp.tzinfo is not None
    created.data["y"] = "2"
    replaced = core.replace_namespaced_config_map("c", NAMESPACE, created)
    assert replaced.data == {"x": "1", "y": "2"}
    assert replaced.metadata.resource_version != created.metadata.resource_version
    again = core.read_namespaced_config_map("c", NAMESPACE)
    assert again == replaced
    secret = client.V1Secret(metadata=client.V1ObjectMeta(name="s"), string_data={"password": "p"})
    stored = core.create_namespaced_secret(NAMESPACE, secret)
    assert base64.b64decode(stored.data["password"]) == b"p" and stored.string_data is None
    assert stored.type == "Opaque"
    core.delete_namespaced_secret("s", NAMESPACE)
    expect_error(404, "NotFound", lambda: core.read_namespaced_secret("s", NAMESPACE))
    core.delete_collection_namespaced_config_map(NAMESPACE, field_selector="metadata.name=c")
    remaining = [it.metadata.name for it in core.list_namespaced_config_map(NAMESPACE).items]
    assert "c" not in remaining, remaining


def paginated_list_is_a_consistent_snapshot():
    core = client.CoreV1Api()
    for index in range(7):
        core.create_namespaced_config_map(NAMESPACE, config_map(f"c{index}", {"page": "yes"}))
    names, token, revisions, remaining = [], None, set(), []
    while True:
        page = core.list_namespaced_config_map(
            NAMESPACE, limit=3, _continue=token, label_selector="page=yes"
        )
        assert len(page.items) <= 3
        names += [it.metadata.name for it in page.items]
        revisions.add(page.metadata.resource_version)
        remaining.append(page.metadata.remaining_item_count)
        if not names[3:]:
            # Created after the first page, so it must not appear in any page.
            core.create_namespaced_config_map(NAMESPACE, config_map("c9", {"page": "yes"}))
        token = page.metadata._continue
        if not token:
            break
    assert names == [f"c{index}" for index in range(7)], names
    assert len(revisions) == 1, revisions
    assert remaining == [None, None, None], "remainingItemCount must be unset with a selector"
    expect_error(400, "BadRequest", lambda: core.list_namespaced_config_map(NAMESPACE, limit=1, _continue="no"))


def watch_resumes_from_resource_version():
    core = client.CoreV1Api()
    since = core.list_namespaced_config_map(NAMESPACE).metadata.resource_version
    core.create_namespaced_config_map(NAMESPACE, config_map("a", {"w": "yes"}, x="1"))
    core.patch_namespaced_config_map("a", NAMESPACE, {"data": {"x": "2"}})
    core.delete_namespaced_config_map("a", NAMESPACE)
    watcher = watch.Watch()
    seen = []
    for event in watcher.stream(
        core.list_namespaced_config_map, NAMESPACE, resource_version=since, label_selector="w=yes"
    ):
        seen.append((event["type"], event["object"].data["x"]))
        if event["type"] == "DELETED":
            watcher.stop()
    assert seen == [("ADDED", "1"), ("MODIFIED", "2"), ("DELETED", "2")], seen
    # The server closes a watch at its timeout; the next watch resumes without gaps or duplicates.
    short = watch.Watch()
    events = list(
        short.stream(core.list_namespaced_config_map, NAMESPACE, label_selector="w=yes",
                     resource_version=watcher.resource_version, timeout_seconds=1)
    )
    assert events == [], events
    core.create_namespaced_config_map(NAMESPACE, config_map("b", {"w": "yes"}, x="1"))
    for event in short.stream(
        core.list_namespaced_config_map, NAMESPACE, label_selector="w=yes",
        resource_version=watcher.resource_version,
    ):
        assert (event["type"], event["object"].metadata.name) == ("ADDED", "b"), event
        short.stop()


def patch_deployment(media_type, body, **options):
    """Sends a patch with an explicit media type; the generated methods only infer it from the body's shape."""
    api = client.ApiClient()
    api.set_default_header("Content-Type", media_type)
    return client.AppsV1Api(api).patch_namespaced_deployment("web", NAMESPACE, body, **options)


def supports_every_patch_type():
    apps = client.AppsV1Api()
    apps.create_namespaced_deployment(NAMESPACE, deployment(0))
    spec = lambda it: it.spec.template.spec
    strategic = {"spec": {"template": {"spec": {"containers": [{"name": "side", "image": "side:1"}]}}}}
    images = lambda it: {c.name: c.image for c in spec(it).containers}
    merged = patch_deployment("application/strategic-merge-patch+json", strategic)
    assert images(merged) == {"app": "demo:1", "side": "side:1"}, images(merged)
    merge = {"spec": {"template": {"spec": {"containers": [{"name": "app", "image": "demo:2"}]}}}}
    merged = patch_deployment("application/merge-patch+json", merge)
    assert images(merged) == {"app": "demo:2"}, images(merged)
    steps = [
        {"op": "test", "path": "/spec/replicas", "value": 0},
        {"op": "add", "path": "/metadata/labels", "value": {"a/b": "1"}},
        {"op": "replace", "path": "/spec/template/spec/containers/0/image", "value": "demo:3"},
    ]
    merged = patch_deployment("application/json-patch+json", steps)
    assert images(merged) == {"app": "demo:3"} and merged.metadata.labels == {"a/b": "1"}
    steps[0]["value"] = 5
    expect_error(422, "Invalid", lambda: patch_deployment("application/json-patch+json", steps))
    applied = {
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"template": {"spec": {"containers": [{"name": "app", "image": "demo:4"}]}}},
    }
    apply = lambda **options: patch_deployment(
        "application/apply-patch+yaml", applied, field_manager="python", **options
    )
    status = expect_error(409, "Conflict", apply)
    causes = status["details"]["causes"]
    assert {it["reason"] for it in causes} == {"FieldManagerConflict"}, causes
    assert causes[0]["field"] == '.spec.template.spec.containers[name="app"].image', causes
    assert images(apply(force=True)) == {"app": "demo:4"}
    managed_fields = apps.read_namespaced_deployment("web", NAMESPACE).metadata.managed_fields
    managers = {it.manager: it.operation for it in managed_fields}
    assert managers["python"] == "Apply", managers
    dry = patch_deployment("application/merge-patch+json", {"spec": {"replicas": 9}}, dry_run="All")
    assert dry.spec.replicas == 9
    assert apps.read_namespaced_deployment("web", NAMESPACE).spec.replicas == 0


def deployment_rolls_out_scales_and_is_deleted():
    apps, core = client.AppsV1Api(), client.CoreV1Api()
    apps.create_namespaced_deployment(NAMESPACE, deployment(2))
    available = lambda: apps.read_namespaced_deployment_status("web", NAMESPACE).status.available_replicas
    wait_until("two replicas are available", lambda: available() == 2)
    scale = apps.read_namespaced_deployment_scale("web", NAMESPACE)
    assert (scale.spec.replicas, scale.status.selector) == (2, "app=web"), scale
    apps.patch_namespaced_deployment_scale("web", NAMESPACE, {"spec": {"replicas": 3}})
    wait_until("three replicas are available", lambda: available() == 3)
    pods = core.list_pod_for_all_namespaces(label_selector="app=web", field_selector="status.phase=Running")
    assert len(pods.items) == 3, pods
    victim = pods.items[0].metadata.name
    core.create_namespaced_pod_eviction(
        victim, NAMESPACE, client.V1Eviction(metadata=client.V1ObjectMeta(name=victim, namespace=NAMESPACE))
    )
    names = lambda: {it.metadata.name for it in core.list_namespaced_pod(NAMESPACE, label_selector="app=web").items}
    wait_until("the evicted pod is replaced", lambda: victim not in names() and len(names()) == 3)
    apps.delete_namespaced_deployment("web", NAMESPACE, propagation_policy="Foreground")
    wait_until("the pods are deleted", lambda: not names())


def wait_ready(core, name):
    def check():
        conditions = core.read_namespaced_pod(name, NAMESPACE).status.conditions or []
        return any(it.type == "Ready" and it.status == "True" for it in conditions)

    wait_until(f"{name} is ready", check)


def pod_logs_and_exec():
    core = client.CoreV1Api()
    core.create_namespaced_pod(NAMESPACE, pod("p"))
    wait_ready(core, "p")
    assert core.read_namespaced_pod_log("p", NAMESPACE) == "app is a simulation of demo:1\n"
    watcher = watch.Watch()
    for line in watcher.stream(core.read_namespaced_pod_log, "p", NAMESPACE):
        assert line == "app is a simulation of demo:1", line
        watcher.stop()
    # A hollow container runs no command; the session's error channel reports why.
    options = dict(command=["echo", "hello"], stdout=True, stderr=True, stdin=False, tty=False)
    for call in [core.connect_get_namespaced_pod_exec, core.connect_post_namespaced_pod_exec]:
        run = stream(call, "p", NAMESPACE, _preload_content=False, **options)
        run.run_forever(timeout=TIMEOUT_SECONDS)
        status = json.loads(run.read_channel(3))
        assert "its containers are simulated" in status["message"], status
    options["container"] = "none"
    try:
        stream(core.connect_get_namespaced_pod_exec, "p", NAMESPACE, **options)
    except ApiException as error:
        assert "400 Bad Request" in error.reason and "container none is not valid" in error.reason, error
    else:
        raise AssertionError("exec succeeded in a nonexistent container")
    core.delete_namespaced_pod("p", NAMESPACE)
    wait_until("the pod is deleted", lambda: not core.list_namespaced_pod(NAMESPACE).items)


def dynamic_client_discovers_kinds():
    discovery = dynamic.DynamicClient(client.ApiClient())
    services = discovery.resources.get(api_version="v1", kind="Service")
    body = {
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]},
    }
    created = services.create(body=body, namespace=NAMESPACE)
    assert created.spec.clusterIP, created
    assert services.get(name="web", namespace=NAMESPACE).spec.ports[0].targetPort == 8080
    body["metadata"]["labels"] = {"applied": "yes"}
    applied = services.server_side_apply(
        body=body, namespace=NAMESPACE, field_manager="dynamic", force_conflicts=True
    )
    assert applied.metadata.labels.applied == "yes"
    assert len(services.get(namespace=NAMESPACE, label_selector="applied=yes").items) == 1
    services.delete(name="web", namespace=NAMESPACE)
    for group in ["apps/v1", "rbac.authorization.k8s.io/v1", "coordination.k8s.io/v1", "discovery.k8s.io/v1"]:
        assert [it for it in discovery.resources.search(api_version=group)], group
    try:
        discovery.resources.get(api_version="nothing.example.com/v1", kind="Thing")
    except dynamic.exceptions.ResourceNotFoundError:
        return
    raise AssertionError("discovery returned a kind that is not served")


class Candidate:
    """Competes for a lease in its own thread and records when it gains and loses leadership."""

    def __init__(self, name):
        self.leading, self.stopped = threading.Event(), threading.Event()
        self.lock = LeaseLock("leader", NAMESPACE, name)
        # The lease outlasts any stall of the leader, until the scenario shortens it.
        self.settings = electionconfig.Config(
            self.lock, lease_duration=3600, renew_deadline=3, retry_period=1,
            onstarted_leading=self.on_started_leading, onstopped_leading=self.stopped.set,
        )
        self.thread = threading.Thread(target=self.run, daemon=True)

    def on_started_leading(self):
        self.leading.set()

    def run(self):
        leaderelection.LeaderElection(self.settings).run()


def leader_election_has_one_leader_at_a_time():
    leases = client.CoordinationV1Api()
    first, second = Candidate("first"), Candidate("second")
    first.thread.start()
    assert first.leading.wait(TIMEOUT_SECONDS), "no leader was elected"
    second.thread.start()
    holder = lambda: leases.read_namespaced_lease("leader", NAMESPACE).spec
    renewed = holder().renew_time
    wait_until("the lease is renewed", lambda: holder().renew_time > renewed)
    assert holder().holder_identity == "first" and not second.leading.is_set()
    # The first candidate can no longer renew, so it steps down and the second takes over.
    first.lock.update = lambda *_: False
    assert first.stopped.wait(TIMEOUT_SECONDS), "the leader did not step down after failing to renew"
    # A candidate decides by its own setting when the leader's lease has expired.
    second.settings.lease_duration = 4
    assert second.leading.wait(TIMEOUT_SECONDS), "the second candidate did not take over"
    assert holder().holder_identity == "second"


def errors_carry_code_reason_and_status():
    core = client.CoreV1Api()
    status = expect_error(404, "NotFound", lambda: core.read_namespaced_pod("none", NAMESPACE))
    assert status["details"] == {"name": "none", "kind": "pods"}, status
    assert status["message"] == 'pods "none" not found', status
    core.create_namespaced_config_map(NAMESPACE, config_map("c"))
    status = expect_error(409, "AlreadyExists", lambda: core.create_namespaced_config_map(NAMESPACE, config_map("c")))
    assert status["message"] == 'configmaps "c" already exists', status
    first = core.read_namespaced_config_map("c", NAMESPACE)
    second = copy.deepcopy(first)
    second.data = {"x": "1"}
    core.replace_namespaced_config_map("c", NAMESPACE, second)
    first.data = {"x": "2"}
    expect_error(409, "Conflict", lambda: core.replace_namespaced_config_map("c", NAMESPACE, first))
    bad = pod("Bad_Name")
    status = expect_error(422, "Invalid", lambda: core.create_namespaced_pod(NAMESPACE, bad))
    assert status["details"]["causes"][0]["field"] == "metadata.name", status
    configs = dynamic.DynamicClient(client.ApiClient()).resources.get(api_version="v1", kind="ConfigMap")
    unknown = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c2"}, "unknown": 1}
    strict = [("fieldValidation", "Strict")]
    status = expect_error(400, "BadRequest", lambda: configs.create(unknown, NAMESPACE, query_params=strict))
    assert 'unknown field "unknown"' in status["message"], status
    credentials = client.Configuration.get_default_copy()
    credentials.cert_file = credentials.key_file = None
    credentials.api_key = {"authorization": "Bearer nonsense"}
    expect_error(401, "Unauthorized", lambda: client.CoreV1Api(client.ApiClient(credentials)).list_namespace())
    token = core.create_namespaced_service_account_token(
        "default", NAMESPACE, client.AuthenticationV1TokenRequest(spec=client.V1TokenRequestSpec(audiences=[]))
    )
    credentials.api_key = {"authorization": f"Bearer {token.status.token}"}
    status = expect_error(403, "Forbidden", lambda: client.CoreV1Api(client.ApiClient(credentials)).list_node())
    expected = f'User "system:serviceaccount:{NAMESPACE}:default" cannot list resource "nodes"'
    assert expected in status["message"], status


# A PKCS#10 request for a P-256 key that was discarded.
STUB_CSR = (
    "MIHJMHECAQAwDzENMAsGA1UEAwwEc3R1YjBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABJyivyzp0Kau8SBipBnqspIEYkcABtFN"
    "lNIiZ7MmiCvHcmOepHKUYknbEG/aH+xCzJ4oluv6Uw3/DwN+YFL9TzmgADAKBggqhkjOPQQDAgNIADBFAiBQhgZ7D+O6sxeEdaJb"
    "5PWxFB2puPQqCEsIyHzS4jQr5gIhAPWaWlDFYOAea5HXIq8RQhoeav2jZaUQ++riYe/0bkk8"
)


def create_list_and_watch(create, list_objects, body, *namespace):
    """Creates the object, and expects it in a list and in a watch. Returns it as it was created."""
    name = body.metadata.name
    selector = f"metadata.name={name}"
    since = list_objects(*namespace).metadata.resource_version
    created = create(*namespace, body)
    listed = list_objects(*namespace, field_selector=selector).items
    assert [it.metadata.uid for it in listed] == [created.metadata.uid], listed
    event = next(watch.Watch().stream(
        list_objects, *namespace, field_selector=selector, resource_version=since, timeout_seconds=TIMEOUT_SECONDS
    ))
    assert event["type"] == "ADDED" and isinstance(event["object"], type(body)), event
    assert event["object"].spec == created.spec, event
    return created


def check_certificate_kinds():
    core, api = client.CoreV1Api(), client.CertificatesV1Api()
    maps = lambda: core.list_namespaced_config_map(NAMESPACE, field_selector="metadata.name=kube-root-ca.crt").items
    root = wait_until("the root CA is published", maps)[0].data["ca.crt"]
    bundle = client.V1ClusterTrustBundle(
        metadata=client.V1ObjectMeta(name="example.com:python:roots"),
        spec=client.V1ClusterTrustBundleSpec(signer_name="example.com/python", trust_bundle=root),
    )
    created = create_list_and_watch(api.create_cluster_trust_bundle, api.list_cluster_trust_bundle, bundle)
    assert created.spec.trust_bundle == root
    spec = client.V1PodCertificateRequestSpec(
        signer_name="example.com/python", pod_name="p", pod_uid="1", service_account_name="default",
        service_account_uid="2", node_name="n", node_uid="3", stub_pkcs10_request=STUB_CSR,
    )
    request = client.V1PodCertificateRequest(metadata=client.V1ObjectMeta(name="p"), spec=spec)
    created = create_list_and_watch(
        api.create_namespaced_pod_certificate_request, api.list_namespaced_pod_certificate_request, request, NAMESPACE
    )
    assert created.spec.max_expiration_seconds == 86400, created


def check_device_taint_rule():
    api = client.ResourceV1Api()
    spec = client.V1DeviceTaintRuleSpec(
        device_selector=client.V1DeviceTaintSelector(driver="gpu.example.com"),
        taint=client.V1DeviceTaint(key="example.com/broken", effect="NoSchedule"),
    )
    rule = client.V1DeviceTaintRule(metadata=client.V1ObjectMeta(name="broken"), spec=spec)
    created = create_list_and_watch(api.create_device_taint_rule, api.list_device_taint_rule, rule)
    assert created.spec.taint.time_added, created


def check_storage_version_migration():
    api = client.StoragemigrationV1Api()
    spec = client.V1StorageVersionMigrationSpec(resource=client.V1GroupResource(group="", resource="secrets"))
    migration = client.V1StorageVersionMigration(metadata=client.V1ObjectMeta(name="secrets"), spec=spec)
    create_list_and_watch(api.create_storage_version_migration, api.list_storage_version_migration, migration)
    conditions = lambda: api.read_storage_version_migration("secrets").status.conditions or []
    wait_until("the migration succeeds", lambda: "Succeeded" in [it.type for it in conditions()])


def creates_lists_and_watches_recent_kinds():
    check_certificate_kinds()
    check_device_taint_rule()
    check_storage_version_migration()
    nodes = lambda: client.CustomObjectsApi().list_cluster_custom_object("metrics.k8s.io", "v1", "nodes")["items"]
    metrics = wait_until("the node has metrics", nodes)[0]
    assert metrics["apiVersion"] == "metrics.k8s.io/v1" and set(metrics["usage"]) == {"cpu", "memory"}, metrics


SCENARIOS = [
    deleting_namespace_deletes_its_contents,
    config_map_and_secret_crud,
    paginated_list_is_a_consistent_snapshot,
    watch_resumes_from_resource_version,
    supports_every_patch_type,
    deployment_rolls_out_scales_and_is_deleted,
    pod_logs_and_exec,
    dynamic_client_discovers_kinds,
    leader_election_has_one_leader_at_a_time,
    errors_carry_code_reason_and_status,
    creates_lists_and_watches_recent_kinds,
]


def main():
    kubeconfig, name = sys.argv[1:]
    scenario = {it.__name__: it for it in SCENARIOS}[name]
    config.load_kube_config(config_file=kubeconfig)
    core = client.CoreV1Api()
    core.create_namespace(client.V1Namespace(metadata=client.V1ObjectMeta(name=NAMESPACE)))
    account = lambda: [it.metadata.name for it in core.list_namespaced_service_account(NAMESPACE).items]
    wait_until("the default service account exists", lambda: "default" in account())
    scenario()
    print(f"{name}: passed", flush=True)
    # A leader election thread may still be running, and its output can break normal interpreter shutdown.
    os._exit(0)


if __name__ == "__main__":
    main()
