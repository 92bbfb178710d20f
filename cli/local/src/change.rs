//! What `kactor cluster edit` makes of a cluster's description. No IO.

use std::path::PathBuf;

use anyhow::ensure;

use crate::spec::{
    CONTROL_HOSTS_TARGET, ClusterPorts, ClusterSpec, HostMount, NodeRole, NodeSpec, PublishedPort,
};

/// Removals come first, so that one change can replace a port or a mount.
#[derive(Debug, Clone, Default)]
pub struct SpecChange {
    /// Those that are 0 stay.
    pub ports: ClusterPorts,
    pub added_ports: Vec<PublishedPort>,
    /// Ports of the machine.
    pub removed_ports: Vec<u16>,
    pub added_mounts: Vec<HostMount>,
    /// Paths in the nodes.
    pub removed_mounts: Vec<PathBuf>,
    pub n_added_nodes: u8,
    pub removed_nodes: Vec<u8>,
}

impl SpecChange {
    pub fn apply(&self, before: &ClusterSpec) -> anyhow::Result<ClusterSpec> {
        let mut spec = before.clone();
        for port in &self.removed_ports {
            let is_published = before.published.iter().any(|it| it.host == *port);
            ensure!(is_published, "port {port} is not one that --port has published");
        }
        for path in &self.removed_mounts {
            let is_mounted = before.mounts.iter().any(|it| it.target == *path);
            ensure!(is_mounted, "nothing is mounted at {} in the nodes", path.display());
        }
        ensure!(
            !self.removed_nodes.contains(&1),
            "the first node cannot be removed, because new nodes join it and the kubeconfig comes from it"
        );
        let stays = |node: Option<u8>| node.is_none_or(|it| !self.removed_nodes.contains(&it));
        spec.published.retain(|it| !self.removed_ports.contains(&it.host) && stays(it.only_node));
        spec.mounts.retain(|it| !self.removed_mounts.contains(&it.target) && stays(it.only_node));
        spec.nodes.retain(|it| stays(Some(it.number)));

        let ClusterPorts { api, http, https, .. } = &mut spec.ports;
        let requested = [self.ports.api, self.ports.http, self.ports.https];
        for (port, requested) in [api, http, https].into_iter().zip(requested) {
            *port = if requested == 0 { *port } else { requested };
        }
        spec.published.extend(&self.added_ports);
        for mount in &self.added_mounts {
            spec.mounts.retain(|it| it.target != mount.target);
            spec.mounts.push(mount.clone());
        }
        (0..self.n_added_nodes).for_each(|_| add_node(&mut spec));
        spec.validate().map(|()| spec)
    }
}

fn add_node(spec: &mut ClusterSpec) {
    let n_control = spec.nodes.iter().filter(|it| it.role == NodeRole::ControlPlane).count();
    let is_control = spec.worker_flags.is_none() && n_control < CONTROL_HOSTS_TARGET;
    let role = if is_control { NodeRole::ControlPlane } else { NodeRole::Worker };
    let up_flags = spec.worker_flags.clone().unwrap_or_default();
    spec.nodes.push(NodeSpec { up_flags, ..NodeSpec::after(&spec.nodes, spec.naming, role) });
    spec.nodes.sort_by_key(|it| it.number);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind_cluster() -> ClusterSpec {
        serde_json::from_str(include_str!("formats/cluster.1-nodes.json")).unwrap()
    }

    #[test]
    fn added_nodes_fill_gaps_and_get_the_clusters_kind_of_name() {
        let add = |n_added_nodes| SpecChange { n_added_nodes, ..Default::default() };
        let remove = |number| SpecChange { removed_nodes: vec![number], ..Default::default() };
        assert_eq!(add(3).apply(&ClusterSpec::new(1)).unwrap(), ClusterSpec::new(4));
        let smaller = remove(2).apply(&ClusterSpec::new(4)).unwrap();
        assert_eq!(add(1).apply(&smaller).unwrap(), ClusterSpec::new(4));

        let larger = add(2).apply(&kind_cluster()).unwrap();
        let names = Vec::from_iter(larger.nodes.iter().map(|it| it.suffix.as_str()));
        assert_eq!(names, ["control-plane", "worker", "worker2", "worker3"]);
        assert_eq!(Some(&larger.nodes[1].up_flags), larger.worker_flags.as_ref());
        let alone = remove(3).apply(&kind_cluster()).unwrap();
        assert!(alone.published.is_empty() && alone.mounts.is_empty(), "{alone:?}");
    }

    #[test]
    fn replaces_ports_and_mounts() {
        let change = SpecChange {
            ports: ClusterPorts { http: 8000, ..Default::default() },
            removed_ports: vec![8080],
            added_ports: vec!["8080:1".parse().unwrap()],
            added_mounts: vec!["/:/src".parse().unwrap()],
            ..Default::default()
        };
        let spec = change.apply(&kind_cluster()).unwrap();
        assert_eq!(spec.host_ports(), [16443, 8000, 18443, 8080, 15000]);
        assert_eq!((spec.published, spec.mounts), (change.added_ports, change.added_mounts));
    }

    #[test]
    fn refuses_what_cannot_be_done() {
        let none = SpecChange::default;
        for (change, cause) in [
            (SpecChange { removed_ports: vec![16443], ..none() }, "not one that --port"),
            (SpecChange { removed_mounts: vec!["/a".into()], ..none() }, "nothing is mounted"),
            (SpecChange { removed_nodes: vec![1], ..none() }, "first node"),
            (SpecChange { added_ports: vec!["8080".parse().unwrap()], ..none() }, "twice"),
            (SpecChange { n_added_nodes: 255, ..none() }, "at most 32 nodes"),
        ] {
            let error = change.apply(&kind_cluster()).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
