//! A node's disk: lost volumes, the files of execs, and images that do not fit.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{RestRequest, busybox, wait_until};
use nix::fcntl::{FallocateFlags, fallocate};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::disk_host::{DiskHost, is_ready};
use super::{container_cluster, start_idle_pod, wait_node_started};

#[track_caller]
fn wait_why(host: &DiskHost, pod: &str, words: &[&str]) {
    wait_until(&format!("`kactor why` says {words:?}"), || {
        let why = host.cluster.kactor(&["why", &format!("pod/{pod}")]).combined();
        let text = why.split_whitespace().collect::<Vec<_>>().join(" ");
        if words.iter().all(|it| text.contains(it)) { Ok(()) } else { Err(why) }
    });
}

#[test]
fn pods_wait_for_a_lost_volume_until_it_is_restored() {
    let Some(mut host) = DiskHost::start() else { return };
    let script = |name| {
        format!(
            "test -s /data/id || echo {name} >/data/id; cat /data/id >/out/{name}; exec sleep 100000"
        )
    };
    let volumes = ["current", "released"].map(|claim| {
        host.create_claim(claim);
        host.create(
            "pods",
            &host.pod(claim, busybox::IMAGE, &script(claim.to_owned()), Some(claim)),
        );
        host.wait_pod(claim, "runs", |it| is_ready(it) && host.out().join(claim).exists());
        host.delete(&format!("pods/{claim}?gracePeriodSeconds=0"));
        let claim = host.get(&format!("persistentvolumeclaims/{claim}")).unwrap();
        claim["spec"]["volumeName"].as_str().unwrap().to_owned()
    });
    // Released versions did not annotate their PVs.
    let path = format!("/api/v1/persistentvolumes/{}", volumes[1]);
    let (_, mut volume) = host.send(&RestRequest::get(&path));
    volume["metadata"]["annotations"].as_object_mut().unwrap().remove("kactor.dev/directory");
    assert_eq!(host.send(&RestRequest::put(&path, &volume)).0, 200);

    host.cluster.kill();
    let (dir, moved) =
        (host.cluster.data_dir().join("kubelet/volumes"), host.scratch().join("volumes"));
    fs::rename(&dir, &moved).unwrap();
    host.cluster.restart();
    let pods = [("current", "second"), ("released", "third")];
    for (claim, pod) in pods {
        host.create("pods", &host.pod(pod, busybox::IMAGE, &script(pod.to_owned()), Some(claim)));
    }
    for ((_, pod), volume) in pods.iter().zip(&volumes) {
        wait_why(&host, pod, &[&format!("{volume} does not exist"), "kactor volume use"]);
        assert!(!dir.join(volume).exists() && !host.out().join(pod).exists());
    }
    fs::rename(moved, dir).unwrap();
    for (claim, pod) in pods {
        let id = || fs::read_to_string(host.out().join(pod)).unwrap_or_default();
        host.wait_pod(pod, "finds its data", |_| id().trim() == claim);
    }
}

#[test]
fn status_names_pods_with_the_shim_of_an_earlier_version() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    start_idle_pod(&kubectl, "old");
    start_idle_pod(&kubectl, "new");
    let uid = kubectl.field("pod/old", ".metadata.uid");
    let file = cluster.data_dir().join(format!("pods/pods/{uid}/shim.json"));
    cluster.kill();
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("revision", "unknown")).unwrap();
    cluster.restart();
    let wait_for_status = |is_expected: fn(&str) -> bool| {
        wait_until("status changes", || {
            let text = cluster.kactor(&["status", "-o", "json"]).stdout;
            if is_expected(&text) { Ok(()) } else { Err(text) }
        })
    };
    wait_for_status(|it| it.contains("earlier kactor version: test/old; recreate"));
    kubectl.ok(&["delete", "pod", "old", "--now"]);
    wait_for_status(|it| it.contains("serves") && !it.contains("unsafe shim"));
}

