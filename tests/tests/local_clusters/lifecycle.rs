//! Root's local clusters, from `create` to `delete`.

use std::net::{TcpListener, UdpSocket};

use kactor_tests::harness::wait::WAIT_TIMEOUT;
use kactor_tests::harness::wait_until;

use super::machine::{ADD_LAN, ADDRESS, Machine};

const HOST_STATE: &str =
    "ip -br link; ip route; nft list ruleset; cat /proc/self/mounts; find /run /var/log";

#[test]
fn a_cluster_publishes_on_loopback_and_leaves_nothing_behind() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    let before = root.ok(HOST_STATE);
    root.ok("mkdir -p src/.kube && echo mine >src/.kube/config");
    root.prints(
        "kactor cluster create -p 8080:30080 --mount src:/root --mount src:/src:ro",
        "is ready",
    );
    root.prints("kubectl config current-context", "kactor-local");
    root.deploy_web("hello");
    root.soon_prints("curl -sm5 http://web.localhost:18080", "hello");
    root.soon_prints("curl -sm5 http://127.0.0.1:8080", "hello");
    root.prints(
        "kubectl exec deploy/web -- cat /sys/fs/cgroup/memory{.max,/memory.limit_in_bytes} || true",
        "67108864",
    );
    assert_eq!(root.ok("ss -Hltun | awk '{print $5}' | cut -d: -f1 | sort -u"), "127.0.0.1\n");
    // The namespace has copies of other tests' mounts, which may have gone since.
    let after = root.ok(HOST_STATE);
    let added: Vec<&str> =
        after.lines().filter(|it| !before.lines().any(|old| old == *it)).collect();
    assert!(added.is_empty(), "{added:#?}");

    root.ok("kactor cluster exec local-1 -- sh -c 'echo node >/root/note'");
    root.fails("kactor cluster exec local-1 -- touch /src/other", "Read-only");
    root.fails("kactor cluster exec local-1 -- touch /usr/other", "Read-only");
    root.prints("kactor cluster logs", "local-1: kactor");
    root.fails("kactor cluster create", "exists already");
    machine.user().fails("KACTOR_CLUSTERS_DIR=../root/clusters kactor cluster stop", "denied");

    let id: u32 = root
        .ok(r#"sed -n 's/.*"id": \([0-9]*\).*/\1/p' clusters/local/cluster.json"#)
        .trim()
        .parse()
        .unwrap();
    let cgroups = format!("ls -d /sys/fs/cgroup/{{,*/}}kactor-local-{id:08x} 2>/dev/null || true");
    assert_ne!(root.ok(&cgroups), "");
    let pods = format!("/sys/fs/cgroup/freezer/kactor-local-{id:08x}/1/*/kubepods");
    root.ok(&format!(
        "[ ! -d /sys/fs/cgroup/freezer ] || echo FROZEN >$(echo {pods})/freezer.state"
    ));
    root.ok(
        "mkdir clusters/local/nodes/1/mounted && mount --bind src clusters/local/nodes/1/mounted",
    );
    root.fails("kactor cluster delete", "is something mounted in it?");
    root.ok("umount clusters/local/nodes/1/mounted && kactor cluster delete");
    assert_eq!(
        root.ok("cat src/.kube/config src/note; ls -A clusters; ls -A .kube | sed /cache/d"),
        "mine\nnode\n"
    );
    assert_eq!(root.ok(&cgroups), "");
    assert_eq!(machine.processes(), Vec::<String>::new());
    root.prints("kactor cluster delete", "there is no local cluster local");
}

#[test]
fn a_cluster_that_cannot_start_says_why_and_is_removed() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    let _taken = TcpListener::bind("127.0.0.1:8080").unwrap();
    root.fails("kactor cluster create -p 8080:80", "cannot publish port 8080");
    root.fails("kactor cluster create -- --max-pods 0", "--max-pods");
    // The node stops while it is being plugged in.
    root.ok(r#"mkdir slow; cat >slow/ip <<END; chmod +x slow/ip
#!/bin/sh
grep -q rewire /proc/\$PPID/cmdline && while $(command -v ip) link show h1 >/dev/null; do sleep 0.1; done
exec $(command -v ip) "\$@"
END"#);
    root.fails("PATH=$PWD/slow:$PATH kactor cluster create -- --max-pods 0", "--max-pods");
    root.fails("PATH=${PATH%%:*} kactor cluster create", "sudo apt install passt");
    assert_eq!(root.ok("ls -A clusters"), "");
    assert_eq!(machine.processes(), Vec::<String>::new());
}

