//! kactor under the name `kind`, with kind's configuration file, and the action that takes helm/kind-action's inputs.

use super::changes::DEPLOY_CACHE;
use super::machine::Machine;

const CONFIG: &str = r#"
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
networking: {serviceSubnet: 10.97.0.0/16}
kubeadmConfigPatches:
- '{kind: KubeletConfiguration, maxPods: 33}'
- '{kind: ClusterConfiguration, apiServer: {extraArgs: {service-node-port-range: 30000-30099}}}'
nodes:
- role: control-plane
- role: worker
  labels: {zone: a}
  extraMounts: [{hostPath: ./data, containerPath: /data}]
  extraPortMappings: [{containerPort: 30080, hostPort: 8080}]
"#;
/// Has only `busybox:1`.
const MOCK_DOCKER: &str = "#!/bin/sh\ncase \"$*\" in 'save busybox:1') cat $IMAGE ;; *' busybox:1') ;; *) exit 1 ;; esac\n";

#[test]
fn a_script_for_kind_runs_unchanged() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    std::fs::write(machine.path("kind.yaml"), CONFIG).unwrap();
    std::fs::write(machine.path("bin/docker"), MOCK_DOCKER).unwrap();
    machine.root().prints("chmod 755 ../bin/docker; kactor cluster link-kind ../bin", "bin/kind");
    assert_eq!(user.ok("kind get clusters 2>/dev/null; kind -q delete cluster; kind crate 2>/dev/null || echo $?"), "1\n");

    user.prints("ln -s ../bin/kactor kind-v0.1.0; ./kind-v0.1.0 --version", "kind version");

    let create = "KIND_CLUSTER_NAME=ci kind create cluster --config ../kind.yaml --image kindest/node:v1.2.3 --wait 1m";
    user.prints(&format!("{create} 2>&1 >stdout; test ! -s stdout"), "v1.2.3 has no effect");
    user.fails(create, "node(s) already exist");
    assert_eq!(
        user.ok("kind get clusters; kind get nodes -n ci; kubectl config current-context
            kubectl get nodes -l node-role.kubernetes.io/control-plane= -o jsonpath='{..taints[*].key} '
            kubectl get nodes -l zone=a -o jsonpath='{..metadata.name} {..capacity.pods} '
            kubectl get service kubernetes -o jsonpath={.spec.clusterIP}"),
        "ci\nci-control-plane\nci-worker\nkind-ci\nnode-role.kubernetes.io/control-plane ci-worker 33 10.97.0.1"
    );
    user.prints("kubectl get storageclass standard", "kactor.dev/folder");
    user.prints("kind --name ci get nodes", "ci-worker");
    user.fails("kind load docker-image other:1 --name ci", "not present locally");
    user.fails("kind load --name ci image-archive $IMAGE --nodes a", "unknown node");
    user.ok(&format!(
        "kind load docker-image busybox:1 --name ci --nodes ci-worker; {DEPLOY_CACHE}"
    ));
    user.ok("echo mounted >data/page");
    user.soon_prints("curl -sm5 127.0.0.1:8080/page", "mounted");
    user.prints(
        "kind export logs logs --name ci; cat logs/ci-worker/{kactor.log,containers/cache_*}",
        "serving",
    );
    user.ok("kind export kubeconfig -n ci --kubeconfig a; kind get kubeconfig -n ci >b
        for file in a b; do kubectl --kubeconfig $file get pod cache; done");
    assert_eq!(user.ok("kind -q delete clusters --all; ls clusters; test ! -e a"), "");
    assert_eq!(machine.processes(), Vec::<String>::new());
}

#[test]
fn the_action_takes_the_inputs_of_kind_action() {
    let Some(machine) = Machine::new() else { return };
    let actions = kactor_tests::tidy::root().join(".github/actions");
    machine.root().ok(&format!("cp -r '{}' ..", actions.display()));
    let user = machine.user();
    let action = "RUNNER_TEMP=$PWD GITHUB_PATH=path GITHUB_OUTPUT=output INPUT_URL= INPUT_CLUSTER_NAME=ci INPUT_WAIT=60s \
        INPUT_KUBECONFIG=config INPUT_REGISTRY=true INPUT_KUBECTL_VERSION=v1.2.3 ../actions/kind/create.sh";
    user.prints(action, "kubectl_version has no effect");
    user.prints(
        "kubectl --kubeconfig config --context kind-ci get nodes",
        "ci-control-plane   Ready",
    );
    assert_eq!(
        user.ok("cat output; $(cat path)/kind get clusters"),
        "LOCAL_REGISTRY=localhost:15000\nci\n"
    );
}

#[test]
fn a_patch_enables_the_admission_plugin_for_owner_references() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    root.ok(r#"kactor cluster create --config - <<<'{kind: Cluster, apiVersion: kind.x-k8s.io/v1alpha4,
        kubeadmConfigPatches: ["{kind: ClusterConfiguration,
          apiServer: {extraArgs: {enable-admission-plugins: OwnerReferencesPermissionEnforcement}}}"]}'
        kubectl create deployment owner --image none; kubectl expose deployment owner --port 1"#);
    let grant = |verbs: &str, rule: &str| {
        root.ok(&format!(
            "kubectl create role {verbs} --verb {verbs} --resource {rule}
            kubectl create rolebinding {verbs} --role {verbs} --user op"
        ));
    };
    let apply = |name: &str, kind: &str, blocks: bool| {
        format!(
            "kubectl --as op apply --server-side -f - <<END\n---
            {{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, ownerReferences: [{{apiVersion: apps/v1,
              kind: {kind}, name: owner, uid: $(kubectl get deploy owner -o jsonpath={{.metadata.uid}}),
              blockOwnerDeletion: {blocks}}}]}}}}\nEND"
        )
    };
    grant("create,patch", "configmaps");
    root.soon_prints(&apply("a", "Deployment", false), "applied");
    root.ok(&apply("a", "Deployment", false));
    root.fails(&apply("b", "Deployment", true), "a resource you can't set finalizers on");
    root.fails(&apply("b", "Unknown", true), "cannot find RESTMapping");
    grant("update", "deployments.apps/finalizers --resource-name owner");
    root.soon_prints(&apply("b", "Deployment", true), "applied");
    root.fails(&apply("a", "Deployment", true), "on a resource you can't delete");
    grant("delete", "configmaps");
    root.soon_prints(&apply("a", "Deployment", true), "applied");

    // The controllers' own roles allow their references.
    root.soon_prints("kubectl get pods -o name", "pod/owner-");
    root.soon_prints("kubectl get endpointslices -o name", "/owner-");
}
