//! Finds and removes what another Kubernetes left on this host: rules, links, routes, CNI files and processes.
//!
//! Stopping k3s or a kubelet removes none of these. kube-proxy's rules then reject connections to Services, including
//! cluster DNS, and flannel's routes take the traffic for pods.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use kactor_runtime::env::{Env, tree};

use self::processes::Program;
use crate::cidr::Cidr;
use crate::links::{self, LinkError};
use crate::nft::NftError;
use crate::nft::foreign_chains::{self, TableChains};

mod legacy;
mod processes;

pub const REMOVE_COMMAND: &str = "kactor doctor --remove-leftovers";

/// The name of flannel's CNI network. The CNI plugins put it in the comments of their rules, which tells those from the
/// rules of Podman and nerdctl.
const FLANNEL_NETWORK: &str = "cbr0";
const FLANNEL_SUBNET_FILE: &str = "/run/flannel/subnet.env";
const FLANNEL_FILES: [&str; 4] = [
    "/etc/cni/net.d/10-flannel.conflist",
    "/var/lib/cni/flannel",
    "/var/lib/cni/networks/cbr0",
    FLANNEL_SUBNET_FILE,
];
/// flannel's bridge. The default networks of containerd and CRI-O have the same name.
const CNI_BRIDGE: &str = "cni0";
const LINKS: [(&str, Owner); 6] = [
    ("flannel.1", Owner::Flannel),
    ("flannel-v6.1", Owner::Flannel),
    ("flannel-wg", Owner::Flannel),
    ("flannel-wg-v6", Owner::Flannel),
    ("flannel.ipip", Owner::Flannel),
    ("kube-ipvs0", Owner::KubeProxy),
];
/// The starts of each owner's chains. Other programs, such as kube-vip and CRI-O, also use `KUBE-`. `KUBE-FIREWALL`
/// stays too: kube-proxy leaves `route_localnet` on, and only that chain then keeps other hosts from 127.0.0.1.
const CHAIN_PREFIXES: [(&str, Owner); 4] = [
    (
        "KUBE-SERVICES KUBE-EXTERNAL-SERVICES KUBE-NODEPORTS KUBE-NODE-PORT KUBE-POSTROUTING KUBE-FORWARD KUBE-MARK- \
         KUBE-PROXY- KUBE-SVC- KUBE-SVL- KUBE-EXT- KUBE-XLB- KUBE-FW- KUBE-SEP- KUBE-LOAD-BALANCER KUBE-IPVS- \
         KUBE-SOURCE-RANGES-",
        Owner::KubeProxy,
    ),
    ("KUBE-ROUTER- KUBE-NWPLCY- KUBE-POD-FW-", Owner::KubeRouter),
    ("FLANNEL-", Owner::Flannel),
    ("CNI-", Owner::Cni),
];

/// The parts of Kubernetes that the operator runs next to kactor on purpose. What they create is no leftover.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChosenParts {
    /// kactor's Service rules are disabled.
    pub service_proxy: bool,
    /// kactor's enforcement of NetworkPolicies is disabled.
    pub network_policy: bool,
    /// CNI plugins connect the pods.
    pub cni: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    KubeProxy,
    /// The library with which k3s enforces NetworkPolicies.
    KubeRouter,
    Flannel,
    Cni,
}

impl Owner {
    fn of_chain(chain: &str) -> Option<Self> {
        CHAIN_PREFIXES
            .iter()
            .find(|it| it.0.split(' ').any(|it| chain.starts_with(it)))
            .map(|it| it.1)
    }

    fn of_table(table: &str) -> Option<Self> {
        match table {
            "kube-proxy" => Some(Self::KubeProxy),
            "flannel-ipv4" | "flannel-ipv6" => Some(Self::Flannel),
            _ => None,
        }
    }

