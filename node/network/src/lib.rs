//! Pod network, services and DNS of one node.
//!
//! `network` is what the agent sees; it decides nothing. `cni` runs the user's plugins where these connect pods. Decisions are in `ipam`, `view`, `ruleset`, `policies`, `balancers`,
//! `ways`, `conntrack`, `host_resolver` and `dns::zone` and do no IO; `links`, `nft`, `conntrack::kernel` and `netns` are the
//! kernel's calls, by netlink and system calls only. Everything made on the host carries the instance's name (`names`), and `network::purge`
//! removes it.

pub mod balancers;
pub mod cidr;
pub mod cni;
pub mod conntrack;
pub mod dns;
pub mod encryption;
pub mod fuzz;
pub mod host_resolver;
pub mod ipam;
pub mod links;
pub mod names;
pub mod netns;
pub mod network;
pub mod nft;
pub mod policies;
pub mod prober;
pub mod ruleset;
pub mod view;
pub mod ways;
pub mod whole_file;
