//! Nodes that look alike to a Pod: one of them is judged for all, so a Pod costs as much on thousands as on a few.
//!
//! Alike are nodes with the same taints, room, load and labels, but for the label that says a node's own name. Nodes are
//! sorted in when somebody asks, not at each change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_view::json::fingerprint;
use kactor_view::scheduling::HOSTNAME;
use kactor_view::{Labels, Resources, Taint};

/// What the Node object says.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Build {
    pub labels: Labels,
    pub taints: Vec<Taint>,
    pub is_unschedulable: bool,
    pub keeps_folders: bool,
    pub features: Vec<String>,
    pub allocatable: Resources,
}

/// And what runs there.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Load {
    pub n_pods: usize,
    pub requested: Resources,
    pub scored: Resources,
}

/// Nodes that are alike, each behind a number that chance could have given it.
#[derive(Debug, Default)]
pub struct Crowd(BTreeSet<(u64, usize)>);

impl Crowd {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All of them, in a circle that begins at this number.
    pub fn circle(&self, number: u64) -> impl Iterator<Item = (u64, usize)> {
        self.0.range((number, 0)..).chain(self.0.range(..(number, 0))).copied()
    }

    /// One that speaks for all.
    pub fn one(&self) -> usize {
        self.0.first().expect("a crowd without nodes is not kept").1
    }
}

#[derive(Debug)]
struct Known {
    /// Of the Node object, when it was looked at.
    version: u64,
    build: Arc<Build>,
    look: (u64, Load),
    number: u64,
}

#[derive(Debug, Default)]
pub struct Looks {
    /// Each with a short name, and how many nodes have it.
    builds: BTreeMap<Arc<Build>, (u64, usize)>,
    n_builds_ever: u64,
    crowds: BTreeMap<(u64, Load), Crowd>,
    known: BTreeMap<usize, Known>,
}

impl Looks {
    pub fn crowds(&self) -> impl Iterator<Item = &Crowd> {
        self.crowds.values()
    }

    /// How many looks there are.
    pub fn len(&self) -> usize {
        self.crowds.len()
    }

    pub fn is_empty(&self) -> bool {
        self.crowds.is_empty()
    }

    /// The node has this load now; `build` is asked if its object is of another version than it was.
    pub(crate) fn put(
        &mut self,
        (node, name): (usize, &str),
        version: u64,
        load: Load,
        build: impl FnOnce() -> Build,
    ) {
        let before = self.known.remove(&node);
        if let Some(it) = &before {
            self.leave(node, it);
        }
        let known = match before {
            Some(it) if it.version == version => Known { look: (it.look.0, load), ..it },
            before => {
                let build = Arc::new(build());
                let look = (self.name(&build), load);
                if let Some(it) = before {
                    self.forget(&it.build);
                }
                Known { version, build, look, number: scattered(fingerprint(name.as_bytes())) }
            }
        };
        let crowd = self.crowds.entry(known.look.clone()).or_default();
        crowd.0.insert((known.number, node));
        self.known.insert(node, known);
    }

    pub(crate) fn remove(&mut self, node: usize) {
        if let Some(it) = self.known.remove(&node) {
            self.leave(node, &it);
            self.forget(&it.build);
        }
    }

    fn leave(&mut self, node: usize, known: &Known) {
        let crowd = self.crowds.get_mut(&known.look).expect("a known node is in its crowd");
        crowd.0.remove(&(known.number, node));
        if crowd.is_empty() {
            self.crowds.remove(&known.look);
        }
    }

    fn name(&mut self, build: &Arc<Build>) -> u64 {
        if let Some((name, n)) = self.builds.get_mut(build) {
            *n += 1;
            return *name;
        }
        self.n_builds_ever += 1;
        self.builds.insert(build.clone(), (self.n_builds_ever, 1));
        self.n_builds_ever
    }

    fn forget(&mut self, build: &Arc<Build>) {
        let (_, n) = self.builds.get_mut(build).expect("a known node's build is kept");
        *n -= 1;
        if *n == 0 {
            self.builds.remove(build);
        }
    }
}

impl Build {
    /// The labels without the node's own name.
    pub fn shared(labels: &Labels) -> Labels {
        let shared = labels.iter().filter(|it| it.0 != HOSTNAME);
        shared.map(|(label, value)| (label.clone(), value.clone())).collect()
    }
}

/// Fingerprints of names that differ in their last letters alone are near each other: this scatters them (SplitMix64).
pub(crate) fn scattered(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
