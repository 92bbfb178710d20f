//! A cluster that changes after it was created, or whose machine does, and how it stops.

use std::net::TcpListener;

use super::machine::Machine;

/// Ends at once on SIGTERM, after it has written to the node's /data. It serves that folder at the NodePort 30080.
pub const DEPLOY_CACHE: &str = r#"kubectl apply -f - <<END
---
{apiVersion: v1, kind: Pod, metadata: {name: cache, labels: {app: cache}}, spec: {
  volumes: [{name: data, hostPath: {path: /data, type: DirectoryOrCreate}}],
  containers: [{name: c, image: "busybox:1", volumeMounts: [{name: data, mountPath: /data}], command: [sh, -c,
    "trap 'echo saved >>/data/state; exit' TERM; echo serving; httpd -f -p 80 -h /data & wait"]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: cache},
  spec: {type: NodePort, selector: {app: cache}, ports: [{port: 80, nodePort: 30080}]}}
END"#;

#[test]
fn stop_lets_pods_save_and_nothing_that_is_missing_blocks_a_start() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    user.ok("mkdir data; flock ci.lock kactor cluster create --mount data:/data -p 8080:30080; flock -n ci.lock true");
    user.ok(&format!("kactor image import $IMAGE; {DEPLOY_CACHE}"));
    user.soon_prints("kubectl logs cache", "serving");
    user.ok("kactor cluster stop");
    assert_eq!(user.ok("cat data/state"), "saved\n");
    assert_eq!(machine.processes(), Vec::<String>::new());

    let taken = ["127.0.0.1:8080", "127.0.0.1:16443"].map(|it| TcpListener::bind(it).unwrap());
    // The pipe ends only if no process of the cluster has kept descriptor 3.
    let output = user.ok("mv data moved; kactor cluster start 3>&1 | cat");
    for part in
        ["--remove-mount /data", "cannot publish port 8080", "moves to port 16444", "is ready"]
    {
        assert!(output.contains(part), "{output}");
    }
    user.fails("kactor cluster edit -p 16443:1", "cannot publish port 16443");
    drop(taken);
    user.ok("kactor cluster edit --mount moved:/data --remove-port 8080 -p 8081:30080 && kubectl get pod cache");
    user.soon_prints("curl -sm5 127.0.0.1:8081/state", "saved");

    user.ok("sed -i s/8081/8082/ clusters/local/cluster.json");
    user.prints("kactor cluster list -o json", "8082");
    user.fails(
        "echo { >clusters/local/cluster.json; kactor cluster start",
        "cluster.json is invalid",
    );
    assert_eq!(
        user.ok("kactor cluster delete >/dev/null; ls clusters; cat moved/state"),
        "saved\n"
    );
    assert_eq!(machine.processes(), Vec::<String>::new());
}

#[test]
fn nodes_are_added_and_removed_and_a_lost_one_blocks_no_start() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    root.ok("kactor cluster create dev --timeout 2m");
    let complete =
        "source <(kactor completion bash); COMP_WORDS=(kactor cluster stop d) COMP_CWORD=3
        _kactor_with_clusters kactor d stop; echo ${COMPREPLY[@]}";
    assert_eq!(root.ok(complete), "dev\n");
    root.prints("kactor cluster edit dev --add-nodes 3", "dev-1, dev-2, dev-3, dev-4");
    root.fails("kactor cluster edit dev --remove-node dev-2", "pass --yes");
    root.fails("kactor cluster edit dev --remove-node dev-1 --yes", "first node");
    root.ok("kactor cluster stop dev; rm -r clusters/dev/nodes/4");
    root.prints(
        "kactor cluster start dev",
        "`kactor cluster edit dev --remove-node dev-4` removes it",
    );
    root.ok("kactor cluster edit dev --remove-node dev-4 --remove-node dev-2 --yes");
    assert_eq!(
        root.ok("kubectl get nodes -o name; ls clusters/dev/nodes"),
        "node/dev-1\nnode/dev-3\n1\n3\n"
    );
    root.prints("kactor cluster edit dev --add-nodes 1", "dev-1, dev-2, dev-3");
}

#[test]
fn a_cluster_without_a_network_plugin_is_kept_for_one() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    let create = "echo '{kind: Cluster, apiVersion: kind.x-k8s.io/v1alpha4, name: dev, nodes: [{}, {role: worker}],
        networking: {disableDefaultCNI: true}}' | kactor cluster create --config -";
    root.prints(create, "until you install a network plugin");
    root.prints("kubectl --context kactor-dev get node dev-2", "NotReady");
}
