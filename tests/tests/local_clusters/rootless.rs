//! Real pods without the machine's root: for an ordinary user, and on a host that is a user namespace.

use std::path::Path;

use kactor_tests::harness::busybox;
use serde_json::json;

use super::machine::{ADD_LAN, Machine, USER_ID};

/// A pod of another user, with a volume and an image whose second layer replaces a directory.
const POD: &str = r#"kubectl apply -f - <<END
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {terminationGracePeriodSeconds: 0,
  securityContext: {runAsUser: 1000, fsGroup: 2000}, volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
  containers: [{name: c, image: "layers:1", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: privileged}, spec: {hostNetwork: true, containers: [{name: c,
  image: "layers:1", securityContext: {privileged: true}, command: [sh, -c, "hostname; sleep 1d"]}]}}
END"#;

fn layer(files: &[&str]) -> Vec<u8> {
    let mut out = tar::Builder::new(Vec::new());
    files.iter().for_each(|it| busybox::append_file(&mut out, it, b"", 0o644));
    out.into_inner().expect("the archive is in memory")
}

#[test]
fn an_ordinary_user_runs_real_pods() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    let layers = [busybox::layer(), layer(&["app/old"]), layer(&["app/.wh..wh..opq", "app/new"])];
    busybox::write_image(
        &machine.path("layers.tar"),
        "layers:1",
        &json!({ "Env": ["PATH=/bin"] }),
        &layers,
    );
    user.prints("kactor doctor || true", "a test container ran");
    user.prints("kactor doctor || true", "trials of links, nftables and mounts worked");
    user.prints("kactor cluster create --nodes 2", "limits are not enforced");
    user.deploy_web("hello");
    user.ok(&format!("kactor image import ../layers.tar; {POD}"));
    user.soon_prints("curl -sm5 http://web.localhost:18080", "hello");
    user.prints("kubectl logs deploy/web", "hello");
    user.soon_prints("kubectl logs privileged", "local-");
    let get = "kubectl exec client -- busybox timeout 3 wget -qO- web:8080";
    user.soon_prints(get, "hello");
    let files = "kubectl exec client -- sh -c 'mkdir -m 700 /data/a; touch /data/a/b; stat -c %u:%g /data/a; ls /app'";
    assert_eq!(user.ok(files), "1000:2000\nnew\n");
    user.prints(
        "kubectl exec privileged -- sh -c 'rm -r /app; mkdir /app; grep \" / \" /proc/mounts'",
        "overlay",
    );

    user.ok("kubectl apply -f - <<<'---
        {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny},
        spec: {podSelector: {matchLabels: {app: web}}}}'");
    user.soon_prints(get, "exit code");
    user.ok("kubectl delete deploy web");
    user.soon_prints(
        "echo $(ls clusters/local/nodes/*/root/var/lib/kactor/pods/pods | grep -c -- -) pods",
        "2 pods",
    );

    user.ok("kactor cluster delete");
    assert_eq!(user.ok("ls -A clusters"), "");
    assert_eq!(machine.processes(), Vec::<String>::new());
}

#[test]
fn the_demo_runs_real_pods_without_root() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    let mut up = user.start("exec kactor up --demo");
    let url = up.wait_for("http://hello.localhost");
    user.prints(&format!("curl -sf {}", url.trim_start().trim_start_matches("open")), "hello-");
    up.wait_for("its pods are running");
    let [get, request, why] = [(); 3].map(|()| up.wait_for("  "));
    user.prints(&get, "Running");
    user.soon_prints(&request, "hello-");
    user.prints(&why, "Deployment hello");
}

#[test]
fn the_demo_says_first_that_pods_are_simulated_and_names_the_remedy() {
    let Some(machine) = Machine::new() else { return };
    machine.root().ok("echo >/etc/subuid");
    let remedy = "sudo usermod --add-subuids 765536-831071 --add-subgids 765536-831071 tester";
    machine.user().fails("kactor cluster create", remedy);
    let mut up = machine.user().start("exec kactor up --demo");
    assert_eq!(up.wait_for(""), "The demo's pods are only simulated: no container runs.");
    assert!(up.wait_for("").contains(remedy));
    up.wait_for("Try next");
}

