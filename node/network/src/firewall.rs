//! Detects host firewalls that block pod traffic and that kactor cannot configure, and suggests the command to fix
//! each.
//!
//! `nft::forwarding` adds kactor's rules to most firewalls. That is not possible for iptables-legacy or for an nftables
//! table owned by a running process.

use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::{Env, ProcessSpec};

use crate::cidr::{Cidr, IpFamily};
use crate::nft::foreign::{ForeignTable, Hook};

const FIREWALLD_TABLE: &str = "firewalld";
const LEGACY_OUTPUT_BYTES_MAX: usize = 16 << 20;
const LEGACY_TIMEOUT: Duration = Duration::from_secs(10);

/// The traffic that a firewall must let through.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodTraffic {
    /// The cluster's pod CIDRs, one for each family.
    pub cidrs: Vec<Cidr>,
    /// Whether CNI plugins connect pods, in which case kactor's bridge does not carry their traffic.
    pub uses_cni_plugins: bool,
}

/// Returns whether the table denies by default at any hook, for an IP family that pods use.
pub fn is_restrictive(table: &ForeignTable, pod_traffic: &PodTraffic) -> bool {
    pod_traffic.cidrs.iter().any(|it| table.filters_family(it.family()))
        && table.base_chains.iter().any(|it| table.denies_by_default(it))
}

/// Returns whether a firewall that kactor cannot change filters what is forwarded to pods. The advice for it covers only
/// sources in the pod CIDR.
pub fn needs_pod_sources(tables: &[ForeignTable]) -> bool {
    tables.iter().filter(|it| it.is_owned && it.filters_family(IpFamily::V4)).any(|table| {
        table.base_chains.iter().any(|it| it.hook == Hook::Forward && table.denies_by_default(it))
    })
}

/// Returns one message for each nftables firewall that blocks pod traffic despite kactor's rules.
pub fn nftables_problems(tables: &[ForeignTable], pod_traffic: &PodTraffic) -> Vec<String> {
    let mut out = Vec::new();
    for table in tables {
        let is_firewalld = table.name == FIREWALLD_TABLE;
        // CNI plugins add their own rules to iptables, but not to firewalld.
        let is_unmodifiable = table.is_owned || (is_firewalld && pod_traffic.uses_cni_plugins);
        let mut inbound = table.base_chains.iter().filter(|it| it.hook != Hook::Output);
        if !is_unmodifiable || !inbound.any(|it| table.denies_by_default(it)) {
            continue;
        }
        let blocked = pod_traffic.cidrs.iter().filter(|it| table.filters_family(it.family()));
        for cidr in blocked.filter(|it| !table.trusts_source(**it)) {
            out.push(if is_firewalld {
                firewalld_advice(*cidr)
            } else {
                format!(
                    "the nftables table `{}` blocks pod traffic, and only the program that owns it can change it; \
                     configure that program to accept all traffic from {cidr}",
                    table.qualified_name()
                )
            });
        }
    }
    out
}

fn firewalld_advice(cidr: Cidr) -> String {
    format!(
        "firewalld blocks pod traffic; run `firewall-cmd --permanent --zone=trusted --add-source={cidr} && \
         firewall-cmd --reload`"
    )
}

/// Like `nftables_problems`, for iptables-legacy. Starts a process only if the legacy filter table is loaded.
pub async fn legacy_problems(env: &Env, pod_traffic: &PodTraffic) -> Vec<String> {
    let mut out = Vec::new();
    for cidr in &pod_traffic.cidrs {
        let (module, program) = match cidr.family() {
            IpFamily::V4 => ("ip_tables", "iptables-legacy"),
            IpFamily::V6 => ("ip6_tables", "ip6tables-legacy"),
        };
        let loaded = std::fs::read_to_string(format!("/proc/thread-self/net/{module}_names"));
        if !loaded.is_ok_and(|it| it.lines().any(|it| it == "filter")) {
            continue;
        }
        let save = ProcessSpec {
            program: format!("{program}-save").into(),
            args: vec!["-t".to_owned(), "filter".to_owned()],
            env: Vec::new(),
            dir: None,
        };
        let run = env.processes.run(&save, Vec::new(), LEGACY_OUTPUT_BYTES_MAX);
        // If the binary is missing, nothing manages the table.
        if let Either::Left((Ok(output), _)) = select(run, env.sleep(LEGACY_TIMEOUT)).await {
            let rules = String::from_utf8_lossy(&output.stdout);
            out.extend(legacy_problem(&rules, program, *cidr, pod_traffic.uses_cni_plugins));
        }
    }
    out
}