    fn is_leftover(self, chosen: ChosenParts) -> bool {
        match self {
            Self::KubeProxy => !chosen.service_proxy,
            Self::KubeRouter => !(chosen.cni || chosen.network_policy),
            Self::Flannel | Self::Cni => !chosen.cni,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::KubeProxy => "kube-proxy",
            Self::KubeRouter => "kube-router",
            Self::Flannel => "flannel",
            Self::Cni => "CNI plugins",
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LeftoverError {
    #[error(transparent)]
    Nftables(#[from] NftError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("failed to remove {subject}")]
    Remove { subject: String, source: io::Error },
    #[error("nothing was removed, because it would come back: {0}")]
    StillRunning(String),
}

/// What was found in the calling thread's network namespace.
#[derive(Debug, Default)]
pub struct Leftovers {
    /// nftables tables that go as a whole.
    tables: Vec<TableChains>,
    chains: Vec<TableChains>,
    legacy_chains: Vec<TableChains>,
    links: Vec<&'static str>,
    /// flannel's networks to which the host has routes through other hosts.
    routed_networks: Vec<Cidr>,
    files: Vec<&'static str>,
    processes: Vec<(Program, u32)>,
}

impl Leftovers {
    /// Finds everything. Requires root.
    pub async fn find(env: &Env, chosen: ChosenParts) -> Result<Self, LeftoverError> {
        let mut found = Self::find_in_kernel(chosen)?;
        found.add_legacy_rules(env, chosen).await;
        found.add_processes(chosen);
        Ok(found)
    }

    /// Finds the rules that were written for single pods, which `find` leaves if CNI plugins were chosen: those of the
    /// plugins for these containers, and kube-router's. They would apply to the next pods with the same addresses.
    pub async fn find_rules_of_pods(
        env: &Env,
        container_ids: &[String],
    ) -> Result<Self, LeftoverError> {
        let is_wanted =
            |chain: &str| matches!(Owner::of_chain(chain), Some(Owner::Cni | Owner::KubeRouter));
        let chains = select_chains_of(foreign_chains::read(&is_wanted)?, container_ids);
        let legacy_chains = select_chains_of(legacy::read(env, &is_wanted).await, container_ids);
        Ok(Self { chains, legacy_chains, ..Self::default() })
    }

    /// Finds what takes only a few system calls: all but processes and the rules of iptables-legacy.
    pub fn find_in_kernel(chosen: ChosenParts) -> Result<Self, LeftoverError> {
        let (tables, others) = foreign_chains::read(&|it| is_leftover_chain(it, chosen))?
            .into_iter()
            .partition(|it| Owner::of_table(&it.name).is_some_and(|it| it.is_leftover(chosen)));
        let mut found = Self { tables, chains: select_chains(others), ..Self::default() };
        for (link, owner) in LINKS {
            if owner.is_leftover(chosen) && links::foreign::link_exists(link)? {
                found.links.push(link);
            }
        }
        if Owner::Flannel.is_leftover(chosen) {
            let subnet_file = std::fs::read_to_string(FLANNEL_SUBNET_FILE).unwrap_or_default();
            let has_flannel =
                !subnet_file.is_empty() || found.links.iter().any(|it| it.starts_with("flannel"));
            if (has_flannel && links::foreign::link_exists(CNI_BRIDGE)?)
                || links::foreign::is_unused_bridge(CNI_BRIDGE)?
            {
                found.links.push(CNI_BRIDGE);
            }
            for network in flannel_networks(&subnet_file) {
                if !links::foreign::gateway_routes(network)?.is_empty() {
                    found.routed_networks.push(network);
                }
            }
            found.files.extend(FLANNEL_FILES.into_iter().filter(|it| Path::new(it).exists()));
        }
        Ok(found)
    }

    pub async fn add_legacy_rules(&mut self, env: &Env, chosen: ChosenParts) {
        let is_wanted = move |chain: &str| is_leftover_chain(chain, chosen);
        self.legacy_chains = select_chains(legacy::read(env, &is_wanted).await);
    }

    pub fn add_processes(&mut self, chosen: ChosenParts) {
        self.processes = processes::find();
        self.processes.retain(|(program, _)| match program {
            Program::KubeProxy => Owner::KubeProxy.is_leftover(chosen),
            Program::Flannel => Owner::Flannel.is_leftover(chosen),
            Program::KubeRouter => Owner::KubeRouter.is_leftover(chosen),
            Program::K3s | Program::K3sContainer | Program::Kubelet | Program::MicroK8s => true,
        });
    }

    /// Names the rules, links and routes, which disturb traffic.
    fn network_items(&self) -> BTreeSet<String> {
        let mut items = BTreeSet::new();
        for owner in self.tables.iter().filter_map(|it| Owner::of_table(&it.name)) {
            items.insert(format!("nftables rules of {}", owner.name()));
        }
        for (tables, kind) in [(&self.chains, "iptables"), (&self.legacy_chains, "iptables-legacy")]
        {
            let owners =
                tables.iter().flat_map(|it| &it.chains).filter_map(|it| Owner::of_chain(it));
            items.extend(owners.map(|it| format!("{kind} rules of {}", it.name())));
        }
        items.extend(self.links.iter().map(|it| format!("the link {it}")));
        items.extend(self.routed_networks.iter().map(|it| format!("flannel's routes into {it}")));
        items
    }

    /// Names what `remove` would remove.
    pub fn removable(&self) -> Vec<String> {
        let files = self.files.iter().map(|it| (*it).to_owned());
        self.network_items().into_iter().chain(files).collect()
    }

    /// Names the processes and says how to stop them. kactor never stops them itself.
    pub fn running(&self) -> Option<String> {
        let lines = self.processes.iter().map(|(program, pid)| {
            format!(
                "{} is running (pid {pid}); stop it with {}",
                program.name(),
                program.stop_advice()
            )
        });
        Some(lines.collect::<Vec<_>>().join("; ")).filter(|it| !it.is_empty())
    }

    /// Whether there is more than files, which nothing reads.
    pub fn is_harmful(&self) -> bool {
        !self.processes.is_empty() || !self.network_items().is_empty()
    }

    /// Says what was found and what to do, on one line.
    pub fn describe(&self) -> Option<String> {
        let removable = self.removable();
        let left = (!removable.is_empty()).then(|| {
            format!(
                "another Kubernetes left {} on this host; run `{REMOVE_COMMAND}`",
                removable.join(", ")
            )
        });
        let parts: Vec<String> = self.running().into_iter().chain(left).collect();
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// Removes the rules, links, routes and files. Their owners create them again if they are started.
    pub async fn remove(&self, env: &Env) -> Result<(), LeftoverError> {
        if let Some(running) = self.running() {
            return Err(LeftoverError::StillRunning(running));
        }
        self.tables.iter().try_for_each(|it| foreign_chains::delete_table(it.family, &it.name))?;
        self.chains.iter().try_for_each(foreign_chains::delete_chains)?;
        for table in &self.legacy_chains {
            let subject = format!("rules from the iptables-legacy table {}", table.name);
            let deleted = legacy::delete_chains(env, table).await;
            deleted.map_err(|source| LeftoverError::Remove { subject, source })?;
        }
        self.links.iter().try_for_each(|it| links::foreign::remove_link(it))?;
        self.routed_networks
            .iter()
            .try_for_each(|it| links::foreign::remove_gateway_routes(*it))?;
        // Last, because the routes are found through one of the files.
        self.files.iter().try_for_each(|file| {
            tree::remove(Path::new(file))
                .map_err(|source| LeftoverError::Remove { subject: (*file).to_owned(), source })
        })
    }
}

fn is_leftover_chain(chain: &str, chosen: ChosenParts) -> bool {
    Owner::of_chain(chain).is_some_and(|it| it.is_leftover(chosen))
}

/// Drops the CNI chains that do not belong to a pod of flannel's network, and then the tables without chains.
fn select_chains(tables: Vec<TableChains>) -> Vec<TableChains> {
    let quoted_names = [format!("\"{FLANNEL_NETWORK}\""), format!("\"{FLANNEL_NETWORK}\\\"")];
    select_chains_of(tables, &quoted_names)
}

/// Like `select_chains`, for the pods whose rules have one of these texts in their comments.
fn select_chains_of(mut tables: Vec<TableChains>, texts: &[String]) -> Vec<TableChains> {
    for TableChains { chains, jumps, .. } in &mut tables {
        let pod_jumps =
            jumps.iter().filter(|jump| texts.iter().any(|it| jump.comment.contains(it)));
        let pod_chains: BTreeSet<&String> = pod_jumps.map(|it| &it.target).collect();
        // All networks share the HOSTPORT chains.
        chains.retain(|it| {
            Owner::of_chain(it) != Some(Owner::Cni)
                || (pod_chains.contains(it) && !it.starts_with("CNI-HOSTPORT-"))
        });
        jumps.retain(|it| chains.contains(&it.target));
    }
    tables.retain(|it| !it.chains.is_empty());
    tables
}

fn flannel_networks(subnet_file: &str) -> Vec<Cidr> {
    let settings = subnet_file.lines().filter_map(|it| it.split_once('='));
    let networks = settings.filter(|it| matches!(it.0, "FLANNEL_NETWORK" | "FLANNEL_IPV6_NETWORK"));
    networks.flat_map(|it| it.1.split(',')).filter_map(|it| it.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests;
