//! Which cluster a command uses, with several clusters on one machine and under `sudo`.

use kactor_tests::harness::health::check_healthy;

use super::machine::{ADD_LAN, ADDRESS, Machine, USER_ID};

#[test]
fn a_second_cluster_has_its_own_traffic_and_commands_follow_kubectl() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    for (name, port) in [("first", 8081), ("second", 8082)] {
        user.ok(&format!("kactor cluster create {name} -p {port}:8080"));
        user.deploy_web(name);
    }
    for (name, ingress, balancer) in [("first", 18080, 8081), ("second", 18081, 8082)] {
        user.soon_prints(&format!("curl -sm5 http://web.localhost:{ingress}"), name);
        user.soon_prints(&format!("curl -sm5 http://127.0.0.1:{balancer}"), name);
    }
    user.prints(
        "kubectl scale deploy web --replicas 0; kactor why deploy/web || true",
        "context kactor-second",
    );
    user.prints("kactor undo deploy/web --dry-run", "replicas: 1");
    user.prints("kactor status", "second-1");
    user.ok("kactor cluster delete second");
    user.prints("curl -sm5 http://web.localhost:18080", "first");
}

#[test]
fn a_second_host_on_the_machine_leaves_the_first_ones_ports_alone_and_says_so() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    root.ok(ADD_LAN);
    let (balancer, node_port) =
        (format!("curl -sm5 {ADDRESS}:8080"), format!("curl -sm5 {ADDRESS}:30080"));
    let first = root.start_host("first", "");
    root.deploy_web_with("first", "--data-dir first");
    root.soon_prints(&balancer, "first");
    root.soon_prints(&format!("curl -sm5 -H Host:web.localhost {ADDRESS}"), "first");

    let own_ranges = "--listen 0.0.0.0:6444 --pod-cidr 10.50.0.0/16 --service-cidr 10.51.0.0/16";
    let _second = root.start_host("second", own_ranges);
    root.ok("kubectl config use-context kactor-6444");
    root.deploy_web_with("second", "--data-dir second");
    let status = "kactor status --data-dir second";
    root.soon_prints(
        status,
        &format!("the node port 30080/TCP, {ADDRESS}:8080/TCP, because another kactor"),
    );
    root.soon_prints(status, "the Ingress proxy of this host cannot listen on");
    root.prints(&balancer, "first");
    root.prints(&node_port, "first");
    let report = root.run("kactor status --data-dir first -o json").stdout;
    assert_eq!(check_healthy(&serde_json::from_str(&report).unwrap()), Ok(()));

    drop(first);
    root.soon_prints(&balancer, "second");
    root.soon_prints(&node_port, "second");
}

#[test]
fn another_clusters_context_is_used_only_on_request() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    let up = "exec kactor up --runtime hollow --listen 127.0.0.1:0 --disable ingress";
    let mut other = user.start(&format!("{up} --data-dir other --node-name far"));
    other.wait_for("is Ready");
    user.fails("kactor status", "kactor is not running");
    user.prints("KACTOR_USE_CURRENT_CONTEXT=1 kactor status", "far");

    let mut own = user.start(&format!("{up} --node-name near"));
    own.wait_for("is Ready");
    let status = user.ok("KACTOR_USE_CURRENT_CONTEXT=1 kactor status");
    assert!(status.contains("near") && status.contains("kubectl uses another"), "{status}");
}

#[test]
fn kubeconfigs_of_any_kind_survive() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    root.ok("kactor cluster create one --kubeconfig own && kactor cluster stop one");
    root.fails("kactor status --kubeconfig own", "kactor cluster start one");
    root.ok("kactor cluster start one && test ! -e ~/.kube/config");

    root.ok("mknod null c 1 3 && kactor cluster kubeconfig one --merge null && test -c null");
    root.ok("touch real mounted && unshare -m sh -c \
         'mount --bind real mounted && kactor cluster kubeconfig one --merge mounted'");
    root.prints("kubectl --kubeconfig real config current-context", "kactor-one");

    root.ok("for n in $(seq 8); do mkdir d$n; \
         sed \"s/kactor-one/c$n/\" own >d$n/admin.kubeconfig; done");
    root.ok("for n in $(seq 8); do kactor kubeconfig --data-dir d$n --merge all & done; wait");
    assert_eq!(root.ok("kubectl --kubeconfig all config get-contexts -o name").lines().count(), 8);
}

#[test]
fn no_command_writes_the_key_into_a_file_that_is_no_kubeconfig() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    let text = "# the cluster of our CI\nkind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n";
    std::fs::write(machine.path("root/kind.yaml"), text).unwrap();
    root.ok("kactor cluster create one");
    let up = "timeout 60 kactor up --data-dir host --runtime none --listen 127.0.0.1:0";
    for command in [
        "kactor cluster create --kubeconfig kind.yaml",
        "KUBECONFIG=kind.yaml kactor cluster create",
        "kactor cluster start one --kubeconfig kind.yaml",
        "kactor cluster kubeconfig one --merge kind.yaml",
        "kactor kubeconfig --data-dir clusters/one --merge kind.yaml",
        &format!("{up} --kubeconfig kind.yaml"),
    ] {
        root.fails(command, "kind.yaml is not a kubeconfig, because its kind is \"Cluster\"");
    }
    root.fails("kactor fork --context kactor-one --write-kubeconfig kind.yaml", "is not the");
    assert_eq!(root.ok("cat kind.yaml; ls clusters"), format!("{text}one\n"));
}

#[test]
fn undo_does_not_choose_between_the_host_and_a_local_cluster() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    let mut host =
        user.start("exec kactor up --runtime hollow --listen 127.0.0.1:0 --disable ingress");
    host.wait_for("is Ready");
    user.ok("kubectl create configmap precious && kactor cluster create dev");
    user.fails("kactor undo --yes", "pass --context kactor-dev or --data-dir");
}

#[test]
fn the_commands_that_sudo_up_suggests_work_for_the_user() {
    let Some(machine) = Machine::new() else { return };
    let (root, user) = (machine.root(), machine.user());
    let sudo = format!("env SUDO_UID={USER_ID} SUDO_GID={USER_ID}");
    let mut up =
        root.start(&format!("exec {sudo} kactor up --demo --runtime hollow --data-dir $PWD/data"));
    up.wait_for("Try next");
    let suggested = [(); 4].map(|()| up.wait_for("  ").trim().to_owned());
    assert!(
        suggested[0].starts_with("sudo kactor kubeconfig --merge ~/.kube/config"),
        "{suggested:?}"
    );
    for line in suggested {
        // The user's shell expands `~` before sudo runs.
        match line.replace('~', machine.path("user").to_str().unwrap()).strip_prefix("sudo ") {
            Some(command) => root.ok(&format!("{sudo} {command}")),
            None => user.ok(&line),
        };
    }
    user.prints("kubectl config current-context", "kactor");
    assert_eq!(user.ok("stat -c %U .kube .kube/config"), "tester\ntester\n");
}