/// Returns a message with the commands that unblock pod traffic, or `None` if the legacy rules allow it. `rules` is the
/// output of `iptables-save -t filter`.
fn legacy_problem(
    rules: &str,
    program: &str,
    cidr: Cidr,
    uses_cni_plugins: bool,
) -> Option<String> {
    let lines: Vec<Vec<&str>> = rules.lines().map(|it| it.split_whitespace().collect()).collect();
    let denies_by_default = |chain: &str| {
        lines.iter().any(|words| match words.as_slice() {
            [name, "DROP", ..] => name.strip_prefix(':') == Some(chain),
            ["-A", name, "-j", "DROP" | "REJECT", ..] => *name == chain,
            _ => false,
        })
    };
    // ufw and firewalld name their chains after the built-in one: `ufw-user-input`, `INPUT_ZONES`.
    let accepts_pods = |chain: &str| {
        lines.iter().any(|words| match words.as_slice() {
            ["-A", name, "-s", source, "-j" | "-g" | "-m", .., target] => {
                let covers = |it: Cidr| it.overlaps(cidr) && it.prefix_len() <= cidr.prefix_len();
                (name.to_uppercase().contains(chain)
                    || (chain, *name) == ("FORWARD", "DOCKER-USER"))
                    && source.parse().is_ok_and(covers)
                    && (*target == "ACCEPT" || target.ends_with("_trusted"))
            }
            _ => false,
        })
    };
    let blocks = |chain: &str| denies_by_default(chain) && !accepts_pods(chain);
    let mut commands = Vec::new();
    let is_ufw = rules.contains(":ufw");
    if blocks("INPUT") {
        commands.push(match is_ufw {
            true => format!("ufw allow from {cidr}"),
            false => format!("{program} -I INPUT -s {cidr} -j ACCEPT"),
        });
    }
    // CNI plugins add their own rules to this chain.
    if blocks("FORWARD") && !uses_cni_plugins {
        commands.extend([("from", "-s"), ("to", "-d")].map(|(ufw_direction, flag)| match is_ufw {
            true => format!("ufw route allow {ufw_direction} {cidr}"),
            false => format!("{program} -I FORWARD {flag} {cidr} -j ACCEPT"),
        }));
    }
    if commands.is_empty() {
        return None;
    }
    if rules.contains(":INPUT_ZONES") {
        return Some(firewalld_advice(cidr));
    }
    let firewall = if is_ufw { "ufw" } else { program };
    Some(format!("{firewall} blocks pod traffic; run `{}`", commands.join(" && ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_missing_legacy_rules() {
        let input = "ipt -I INPUT -s 10.244.0.0/16 -j ACCEPT";
        let forward = "ipt -I FORWARD -s 10.244.0.0/16 -j ACCEPT && ipt -I FORWARD -d 10.244.0.0/16 -j ACCEPT";
        let ufw = ":INPUT DROP [0:0]\n:ufw-user-input - [0:0]\n";
        let ufw_allowed = format!("{ufw}-A ufw-user-input -s 10.0.0.0/8 -j ACCEPT");
        for (rules, uses_cni_plugins, expected) in [
            (":INPUT ACCEPT [0:0]\n-A INPUT -s 192.0.2.1/32 -j DROP", false, None),
            (":FORWARD DROP [0:0]", false, Some(forward)),
            (":FORWARD DROP [0:0]", true, None),
            (":FORWARD DROP [0:0]\n-A DOCKER-USER -s 10.244.0.0/16 -j ACCEPT", false, None),
            ("-A INPUT -j REJECT --reject-with icmp-host-prohibited", true, Some(input)),
            (":INPUT DROP [0:0]\n-A INPUT -s 10.244.0.0/24 -j ACCEPT", false, Some(input)),
            (":INPUT DROP [0:0]\n-A INPUT -s 10.0.0.0/8 -p tcp -j ACCEPT", false, Some(input)),
            (ufw, false, Some("ufw allow from 10.244.0.0/16")),
            (&ufw_allowed, false, None),
        ] {
            let problem =
                legacy_problem(rules, "ipt", "10.244.0.0/16".parse().unwrap(), uses_cni_plugins);
            assert_eq!(problem.as_deref().and_then(|it| it.split('`').nth(1)), expected, "{rules}");
        }
    }
}