#[test]
fn pods_reach_the_machines_network_and_name_server_but_not_its_loopback() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    root.ok(ADD_LAN);
    let name_server = UdpSocket::bind("127.0.0.53:53").unwrap();
    name_server.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let _server = root.start("echo outside >index.html; exec busybox httpd -f -p 9000");
    root.ok("kactor cluster create");
    root.deploy_web("hello");
    let get = |address: &str| {
        format!("kubectl exec deploy/web -- busybox timeout 3 wget -qO- {address}:9000")
    };
    root.soon_prints(&get(ADDRESS), "outside");
    root.prints(&get("host.kactor.internal"), "outside");
    root.fails(&get("10.203.1.1"), "exit code");

    let mut lookup = root.start("exec kubectl exec deploy/web -- nslookup -type=a wiki.example.");
    let mut query = [0; 512];
    let (_, client) = name_server.recv_from(&mut query).unwrap();
    let question = b"\x04wiki\x07example\0\0\x01\0\x01";
    let answer = b"\xc0\x0c\0\x01\0\x01\0\0\0\x3c\0\x04\xc0\0\x02\x07";
    let reply = [&query[..2], b"\x81\x80\0\x01\0\x01\0\0\0\0", question, answer].concat();
    name_server.send_to(&reply, client).unwrap();
    lookup.wait_for("192.0.2.7");

    // The keeper replaces a pasta that has crashed.
    root.ok(r"keeper=$(ss -Hltnp sport = :16443 | sed 's/.*pid=\([0-9]*\).*/\1/')
        kill -9 $(for it in $(cat /proc/$keeper/task/*/children); do grep -q ^pas /proc/$it/comm && echo $it; done)");
    root.soon_prints(&get(ADDRESS), "outside");
}

/// Has the two effects of Debian 12's AppArmor profile. `tests/vm/apparmor` runs the real one.
const CONFINED_PASTA: &str = r#"#!/bin/sh
case "$*" in */proc/[0-9]*) echo "Permission denied" >&2 && exit 1 ;; esac
exec setpriv --pdeathsig clear /usr/bin/pasta "$@"
"#;

#[test]
fn a_confined_pasta_starts_and_ends_with_a_killed_keeper() {
    let Some(machine) = Machine::new() else { return };
    std::fs::write(machine.path("bin/pasta"), CONFINED_PASTA).unwrap();
    machine.root().ok("chmod 755 ../bin/pasta");
    for shell in [machine.user(), machine.root()] {
        shell.ok(r"kactor cluster create
            kill -9 $(ss -Hltnp sport = :16443 | sed 's/.*pid=\([0-9]*\).*/\1/')
            kactor cluster delete");
        wait_until("no process is left", || match machine.processes() {
            left if left.is_empty() => Ok(()),
            left => Err(left.join("\n")),
        });
    }
}

#[test]
fn a_cluster_survives_the_loss_of_a_node_and_a_restart() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    root.prints("kactor cluster create dev --nodes 4", "dev-1, dev-2, dev-3, dev-4");
    let ready = |node: &str| {
        format!(
            r#"kubectl --request-timeout 5s get node {node} -o jsonpath='{{.status.conditions[?(@.type=="Ready")].status}}'"#
        )
    };
    root.ok("kubectl taint node dev-1 dev-2 dev-3 busy:NoSchedule");
    root.deploy_web("hello");
    let page = "curl -sm5 http://web.localhost:18080";
    root.soon_prints(page, "hello");

    root.ok("kactor cluster power-off dev-1");
    root.prints("kactor cluster list", "dev-1 (off), dev-2,");
    root.soon_prints("kubectl --request-timeout 5s create configmap kept", "kept");
    root.soon_prints(page, "hello");
    root.soon_prints(&ready("dev-1"), "Unknown");
    root.ok("kactor cluster bring-back dev-1");
    root.soon_prints(&ready("dev-1"), "True");

    root.ok("kactor cluster cut-off dev-1");
    root.soon_prints(&ready("dev-1"), "Unknown");
    root.ok("kactor cluster exec dev-1 -- true && kactor cluster bring-back dev-1");
    root.soon_prints(&ready("dev-1"), "True");

    root.ok("kactor cluster stop dev");
    assert_eq!(machine.processes(), Vec::<String>::new());
    root.fails("kactor cluster bring-back dev-1", "kactor cluster start dev");
    root.ok("kactor cluster start dev && kubectl get configmap kept");
    root.soon_prints(page, "hello");
}

#[test]
fn the_github_action_checks_its_download_and_creates_a_cluster() {
    let Some(machine) = Machine::new() else { return };
    let script = kactor_tests::tidy::root().join(".github/actions/cluster/create.sh");
    std::fs::copy(script, machine.path("create.sh")).unwrap();
    let user = machine.user();
    user.ok(r#"printf '#!/bin/sh\nexec %s "$@"\n' "$(command -v kactor)" >release"#);
    let action = "RUNNER_TEMP=$PWD GITHUB_PATH=path INPUT_URL=file://$PWD/release INPUT_CLUSTER_NAME=ci INPUT_NODES=1 \
        INPUT_WAIT=100 INPUT_ARGS=$'--http-port\\n8080' INPUT_INSTALL_ONLY=false ../create.sh";
    user.fails(&format!("INPUT_SHA256= {action}"), "must be the checksum");
    user.prints(
        &format!("INPUT_SHA256=$(sha256sum release | cut -c-64) {action}"),
        "localhost:8080",
    );
    user.prints("kubectl get nodes", "ci-1   Ready");
    let install =
        "RUNNER_TEMP=$PWD GITHUB_PATH=path INPUT_SHA256= INPUT_INSTALL_ONLY=true ../create.sh";
    let url = "INPUT_URL=file://$PWD/release#sha256=";
    user.fails(&format!("{url}$(sha256sum path | cut -c-64) {install}"), "must be the checksum");
    user.ok(&format!("{url}$(sha256sum release | cut -c-64) {install}"));
}
