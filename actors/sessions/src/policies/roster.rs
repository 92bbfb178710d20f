//! Keeps the picture: a pod that comes or goes costs its node and the pods whose addresses begin as its own, not the cluster.
//!
//! Pure. Changes only say where to look; what stands there is read from the view. So one that is seen twice does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_protocol::policies::{Sheet, Subject};
use kactor_protocol::store::Key;
use kactor_view::network_policies::{Group, NetworkPolicy};
use kactor_view::pods::Pod;
use kactor_view::{Changed, ClusterView, Object};

use super::{
    Known, Members, Network, Part, Picture, Subjects, candidates, encoded, is_on_pod_network,
    matters, named_ports, network_of, sheet_name, sheets_of,
};

/// The picture, and which pods are where. Both are empty while the cluster has no policy.
#[derive(Debug, Default)]
pub struct Roster {
    networks: BTreeMap<Network, BTreeSet<Key>>,
    picture: Picture,
}

impl Roster {
    pub fn of(view: &ClusterView) -> Self {
        let mut out = Self::default();
        if view.network_policies().is_empty() {
            return out;
        }
        for pod in view.pods().iter() {
            out.enter(pod);
        }
        for policy in view.network_policies().iter() {
            out.put_policy(&policy.policy.title(), Some(policy));
        }
        out.look_at_groups(view);
        for node in view.pods().bound_nodes() {
            out.look_at_node(node, view);
        }
        out
    }

    pub fn picture(&self) -> &Picture {
        &self.picture
    }

    /// Looks again at what these changes may have changed. The view has them all, and may have more.
    pub fn follow(&mut self, changes: &[Changed], view: &ClusterView) {
        if self.picture.policies.is_empty() || view.network_policies().is_empty() {
            *self = Self::of(view);
            return;
        }
        let mut nodes: BTreeSet<Arc<str>> = BTreeSet::new();
        let mut networks: BTreeSet<Network> = BTreeSet::new();
        let mut are_groups_old = false;
        for changed in changes.iter().filter(|it| matters(it)) {
            match changed.object() {
                Some(Object::Pod(_)) => {
                    if let Some(Object::Pod(before)) = &changed.before {
                        self.leave(before);
                    }
                    if let Some(Object::Pod(after)) = &changed.after {
                        self.enter(after);
                    }
                    for pod in changed.sides().filter_map(Object::as_pod) {
                        nodes.extend(pod.node.clone());
                        networks.extend(network_of(pod));
                    }
                }
                Some(Object::Namespace(it)) => {
                    let pods = view.pods().in_namespace(it.meta.name());
                    networks.extend(pods.filter_map(|it| network_of(it)));
                }
                Some(Object::NetworkPolicy(it)) => {
                    let after = view.network_policies().get(&changed.key);
                    let before = self.put_policy(&it.policy.title(), after);
                    let before = before.as_ref().map(|it| &it.of);
                    for policy in before.into_iter().chain(after) {
                        let pods = view.pods().selected(policy.meta.namespace(), &policy.pods);
                        nodes.extend(pods.into_iter().filter_map(|it| it.node.clone()));
                    }
                    are_groups_old = true;
                }
                _ => {}
            }
        }
        if are_groups_old {
            self.look_at_groups(view);
        }
        for network in networks {
            self.look_at_network(network, view);
        }
        for node in nodes {
            self.look_at_node(&node, view);
        }
    }

    fn enter(&mut self, pod: &Pod) {
        if let Some(network) = network_of(pod).filter(|_| is_on_pod_network(pod)) {
            self.networks.entry(network).or_default().insert(pod.meta.key.clone());
        }
    }

    fn leave(&mut self, pod: &Pod) {
        let Some(network) = network_of(pod) else { return };
        if let Some(pods) = self.networks.get_mut(&network) {
            pods.remove(&pod.meta.key);
            if pods.is_empty() {
                self.networks.remove(&network);
            }
        }
    }

    /// Puts a policy in place of what stood under its title, and gives that.
    fn put_policy(
        &mut self,
        title: &str,
        policy: Option<&Arc<NetworkPolicy>>,
    ) -> Option<Arc<Known>> {
        let Some(policy) = policy else {
            return self.picture.policies.remove(title);
        };
        let sheet = encoded(&Sheet::Policy(policy.policy.clone()));
        let known = Arc::new(Known { of: policy.clone(), sheet });
        self.picture.policies.insert(title.to_owned(), known)
    }

    /// Forgets groups that no policy names any more, and resolves those that none has named before.
    fn look_at_groups(&mut self, view: &ClusterView) {
        let Picture { policies, groups, .. } = &mut self.picture;
        let named: BTreeMap<&String, &Group> =
            policies.values().flat_map(|it| &it.of.groups).collect();
        groups.retain(|name, _| named.contains_key(name));
        for (name, group) in named {
            groups.entry(name.clone()).or_insert_with(|| {
                let sheets = sheets_of(name, group, candidates(group, view), view);
                Arc::new(Members { of: group.clone(), sheets })
            });
        }
    }

    fn look_at_network(&mut self, network: Network, view: &ClusterView) {
        let keys = self.networks.get(&network).into_iter().flatten();
        let pods = keys.filter_map(|it| view.pods().get(it));
        let pods: Vec<&Arc<Pod>> = pods.filter(|it| network_of(it) == Some(network)).collect();
        for (name, members) in &mut self.picture.groups {
            let mut now = sheets_of(name, &members.of, pods.clone(), view);
            for is_ipv6 in [false, true] {
                let title = sheet_name(name, Part { network, is_ipv6 });
                let sheet = now.remove(&title);
                if members.sheets.get(&title) == sheet.as_ref() {
                    continue;
                }
                let sheets = &mut Arc::make_mut(members).sheets;
                match sheet {
                    Some(sheet) => sheets.insert(title, sheet),
                    None => sheets.remove(&title),
                };
            }
        }
    }

    fn look_at_node(&mut self, node: &str, view: &ClusterView) {
        let pods = view.pods().on_node(node).filter(|it| is_on_pod_network(it));
        let subjects: Subjects = pods
            .map(|it| {
                let subject = Subject { policies: self.policies_for(it), ports: named_ports(it) };
                (it.meta.uid.as_str().to_owned(), subject)
            })
            .collect();
        if subjects.is_empty() {
            self.picture.subjects.remove(node);
        } else {
            self.picture.subjects.insert(node.into(), Arc::new(subjects));
        }
    }

    /// The titles of the policies that are for this pod.
    fn policies_for(&self, pod: &Pod) -> Vec<String> {
        let namespace = pod.meta.namespace();
        // Titles begin with the namespace and a slash, which `0` comes after.
        let all = self.picture.policies.range(format!("{namespace}/")..format!("{namespace}0"));
        let matching = all.filter(|(_, it)| it.of.pods.matches(&pod.meta.labels));
        matching.map(|(title, _)| title.clone()).collect()
    }
}
