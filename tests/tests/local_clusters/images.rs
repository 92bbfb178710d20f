//! The ways of an image into a cluster: an import, a push, and the cache of a registry.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;

use kactor_tests::harness::{busybox, skip};
use serde_json::json;

use super::machine::{ADD_LAN, Machine, Shell};

fn machine_with_registry_tools() -> Option<Machine> {
    if !["/usr/bin/skopeo", "/usr/bin/docker-registry"].iter().all(|it| Path::new(it).exists()) {
        skip("needs skopeo and docker-registry");
        return None;
    }
    Machine::new()
}

fn push(tarball: &str, image: &str) -> String {
    format!(
        "skopeo --insecure-policy --tmpdir . copy --dest-tls-verify=false docker-archive:{tarball} docker://{image}"
    )
}

#[track_caller]
fn run_on(shell: &Shell<'_>, node: &str, image: &str) {
    let spec = json!({ "spec": { "nodeName": node } });
    shell.ok(&format!(
        "kubectl run {node} --image {image} --restart Never --overrides '{spec}' -- echo it-ran"
    ));
    shell.soon_prints(&format!("kubectl logs {node}"), "it-ran");
}

#[test]
fn import_reads_standard_input_and_works_through_the_api() {
    let Some(machine) = Machine::new() else { return };
    let (root, user) = (machine.root(), machine.user());
    root.ok(ADD_LAN);
    let _host = root.start_host("data", "");
    root.prints(
        "cat $IMAGE | kactor image import --data-dir data -",
        "imported docker.io/library/busybox:1",
    );
    root.fails("echo nonsense | kactor image import --data-dir data -", "kactor: ");

    // Large enough for several parts, and sent by a user who cannot read the data directory.
    let mut padding = tar::Builder::new(Vec::new());
    busybox::append_file(&mut padding, "padding", &vec![7; 3 << 20], 0o644);
    let layers = [busybox::layer(), padding.into_inner().unwrap()];
    busybox::write_image(&machine.path("large.tar"), "large:1", &json!({}), &layers);
    root.prints("kactor image import --data-dir data - <../large.tar", "library/large:1");
    root.ok("kactor image rm --data-dir data large:1");
    root.ok("install -D -m 644 .kube/config ../user/.kube/config");
    user.prints(
        "kactor image import --context kactor ../large.tar",
        "imported docker.io/library/large:1",
    );
    assert_eq!(root.ok("find data/scratch -type f"), "");
}

#[test]
fn import_through_the_api_reaches_control_hosts_and_workers() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    root.ok("kactor cluster create dev --nodes 4");
    root.soon_prints("kactor cluster exec dev-1 -- kactor status", " worker ");
    // Inside a node, the cluster is like any other.
    let import = "kactor cluster exec dev-1 -- kactor image import --kubeconfig /run/kubeconfig -";
    let everywhere = "the image is on dev-1, dev-2, dev-3, dev-4";
    root.prints(&format!("{import} <$IMAGE"), everywhere);
    for node in ["dev-1", "dev-2", "dev-3", "dev-4"] {
        root.prints(&format!("kactor cluster exec {node} -- kactor image list"), "busybox:1");
    }
    root.fails(&format!("echo nonsense | {import}"), "failed to import the image into dev-1: ");
    root.prints("kactor image import - <$IMAGE", everywhere);

    root.ok("kactor cluster exec dev-2 -- kactor image rm busybox:1");
    root.prints("kactor image rm busybox:1", "has left dev-1, dev-3, dev-4");
    root.fails("kactor image rm busybox:1", "no node has this image");
    root.prints("kactor support-bundle a.tgz; tar tf a.tgz", "hosts/dev-3/metrics.txt");
    root.prints("kactor kubeconfig", "127.0.0.1:16443");

    let proxied = "kubectl create --raw /api/v1/nodes/dev-4/proxy/image-requests -f -";
    root.fails(&format!("echo '\"list\"' | {proxied}"), "use `kactor image import`");
}

