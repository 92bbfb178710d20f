//! An image that relies on the leniency of Go's libraries gives the same files and process as under containerd.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::{NodeRuntime, busybox};
use serde_json::json;
use sha2::{Digest, Sha256};
use tar::EntryType::{Char, Directory, Fifo, Link, Regular, Symlink};

use super::super::node::{RuntimeNode, pod};
use super::{Layer, header};

const CONFIG: &str = r#"{
    "Architecture": "amd64", "OS": "linux", "variant": null, "history": null,
    "RootFS": {"Type": "layers", "Diff_IDs": DIFF_IDS},
    "config": {"User": "0", "Cmd": ["dropped"], "env": ["PATH=/bin", "A=\ud800"], "Labels": {"a": null}},
    "Config": {
        "user": "1000:1000", "USER": null, "cmd": null, "workingdir": "/usr/../tmp", "Volumes": null,
        "EntryPoint": ["sh", "-c", "echo $$ $0 $(id -u) $(pwd) $A $(cat /t/acl); exec sleep 100000"]
    }
}"#;

#[test]
fn unusual_image_is_read_as_by_containerd() {
    let dir = tempfile::tempdir().unwrap();
    let tarball = write_image(dir.path());
    let Some(expected) = run(NodeRuntime::Cri, &tarball) else { return };
    let Some(actual) = run(NodeRuntime::Embedded, &tarball) else { return };
    let missing: Vec<_> = expected.difference(&actual).collect();
    let extra: Vec<_> = actual.difference(&expected).collect();
    assert_eq!(expected.len(), 30, "{expected:#?}");
    assert!(actual == expected, "containerd: {missing:#?}\nembedded: {extra:#?}");
}

/// Returns a description of every file below /t, as the running container has it.
fn run(runtime: NodeRuntime, tarball: &Path) -> Option<BTreeSet<String>> {
    let node = RuntimeNode::start(runtime)?;
    node.import(tarball);
    let fields = "{image: 'unusual:1', command: null, longRunning: true, pod: {hostPID: true}}";
    node.create(&[pod("unusual", "", fields)]);
    let status = &node.wait_until_settled()["unusual"];
    assert_eq!(status["phase"], "Running", "{status}");
    let log = node.kubectl.wait_for(&["logs", "unusual"], |it| it.contains(' '));
    let (pid, process) = log.trim().split_once(' ').unwrap();
    assert_eq!(process, "sh 1000 /tmp \u{fffd} data");
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let (mut pending, mut files) = (vec![root.join("t")], BTreeSet::new());
    while let Some(path) = pending.pop() {
        files.insert(format!("{:?} {}", path.strip_prefix(&root).unwrap(), describe(&path)));
        if path.symlink_metadata().unwrap().is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
        }
    }
    Some(files)
}

fn describe(path: &Path) -> String {
    let it = path.symlink_metadata().unwrap();
    let mut buffer = [0_u8; 1024];
    let len = rustix::fs::llistxattr(path, &mut buffer).unwrap();
    let names = String::from_utf8(buffer[..len].to_vec()).unwrap();
    let xattrs = BTreeSet::from_iter(names.split_terminator('\0').map(|name| {
        let len = rustix::fs::lgetxattr(path, name, &mut buffer).unwrap();
        (name, buffer[..len].to_vec())
    }));
    // containerd leaves the current time on a directory that has no entry.
    let inode = (!it.is_dir()).then(|| (it.mtime(), it.mtime_nsec(), it.nlink()));
    let content = it.is_file().then(|| digest(&fs::read(path).unwrap()));
    format!(
        "{:o} {:?}",
        it.mode(),
        (it.uid(), it.gid(), inode, content, path.read_link().ok(), xattrs)
    )
}

fn digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().fold("sha256:".to_owned(), |text, it| format!("{text}{it:02x}"))
}

fn write_image(dir: &Path) -> PathBuf {
    let mut layers = vec![busybox::layer(), lower_layer(), upper_layer()];
    layers.extend(["0.0", "0.1", "1.0"].map(|it| sparse_layer(dir, it)));
    let ids: Vec<String> = layers.iter().map(|it| digest(it)).collect();
    let manifest = json!([{ "config": "config", "repotags": ["unusual:1"], "layers": ids }]);
    let archive = ids
        .iter()
        .zip(&layers)
        .fold(Layer::empty(), |all, (id, layer)| all.file(id, layer))
        .file("config", CONFIG.replace("DIFF_IDS", &json!(ids).to_string()))
        .file("manifest.json", manifest.to_string());
    let path = dir.join("image.tar");
    fs::write(&path, archive.finish()).unwrap();
    path
}

