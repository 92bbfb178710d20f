//! Saved states survive a round trip, and bad ones do no harm.

use std::os::unix::fs::{PermissionsExt, symlink};

use kactor_data_dir::stored_file;
use kactor_images::Digest;
use kactor_mounts::transfer::TransferJob;
use tempfile::TempDir;

use super::stream::{BlobDir, Entry, StreamWriter};
use super::*;

const IMAGES: &str = "nodes/1/root/var/lib/kactor/images";
const VOLUME_FILE: &str = "nodes/1/root/data/table";
const MACHINE_RECORD: &str = "nodes/1/root/var/lib/kactor/kubelet/machine.json";

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn blob_path() -> String {
    format!("{IMAGES}/blobs/sha256/{}", Digest::of(b"layer").hex())
}

fn tag_path() -> String {
    format!("registry/tags/{}", Digest::of(b"app:1").hex())
}

fn new_cluster() -> (TempDir, LocalCluster) {
    let temp = tempfile::tempdir().unwrap();
    let store = ClusterStore { root: temp.path().join("clusters") };
    let cluster = store.create(&"dev".parse().unwrap(), ClusterSpec::new(1)).unwrap();
    for (path, text) in [
        (VOLUME_FILE, "rows"),
        (MACHINE_RECORD, "{}"),
        (&blob_path(), "layer"),
        (&tag_path(), "tag"),
        (&format!("{IMAGES}/layers/a"), "unpacked"),
    ] {
        write(&cluster.dir.join(path), text);
    }
    (temp, cluster)
}

fn unpack_bytes(bytes: &[u8]) -> anyhow::Result<TempDir> {
    let temp = tempfile::tempdir().unwrap();
    let files = StateFiles { stream: temp.path().join("file"), blobs: None };
    fs::write(&files.stream, bytes).unwrap();
    unpack::unpack(&files, files.open()?.0.id, temp.path()).map(|()| temp)
}

fn packed_bytes() -> Vec<u8> {
    let (temp, cluster) = new_cluster();
    let files = StateFiles { stream: temp.path().join("file"), blobs: None };
    pack::pack(&cluster, &files).unwrap();
    assert_eq!(files.stream.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(cluster.dir.join(IMAGES).join("layers/a").exists());
    fs::read(files.stream).unwrap()
}

fn header_text() -> String {
    let (name, architecture) = ("dev".parse().unwrap(), std::env::consts::ARCH.to_owned());
    let header = Header { id: 1, name, architecture, spec: ClusterSpec::new(1) };
    String::from_utf8(stored_file::encode(&header).unwrap()).unwrap()
}

#[test]
fn a_file_has_volumes_and_images_but_nothing_of_its_machine() {
    let temp = unpack_bytes(&packed_bytes()).unwrap();
    let read = |path: &str| fs::read_to_string(temp.path().join(path)).ok();
    let content = [VOLUME_FILE, &blob_path(), &tag_path()].map(|it| read(it).unwrap());
    assert_eq!(content, ["rows", "layer", "tag"]);
    assert_eq!([MACHINE_RECORD, &format!("{IMAGES}/layers/a")].map(read), [None, None]);
}

/// Unpacking it would need root, whom its files belong to.
#[test]
fn reads_the_first_format() {
    let golden = include_bytes!("../formats/saved-state.1.bin");
    let opened = StreamReader::open(Path::new("golden"), &golden[..]);
    if std::env::consts::ARCH != "x86_64" {
        return assert!(opened.is_err_and(|it| it.to_string().contains("x86_64")));
    }
    let (header, mut stream) = opened.unwrap();
    assert_eq!(header.spec.node_prefix, Some("first".parse().unwrap()));
    assert_eq!(header.spec.saved_state, Some(StateLocation::Named("base".parse().unwrap())));
    assert_eq!(Vec::from_iter(header.spec.former_registry_ports), [15001]);
    let (mut content, mut links) = (Vec::new(), Vec::new());
    while let Some(entry) = stream.entry().unwrap() {
        match entry {
            Entry::Link { dir, .. } => links.push(dir),
            _ => stream.content(|it| std::io::Write::write_all(&mut content, it)).unwrap(),
        }
    }
    assert_eq!(links, [BlobDir::Node(1), BlobDir::RegistryTags]);
    assert!(content.starts_with(b"layer"));
    if nix::unistd::geteuid().is_root() {
        let temp = unpack_bytes(golden).unwrap();
        assert_eq!(fs::read(temp.path().join(VOLUME_FILE)).unwrap(), b"rows");
    }
}

#[test]
fn any_damage_is_refused() {
    let bytes = packed_bytes();
    for at in (0..bytes.len()).step_by(13).chain([bytes.len() - 1]) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(unpack_bytes(&changed).is_err() && unpack_bytes(&bytes[..at]).is_err(), "{at}");
    }
    assert!(unpack_bytes(&[&bytes[..], b"x"].concat()).is_err());
}

