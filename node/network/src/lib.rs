//! Pod networking, Service proxying and DNS for one node.
//!
//! `network` is the interface to the node agent and holds no decision logic. `cni` runs the user's CNI plugins when
//! they are configured to connect pods. The decision logic is in `ipam`, `cache`, `ruleset`, `policies`,
//! `load_balancers`, `routes`, `conntrack`, `host_resolver` and `dns::zone` and does no IO. `links`, `nft`,
//! `conntrack::kernel` and `netns` configure the kernel, using only netlink and system calls. Several kactor nodes can
//! share a host, so everything that a node creates on the host has a name unique to that node (see `names`), and
//! `network::purge` removes it.

mod announcements;
mod atomic_file;
pub mod cache;
pub mod cidr;
pub mod cni;
pub mod conntrack;
pub mod default_route;
pub mod dns;
pub mod encryption;
mod fair_share;
pub mod firewall;
pub mod fuzz;
mod hand_over;
pub mod host_resolver;
pub mod ipam;
pub mod kernel_features;
pub mod kernel_trials;
pub mod leftovers;
pub mod links;
pub mod load_balancers;
pub mod names;
pub mod nat;
pub mod netns;
pub mod network;
pub mod nft;
pub mod paths;
pub mod peering;
pub mod policies;
pub mod prober;
pub mod proxy_health;
pub mod routes;
pub mod ruleset;
pub mod sandbox_users;