fn lower_layer() -> Vec<u8> {
    // User 1000 may read. Each entry has a tag, permissions and an ID.
    let entries = [(1, 6), (2, 4), (4, 0), (16, 4), (32, 0)];
    let entries = entries.map(|(tag, permissions)| [tag, 0, permissions, 0, 0xe8, 3, 0, 0]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();
    let net_bind_service = [0x0200_0001, 1 << 10, 0, 0, 0].map(u32::to_le_bytes);
    Layer::empty()
        .pax(&[("SCHILY.xattr.system.posix_acl_access", &acl)])
        .raw(Regular, "t/acl", "")
        .pax(&[("SCHILY.xattr.system.posix_acl_default", &acl), ("SCHILY.xattr.user.a", b"1")])
        .dir("t/shared", 0o2770, 7)
        .pax(&[
            ("SCHILY.xattr.user.binary", b"\0\n\xff="),
            ("SCHILY.xattr.user.empty", b""),
            ("SCHILY.xattr.trusted.a", b"1"),
            ("SCHILY.xattr.security.a", b"1"),
            ("SCHILY.xattr.security.capability", net_bind_service.as_flattened()),
        ])
        .raw(Regular, "t/xattrs", "")
        .pax(&[("mtime", b"7.25"), ("uid", b"3000000"), ("gid", b""), ("path", b"")])
        .raw(Regular, "t/records", "")
        .pax(&[("mtime", b"-7.25"), ("path", b"t/\xe9"), ("comment", &vec![b'x'; 100_000])])
        .raw(Fifo, "replaced", "")
        .dir("t/usr/lib", 0o751, 8)
        .file("t/usr/lib/a", "a")
        .link("t/lower-link", "usr/lib")
        .file("t/usr/lib/deleted", "")
        .file("t/hidden-by-device", "")
        .file("t/opaque/old", "")
        .finish()
}

fn upper_layer() -> Vec<u8> {
    Layer::empty()
        .link("t/lib", "usr/lib")
        .file("t/lib/b", "b")
        .file("t/lib/.wh.deleted", "")
        .file("t/lower-link/c", "c")
        .link("t/dangling", "/t/not/there")
        .file("t/dangling/d", "d")
        .file("t/shared/implicit/inherits", "")
        .file("t/opaque/.wh..wh..opq", "")
        .raw(Regular, "t/lib/../dots", "")
        .raw(Regular, "../t/above-root", "")
        .raw(Regular, "/t//./absolute", "")
        .raw(Link, "t/hard", "t/usr/../lib/b")
        .pax(&[("SCHILY.xattr.user.a", b"1")])
        .raw(Symlink, "t/symlink", "dangling/d")
        .raw(Link, "t/hard-symlink", "t/symlink")
        .raw(Char, "t/hidden-by-device", "")
        .file("t/was-file", "")
        .raw(Directory, "t/was-file/", "")
        .finish()
}

/// Has GNU tar archive a file whose map takes more than one block.
fn sparse_layer(dir: &Path, version: &str) -> Vec<u8> {
    let name = format!("t/sparse-{version}");
    fs::create_dir_all(dir.join("t")).unwrap();
    let file = File::create(dir.join(&name)).unwrap();
    file.set_len(1 << 20).unwrap();
    (1..60).for_each(|it| file.write_all_at(&[it], u64::from(it) << 14).unwrap());
    let args = ["--format=posix", "--sparse", "--sparse-version", version, "-cf", "-", &name];
    let output = Command::new("tar").current_dir(dir).args(args).output().unwrap();
    assert!(output.status.success() && output.stdout.len() < 1 << 19);
    output.stdout
}

impl Layer {
    fn pax(mut self, records: &[(&str, &[u8])]) -> Self {
        self.0.append_pax_extensions(records.iter().copied()).unwrap();
        self
    }

    /// Writes the names as they are, where the builder would clean or reject them.
    fn raw(mut self, kind: tar::EntryType, path: &str, target: &str) -> Self {
        let content = if kind == Regular { "data" } else { "" };
        let mut header = header(kind, 0o640, 5);
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_size(content.len() as u64);
        header.set_cksum();
        self.0.append(&header, content.as_bytes()).unwrap();
        self
    }
}
