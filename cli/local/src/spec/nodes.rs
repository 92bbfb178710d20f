//! The nodes of a local cluster: their numbers, names and roles.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A cluster without a configuration file has up to this many control hosts.
pub const CONTROL_HOSTS_TARGET: usize = 3;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeRole {
    #[default]
    ControlPlane,
    Worker,
}

/// How a cluster names its nodes and its context.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Naming {
    /// `NAME-1` and `kactor-NAME`.
    #[default]
    Kactor,
    /// `NAME-control-plane`, `NAME-worker2` and `kind-NAME`.
    Kind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeSpec {
    /// Decides the node's address and directory. Node 1 has created the cluster, and the others join it.
    pub number: u8,
    /// The node's name after the cluster's name and a hyphen.
    pub suffix: String,
    pub role: NodeRole,
    /// Flags of this node's `kactor up`, besides the cluster's.
    pub up_flags: Vec<String>,
}

impl NodeSpec {
    /// Returns a node with the first number and the first name that none of `others` has.
    pub fn after(others: &[Self], naming: Naming, role: NodeRole) -> Self {
        let number = (1..u8::MAX).find(|number| others.iter().all(|it| it.number != *number));
        let number = number.unwrap_or(u8::MAX);
        let word = if role == NodeRole::Worker { "worker" } else { "control-plane" };
        let suffix = match naming {
            Naming::Kactor => number.to_string(),
            Naming::Kind => std::iter::once(word.to_owned())
                .chain((2..=others.len() + 1).map(|it| format!("{word}{it}")))
                .find(|suffix| others.iter().all(|it| it.suffix != *suffix))
                .expect("there are more names than nodes"),
        };
        Self { number, suffix, role, up_flags: Vec::new() }
    }
}

/// The nodes of `--nodes N`.
pub(super) fn numbered(n_nodes: u8) -> Vec<NodeSpec> {
    let node = |number: u8| {
        let is_control = usize::from(number) <= CONTROL_HOSTS_TARGET;
        let role = if is_control { NodeRole::ControlPlane } else { NodeRole::Worker };
        NodeSpec { number, suffix: number.to_string(), role, up_flags: Vec::new() }
    };
    (1..=n_nodes).map(node).collect()
}

/// 0.3 knows only the count. It is written whenever it says all, and 0.3 refuses a list instead of misreading it.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredNodes {
    Count(u8),
    List(Vec<NodeSpec>),
}

pub(super) fn serialize<S: Serializer>(nodes: &[NodeSpec], to: S) -> Result<S::Ok, S::Error> {
    let count = u8::try_from(nodes.len()).ok().filter(|it| numbered(*it) == nodes);
    count.map_or_else(|| StoredNodes::List(nodes.to_vec()), StoredNodes::Count).serialize(to)
}

pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<NodeSpec>, D::Error> {
    Ok(match StoredNodes::deserialize(from)? {
        StoredNodes::Count(count) => numbered(count),
        StoredNodes::List(nodes) => nodes,
    })
}