/// Runs `script` beside `kactor up` in a system container, which `unshare` makes with these flags.
fn in_container(machine: &Machine, flags: &str, set_up: &str, script: &str) -> String {
    let inner = format!(
        "mount -t tmpfs none /run; mount -t tmpfs none /var/log; mount -t sysfs none /sys; {set_up}; {ADD_LAN}
        kactor doctor --data-dir data || true
        kactor up --data-dir data --kubelet-dir kubelet --node-name box &
        trap 'kactor down --purge --data-dir data' EXIT
        kactor status --wait --data-dir data
        {script}"
    );
    std::fs::write(machine.path("inner.sh"), inner).expect("the test's directory is writable");
    format!("unshare --map-root-user {flags} -mnpuiC --kill-child --mount-proc bash -e ../inner.sh")
}

const ALL_IDS: &str = "--map-users=700000,1,65535 --map-groups=700000,1,65535";
const RUN_POD: &str = r#"kactor image import --data-dir data $IMAGE
    until kubectl get serviceaccount default; do sleep 0.1; done
    kubectl apply -f - <<<'---
        {apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{name: a,
        image: "busybox:1", command: [sleep, 1d], resources: {limits: {memory: 64Mi}}}]}}'
    kubectl wait --for condition=Ready --timeout 90s pod/a
    kubectl exec a -- sh -c 'cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes || echo unlimited'"#;

#[test]
fn a_host_in_a_user_namespace_runs_pods_without_cgroups() {
    let Some(machine) = Machine::new() else { return };
    let output = machine.user().ok(&in_container(&machine, ALL_IDS, "true", RUN_POD));
    for expected in ["a test container ran", "limits are not enforced", "unlimited"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
}

#[test]
fn a_host_in_a_user_namespace_enforces_limits_with_delegated_cgroups() {
    let Some(machine) = Machine::new() else { return };
    let (trees, mount) = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        machine.root().ok("echo +cpu +memory +pids >/sys/fs/cgroup/cgroup.subtree_control");
        (".".to_owned(), "mount -t cgroup2 none /sys/fs/cgroup".to_owned())
    } else {
        // A hierarchy may have several controllers, which must be mounted together.
        let list =
            "cd /sys/fs/cgroup; realpath --relative-to . cpu cpuacct memory pids devices | sort -u";
        let trees = machine.root().ok(list).replace('\n', " ");
        let mount = format!(
            "mount -t tmpfs none /sys/fs/cgroup; cd /sys/fs/cgroup
            for it in {trees}; do mkdir $it; mount -t cgroup -o $it none $it; done; cd"
        );
        (trees, mount)
    };
    let container = in_container(&machine, ALL_IDS, &mount, RUN_POD);
    let output = machine.root().ok(&format!(
        "own=$(for it in {trees}; do echo /sys/fs/cgroup/$it/kactor-test-$$; done)
        mkdir $own; trap 'find $own -depth -type d -delete' EXIT; chown -R {USER_ID} $own; cd ../user
        (for it in $own; do echo 0 >$it/cgroup.procs; done
        HOME=$PWD exec setpriv --reuid {USER_ID} --regid {USER_ID} --clear-groups {container})"
    ));
    assert!(output.contains("67108864") && !output.contains("not enforced"), "{output}");
}

#[test]
fn a_node_that_cannot_start_a_container_is_not_ready_and_says_why() {
    let Some(machine) = Machine::new() else { return };
    // With a single ID, no process can change its user.
    let output = machine.user().ok(&in_container(
        &machine,
        "",
        "true",
        "kubectl get node box; kubectl describe node box",
    ));
    let doctor = output.lines().find(|it| it.starts_with("fail ") && it.contains(" container "));
    assert!(doctor.is_some_and(|it| it.contains("pause process")), "{output}");
    let reason = output.lines().find(|it| it.contains("KubeletNotReady"));
    assert!(reason.is_some_and(|it| it.contains("this host cannot start containers")), "{output}");
}