#[test]
fn only_the_owner_pushes_to_the_registry() {
    let Some(machine) = machine_with_registry_tools() else { return };
    let (root, user) = (machine.root(), machine.user());
    root.ok("kactor cluster create");
    root.prints(
        "kubectl get -n kube-public configmap local-registry-hosting -o yaml",
        r#"host: "localhost:15000""#,
    );
    root.ok(&push("$IMAGE", "localhost:15000/team/app:1"));
    run_on(&root, "local-1", "localhost:15000/team/app:1");
    root.ok(&push("$IMAGE", "localhost:15000/team/app:2"));
    root.prints(
        "skopeo --insecure-policy inspect --tls-verify=false docker://localhost:15000/team/app:1",
        "\"2\"",
    );
    let tags = "curl -si localhost:15000/v2/team/app/tags/list";
    root.prints(&format!("{tags}?n=1"), "list?n=1&last=1>");
    root.prints(&format!("{tags}?last=1"), r#""tags":["2"]"#);
    user.prints(&format!("{tags} || true"), "the user who owns the cluster");

    let upload = "curl -s -o /dev/null -w '%{http_code}' -X POST";
    let path = "/v2/app/blobs/uploads/";
    root.prints(&format!("{upload} localhost:15000{path}"), "202");
    let chunks = format!(
        r#"url=localhost:15000$(curl -s -X POST -w '%header{{location}}' localhost:15000{path})
        send() {{ curl -s -o /dev/null -w '%{{http_code}} %header{{range}},' "$@"; }}
        for range in 2-3 0-1 0-1; do send -X PATCH -H "content-range: $range" -d ab $url; done
        send $url; send -X DELETE localhost:15000/v2/team/app/manifests/1"#
    );
    assert_eq!(root.ok(&chunks), "416 ,202 0-1,416 ,204 0-1,405 ,");
    user.prints(&format!("{upload} localhost:15000{path} || true"), "403");
    root.prints(&format!("{upload} -H 'Host: page.example:15000' localhost:15000{path}"), "403");
    root.prints(&format!("kactor cluster exec local-1 -- {upload} 10.203.0.254:5000{path}"), "403");
    let other = "10.203.0.254:5000/v2/app/manifests/1?ns=127.0.0.1:18080";
    root.prints(&format!("kactor cluster exec local-1 -- curl -s {other}"), "not cached");
}

#[test]
fn an_image_is_pulled_once_for_all_nodes_and_kept_for_the_next_cluster() {
    let Some(machine) = machine_with_registry_tools() else { return };
    let user = machine.user();
    let config = "{version: 0.1, storage: {filesystem: {rootdirectory: upstream}}, http: {addr: '127.0.0.1:5000'}}";
    let upstream = user.start(&format!(
        "echo \"{config}\" >upstream.yaml; exec docker-registry serve upstream.yaml >log 2>&1"
    ));
    user.soon_prints("curl -s localhost:5000/v2/", "{}");
    user.ok(&push("$IMAGE", "localhost:5000/app:1"));

    user.ok("kactor cluster create a --nodes 2 --cache-registry localhost:5000");
    ["a-1", "a-2"].iter().for_each(|it| run_on(&user, it, "localhost:5000/app:1"));
    assert_eq!(user.ok(r#"grep -c '"GET /v2/app/blobs/' log"#), "2\n", "one config and one layer");
    drop(upstream);
    user.ok("kactor cluster delete a; kactor cluster create b --cache-registry localhost:5000");
    run_on(&user, "b-1", "localhost:5000/app:1");
}

#[test]
fn the_cache_passes_on_a_slow_layer_as_it_comes_resumes_it_and_outlives_its_client() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    let upstream = TcpListener::bind("127.0.0.1:5000").unwrap();
    root.ok("kactor cluster create --cache-registry localhost:5000");
    let digest = root.ok(r"printf 'first\nsecond\n' | sha256sum | head -c 64");
    let get = format!("curl -sN 'localhost:15000/v2/app/blobs/sha256:{digest}?ns=localhost:5000'");
    let mut client = root.start(&format!("exec {get}"));
    // The cache may try TLS first.
    let answer = |expected: &str, response: &str| {
        let connections = upstream.incoming().map(|it| BufReader::new(it.unwrap()));
        let mut plain = connections
            .filter_map(|mut it| it.fill_buf().unwrap().starts_with(b"GET").then_some(it));
        let mut connection = plain.next().unwrap();
        let lines = connection.by_ref().lines().map(Result::unwrap);
        let head = Vec::from_iter(lines.take_while(|it| !it.is_empty())).join("\n");
        assert!(head.contains(expected), "{head}");
        connection.get_mut().write_all(format!("HTTP/1.1 {response}").as_bytes()).unwrap();
        connection
    };
    let connection = answer("GET", "200 OK\r\ncontent-length: 13\r\n\r\nfirst\n");
    client.wait_for("first");
    drop((client, connection));
    answer("range: bytes=6-", "206 Partial Content\r\ncontent-length: 7\r\n\r\nse");
    answer("range: bytes=8-", "503 Service Unavailable\r\ncontent-length: 0\r\n\r\n");
    // The next download continues, even from a registry that ignores the range.
    let _client = root.start(&format!("until {get} -f; do sleep 0.1; done"));
    answer("range: bytes=8-", "200 OK\r\ncontent-length: 13\r\n\r\nfirst\nsecond\n");
    root.soon_prints("ls clusters/_image-cache/blobs", &digest);
    assert_eq!(root.ok(&get), "first\nsecond\n");
}
