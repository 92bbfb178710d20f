//! What only one may have, controllers never give to two: a range of pods' addresses, and a volume that is for a single node.
//!
//! Judged is what a leader's actors write. Users may write what they like, and what they wrote counts as taken once a controller
//! must have seen it (`DECIDED_MAX`).

use std::collections::{BTreeMap, BTreeSet};

use kactor_objects::tree;
use kactor_protocol::ids::Revision;

use super::{DECIDED_MAX, fresh, is_leaders};
use crate::events::{Seen, SeenChange};
use crate::oracle::{Broken, Mark, Oracle};

#[derive(Default)]
pub struct GivenOnce {
    newest: Revision,
    /// By the key of the Node or VolumeAttachment that says so.
    given: BTreeMap<String, Given>,
    /// Volumes that one node at a time may have.
    single: BTreeSet<String>,
}

struct Given {
    what: String,
    node: String,
    mark: Mark,
    is_of_a_user: bool,
}

impl Oracle for GivenOnce {
    fn name(&self) -> &'static str {
        "given-to-one-node"
    }

    fn promise(&self) -> &'static str {
        "No two nodes are given the same range of addresses, or the same volume unless it may be shared."
    }

    fn outlives_restores(&self) -> bool {
        false
    }

    fn see(&mut self, seen: &Seen) -> Result<(), Broken> {
        for change in fresh(&mut self.newest, seen) {
            let object = change.after();
            if change.is_of("", "persistentvolumes") {
                self.volume_changed(change);
            } else if change.is_of("", "nodes") {
                let range = Some(tree::text(object, "spec.podCIDR")).filter(|it| !it.is_empty());
                self.give(change, range.map(|it| (it, change.key().name())), seen)?;
            } else if change.is_of("storage.k8s.io", "volumeattachments") {
                let volume = tree::text(object, "spec.source.persistentVolumeName");
                let given = (volume, tree::text(object, "spec.nodeName"));
                self.give(change, self.single.contains(volume).then_some(given), seen)?;
            }
        }
        Ok(())
    }
}

impl GivenOnce {
    fn volume_changed(&mut self, change: &SeenChange) {
        let (name, volume) = (change.key().name(), change.after());
        let mut modes = tree::list(volume, "spec.accessModes").iter();
        if volume.is_null() || modes.any(|it| it == "ReadOnlyMany" || it == "ReadWriteMany") {
            self.single.remove(name);
        } else {
            self.single.insert(name.to_owned());
        }
    }

    /// `given`: what the object gives, and to which node.
    fn give(
        &mut self,
        change: &SeenChange,
        given: Option<(&str, &str)>,
        seen: &Seen,
    ) -> Result<(), Broken> {
        let key = change.key().as_str();
        let Some((what, node)) = given else {
            self.given.remove(key);
            return Ok(());
        };
        if self.given.contains_key(key) {
            return Ok(()); // Neither can be changed.
        }
        // An attachment that was made while its volume could be shared is no new one.
        let is_new = change.before().is_null() || change.is_of("", "nodes");
        let is_known = |it: &&Given| !it.is_of_a_user || it.mark.at + DECIDED_MAX < seen.at;
        let mut others = self.given.values().filter(is_known);
        let other = others.find(|it| it.what == what && it.node != node);
        if let Some(other) = other.filter(|_| is_new && is_leaders(seen)) {
            let broken = Broken::of(self, format!("{what} is given to {} and {node}", other.node));
            return Err(broken.after(&other.mark, format!("{} got it", other.node)).by(seen));
        }
        let (what, node, mark) = (what.to_owned(), node.to_owned(), Mark::of(seen));
        self.given
            .insert(key.to_owned(), Given { what, node, mark, is_of_a_user: !is_leaders(seen) });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::bench::{Bench, put};
    use super::*;
    use kactor_protocol::ids::Reign;
    use kactor_protocol::store::{Key, Propose};
    use serde_json::{Value, json};

    fn bench() -> Bench<GivenOnce> {
        let mut bench = Bench::new(GivenOnce::default());
        bench.begin_reign("h1", 1).unwrap();
        bench
    }

    fn by_leader(bench: &mut Bench<GivenOnce>, key: &str, spec: Value) -> Result<(), Broken> {
        let write = put(&Key::parse(key).unwrap(), key, &json!({"spec": spec}).to_string());
        bench.transact("h1", &Propose { reign: Some(Reign(1)), ..Propose::one(write) })
    }

    #[test]
    fn a_range_is_given_again_only_when_its_node_is_gone() {
        let (mut bench, range) = (bench(), json!({"podCIDR": "10.0.0.0/24"}));
        by_leader(&mut bench, "//nodes//n1", range.clone()).unwrap();
        bench.delete("//nodes//n1").unwrap();
        by_leader(&mut bench, "//nodes//n2", range.clone()).unwrap();
        bench.put("//nodes//by-hand", json!({"spec": range})).unwrap();
        let broken = by_leader(&mut bench, "//nodes//n3", range).unwrap_err();
        assert_eq!(broken.what, "10.0.0.0/24 is given to n2 and n3");
    }

    #[test]
    fn only_a_volume_that_may_be_shared_is_attached_to_two_nodes() {
        let twice = |mode: &str| {
            let mut bench = bench();
            bench.put("//persistentvolumes//disk", json!({"spec": {"accessModes": [mode]}}))?;
            ["n1", "n2"].into_iter().try_for_each(|node| {
                let spec = json!({"nodeName": node, "source": {"persistentVolumeName": "disk"}});
                by_leader(&mut bench, &format!("/storage.k8s.io/volumeattachments//{node}"), spec)
            })
        };
        twice("ReadWriteMany").unwrap();
        assert_eq!(twice("ReadWriteOnce").unwrap_err().what, "disk is given to n1 and n2");
    }
}