#[test]
fn execs_leave_no_files() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    start_idle_pod(&kubectl, "idle");
    let uid = kubectl.field("pod/idle", ".metadata.uid");
    let dir = cluster.data_dir().join(format!("pods/pods/{uid}/containers/main.0/runtime/main.0"));
    fs::create_dir_all(&dir).unwrap();
    let files =
        || fs::read_dir(&dir).unwrap().map(|it| it.unwrap().file_name()).collect::<Vec<_>>();
    let before = files();
    let exec = || kubectl.ok(&["exec", "idle", "--", "true"]);
    exec();
    assert_eq!(files(), before);

    // The shims of earlier versions leave such sockets.
    cluster.kill();
    let opened = File::open(&dir).unwrap(); // Its path is too long for a socket address.
    UnixListener::bind(format!("/proc/self/fd/{}/tenant-notify-1.sock", opened.as_raw_fd()))
        .unwrap();
    cluster.restart();
    wait_node_started(&cluster);
    wait_until("the socket is removed", || {
        if files() == before { Ok(()) } else { Err(format!("{:?}", files())) }
    });
}

/// Serves the images `NAME:1`, each of them busybox and a file of the given size in MiB. An image of size 0
/// claims to be larger than the disk. Returns the registry's address.
#[expect(clippy::disallowed_methods, reason = "the registry runs outside the cluster")]
fn start_registry(images: &[(&str, usize)]) -> String {
    const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
    let mut content: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for (name, mib) in images {
        let mut add_blob = |kind: &str, bytes: Vec<u8>| {
            let hex: String = Sha256::digest(&bytes).iter().map(|it| format!("{it:02x}")).collect();
            let (digest, size) = (format!("sha256:{hex}"), bytes.len());
            content.insert(format!("/v2/{name}/blobs/{digest}"), bytes);
            json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size })
        };
        let mut layer = tar::Builder::new(Vec::new());
        busybox::append_file(&mut layer, name, &vec![0; mib << 20], 0o644);
        let layers =
            [busybox::layer(), layer.into_inner().unwrap()].map(|it| add_blob("layer.v1.tar", it));
        let diff_ids: Vec<&Value> = layers.iter().map(|it| &it["digest"]).collect();
        let config = json!({
            "architecture": "amd64", "os": "linux", "config": { "Env": ["PATH=/bin"] },
            "rootfs": { "type": "layers", "diff_ids": diff_ids },
        });
        let config = add_blob("config.v1+json", config.to_string().into());
        let mut manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers });
        if *mib == 0 {
            manifest["layers"][1]["size"] = json!(8_u64 << 30);
        }
        content.insert(format!("/v2/{name}/manifests/1"), manifest.to_string().into());
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut reader = BufReader::new(&client);
            // Close the connection of a client that tries TLS first.
            if !reader.fill_buf().is_ok_and(|it| it.first().is_some_and(u8::is_ascii_uppercase)) {
                continue;
            }
            let head: Vec<String> =
                reader.lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
            let path = head[0].split([' ', '?']).nth(1).unwrap_or_default();
            let (code, body) = content.get(path).map_or((404, &[][..]), |it| (200, it.as_slice()));
            let headers = format!("Content-Type: {MANIFEST}\r\nContent-Length: {}", body.len());
            let _ = write!(client, "HTTP/1.1 {code} -\r\nConnection: close\r\n{headers}\r\n\r\n");
            if head[0].starts_with("GET") {
                let _ = client.write_all(body);
            }
        }
    });
    address
}