#[test]
fn a_newer_foreign_or_incomplete_state_is_refused() {
    for (old, new, cause) in [
        ("\"format\": 1", "\"format\": 2", "format"),
        (env!("CARGO_PKG_VERSION"), "999.0.0", "newer kactor 999.0.0"),
        (std::env::consts::ARCH, "vax", "architecture vax"),
        ("\"dev\"", "\"../dev\"", "header is invalid"),
        ("dev", "dev", "lacks the nodes [1]"),
    ] {
        let (mut bytes, header) = (Vec::new(), header_text().replace(old, new));
        StreamWriter::new(&mut bytes, header.as_bytes()).unwrap().finish().unwrap();
        let error = format!("{:#}", unpack_bytes(&bytes).unwrap_err());
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_symlink_in_a_node_leads_no_file_outside() {
    let (source, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let blobs = outside.path().join("lib/kactor/images/blobs/sha256");
    fs::create_dir_all(&blobs).unwrap();
    symlink(outside.path(), source.path().join("var")).unwrap();
    let records = TransferJob::read(source.path()).unwrap().step(&[]).unwrap().output;
    let (mut bytes, blob) = (Vec::new(), Digest::of(b"x"));
    let mut stream = StreamWriter::new(&mut bytes, header_text().as_bytes()).unwrap();
    for (entry, content) in [(Entry::Node(1), &records[..]), (Entry::Blob(blob.clone()), b"x")] {
        stream.entry(&entry).and(stream.frame(content)).and(stream.frame(&[])).unwrap();
    }
    stream
        .entry(&Entry::Link { dir: BlobDir::Node(1), name: blob.clone(), blob, size: 1 })
        .unwrap();
    stream.finish().unwrap();
    assert!(unpack_bytes(&bytes).unwrap_err().to_string().contains("folder of images"));
    assert_eq!(fs::read_dir(blobs).unwrap().count(), 0);
}

#[test]
fn named_states_and_their_clusters_share_blobs() {
    let (temp, cluster) = new_cluster();
    let inodes = ["a", "b"].map(|name| {
        let dir = cluster.store().state_dir(&name.parse().unwrap());
        fs::create_dir_all(dir.join(BLOBS_DIR)).unwrap();
        let (files, target) = (StateFiles::in_dir(&dir), temp.path().join(name));
        pack::pack(&cluster, &files).unwrap();
        unpack::unpack(&files, files.open().unwrap().0.id, &target).unwrap();
        target.join(blob_path()).metadata().unwrap().ino()
    });
    assert_eq!(inodes[0], inodes[1]);
}

#[test]
fn a_replaced_state_keeps_only_the_new_blobs() {
    let temp = tempfile::tempdir().unwrap();
    let (unfinished, dir) = (temp.path().join("new"), temp.path().join("dev"));
    for (text, blobs) in [("first", ["b", "a"]), ("second", ["c", "b"])] {
        write(&unfinished.join(STREAM_FILE), text);
        blobs.iter().for_each(|it| write(&unfinished.join(BLOBS_DIR).join(it), it));
        publish_state(&unfinished, &dir).unwrap();
        assert_eq!(fs::read_to_string(dir.join(STREAM_FILE)).unwrap(), text);
        assert_eq!(sorted_names(&File::open(dir.join(BLOBS_DIR)).unwrap()).unwrap(), blobs);
    }
}

#[test]
fn an_interrupted_reset_leaves_all_of_the_old_data_or_all_of_the_new() {
    let n_steps = reset::swap_steps(Path::new("")).len();
    for n_done in 0..=n_steps {
        let (_temp, cluster) = new_cluster();
        let staging = cluster.dir.join(STAGING_DIR);
        [VOLUME_FILE, &tag_path()].iter().for_each(|it| write(&staging.join(it), "new"));
        stored_file::write(&staging.join("cluster.json"), &ClusterSpec::new(2)).unwrap();
        reset::begin_swap(&cluster.dir).unwrap();
        for [from, to] in reset::swap_steps(&cluster.dir).into_iter().take(n_done) {
            fs::rename(from, to).unwrap();
        }
        let lock = cluster.store().get(&cluster.name).unwrap().lock().unwrap();
        let read = |path: &str| fs::read_to_string(cluster.dir.join(path)).unwrap();
        let n_nodes = lock.cluster().nodes().count();
        let found = format!("{} {} {n_nodes}", read(VOLUME_FILE), read(&tag_path()));
        assert_eq!(found, if n_done == n_steps { "new new 2" } else { "rows tag 1" });
    }
}
