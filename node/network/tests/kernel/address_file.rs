//! Tests of a pod address file that cannot be written, as on a full disk.

use super::affinity::RunningNetwork;
use super::*;

/// Makes writes of the file fail until the returned directory is removed.
fn block_writes(data_dir: &Path) -> PathBuf {
    let temporary = data_dir.join("addresses.json.new");
    fs::create_dir(&temporary).unwrap();
    temporary
}

#[test]
fn address_is_not_used_until_it_is_saved() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let data_dir = tempfile::tempdir().unwrap();
        let (node, pod) = (RunningNetwork::start(data_dir.path()), new_namespace());
        let blocker = block_writes(data_dir.path());
        for attempt in 0..2 {
            let attached = node.runtime.block_on(node.network.attach("uid-a", &pod.netns, &[]));
            assert!(attached.unwrap().is_err(), "attempt {attempt}");
        }
        fs::remove_dir(blocker).unwrap();
        node.attach("uid-a", &pod);
        let saved = fs::read_to_string(data_dir.path().join("addresses.json")).unwrap();
        assert!(saved.contains("uid-a"), "{saved}");
        node.runtime.stop();
        purge(NODE_ID).unwrap();
    });
}

#[test]
fn lease_whose_release_was_not_saved_is_found_after_a_restart() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let data_dir = tempfile::tempdir().unwrap();
        let (node, pod) = (RunningNetwork::start(data_dir.path()), new_namespace());
        node.attach("uid-a", &pod);
        let blocker = block_writes(data_dir.path());
        assert!(node.runtime.block_on(node.network.detach("uid-a")).unwrap().is_err());
        // A full disk must not keep the pod from being deleted.
        node.runtime.block_on(node.network.detach("uid-a")).unwrap().unwrap();
        node.runtime.stop();
        fs::remove_dir(blocker).unwrap();

        let node = RunningNetwork::start(data_dir.path());
        assert_eq!(node.network.attached_pods(), ["uid-a"]);
        node.runtime.block_on(node.network.detach("uid-a")).unwrap().unwrap();
        assert!(node.network.attached_pods().is_empty());
        node.runtime.stop();
        purge(NODE_ID).unwrap();
    });
}