#[test]
fn pull_removes_unused_images_until_it_fits() {
    let Some(host) = DiskHost::start() else { return };
    let registry = start_registry(&[
        ("old1", 16),
        ("old2", 16),
        ("old3", 16),
        ("old4", 16),
        ("new", 30),
        ("huge", 0),
    ]);
    let create = |name: &str| {
        let mut pod = host.pod(name, &format!("{registry}/{name}:1"), "true", None);
        pod["spec"]["restartPolicy"] = json!("Never");
        host.create("pods", &pod);
    };
    let run = |name: &str| {
        create(name);
        host.wait_pod(name, "succeeds", |it| it["status"]["phase"] == "Succeeded");
        wait_until("its sandbox is removed", || {
            let mut sandboxes = fs::read_dir(host.cluster.data_dir().join("pods/pods")).unwrap();
            sandboxes.next().map_or(Ok(()), |it| Err(format!("{it:?}")))
        });
    };
    ["old1", "old2", "old3", "old4"].into_iter().for_each(run);
    // The store keeps 256 MiB free. The download fits once one image is gone, and the unpacked layer needs another.
    let stats = nix::sys::statvfs::statvfs(&host.scratch()).unwrap();
    let excess = stats.blocks_available() * stats.fragment_size() - ((256 + 14) << 20);
    let filler = File::create(host.scratch().join("filler")).unwrap();
    fallocate(&filler, FallocateFlags::empty(), 0, excess.try_into().unwrap()).unwrap();
    run("new");
    let listed = host.run(&["image", "list"]);
    assert!(!listed.contains("old1") && listed.contains("old4"), "{listed}");

    create("huge");
    wait_why(&host, "huge", &["the disk is full"]);
    let listed = host.run(&["image", "list"]);
    assert!(!listed.contains("old4") && listed.contains("busybox"), "{listed}");
}

#[test]
fn status_reports_damage_in_the_image_store() {
    let Some(mut host) = DiskHost::start() else { return };
    host.cluster.kill();
    fs::write(host.cluster.data_dir().join("images/index.json"), "").unwrap();
    host.cluster.restart();
    wait_until("the damage is reported", || {
        let status = host.cluster.kactor(&["status"]).stdout;
        if status.contains("index.json was missing or damaged") { Ok(()) } else { Err(status) }
    });
    assert!(host.run(&["image", "list"]).contains("busybox"));
}

/// Returns whether a process has this argument.
fn has_process(argument: &str) -> bool {
    fs::read_dir("/proc").unwrap().flatten().any(|entry| {
        let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        command.split(|it| *it == 0).any(|it| it == argument.as_bytes())
    })
}

/// Starts a pod whose first container instance has the returned argument, and returns the pod's directory too.
fn start_marked_pod(host: &DiskHost, name: &str, number: u32) -> (String, PathBuf) {
    let mark = format!("9{number}{}", std::process::id());
    let script = format!("mkdir /out/{name} && exec sleep {mark}; exec sleep 100000");
    host.create("pods", &host.pod(name, busybox::IMAGE, &script, None));
    let pod = host.wait_pod(name, "runs", |it| is_ready(it) && has_process(&mark));
    let uid = pod["metadata"]["uid"].as_str().unwrap();
    (mark, host.cluster.data_dir().join("pods/pods").join(uid))
}

#[test]
fn container_with_a_lost_record_does_not_run_twice() {
    let Some(mut host) = DiskHost::start() else { return };
    let pods = [("a", 1), ("b", 2), ("c", 3)];
    let pods = pods.map(|(name, number)| (name, start_marked_pod(&host, name, number)));
    host.cluster.kill();
    let [a, b, c] = pods.each_ref().map(|(_, (_, dir))| dir.join("containers/main.0"));
    fs::write(a.join("state.json"), "").unwrap();
    fs::remove_file(b.join("state.json")).unwrap();
    fs::remove_file(c.join("container.json")).unwrap();
    host.cluster.restart();
    for (name, (mark, _)) in &pods {
        host.wait_pod(name, "has restarted", |it| {
            is_ready(it) && it["status"]["containerStatuses"][0]["restartCount"] == 1
        });
        assert!(!has_process(mark), "the first instance of {name} still runs");
    }
}

#[test]
fn deleted_pod_with_a_missing_record_is_stopped() {
    let Some(host) = DiskHost::start() else { return };
    let (mark, dir) = start_marked_pod(&host, "a", 4);
    fs::remove_file(dir.join("sandbox.json")).unwrap();
    host.delete("pods/a");
    wait_until("its process and its directory are gone", || {
        let left = (has_process(&mark), dir.exists());
        if left == (false, false) { Ok(()) } else { Err(format!("{left:?}")) }
    });
}
