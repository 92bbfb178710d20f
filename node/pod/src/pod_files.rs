//! Builds the `/etc/hostname`, `/etc/hosts` and `/etc/resolv.conf` of a pod.
//!
//! Upstream: kubelet `managedHostsFileContent`, `nodeHostsFileContent` and network/dns (`ClusterFirst` searches
//! `NS.svc.DOMAIN svc.DOMAIN DOMAIN` and the host's search domains, with `ndots:5`); containerd `setupSandboxFiles`.

use std::net::IpAddr;

use crate::container_spec;
use crate::spec::{DnsPolicy, HostAlias, Pod};

/// The C library's limits for resolv.conf (kubelet MaxDNSNameservers, MaxDNSSearchPaths).
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;

/// The host's name and hosts file, which host-network pods inherit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostNameConfig {
    pub hostname: String,
    /// The content of the host's `/etc/hosts`.
    pub hosts: String,
}

/// Returns the hostname that the pod's processes see in `HOSTNAME`, in `/etc/hostname` and from the kernel.
pub fn hostname(pod: &Pod, domain: &str, host: &HostNameConfig) -> String {
    match pod.spec.host_network && !host.hostname.is_empty() {
        true => host.hostname.clone(),
        false => container_spec::hostname(pod, domain),
    }
}

/// A file that the agent writes for a pod's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFile {
    /// The file name in the pod directory.
    pub name: &'static str,
    pub content: String,
    /// The path in the container.
    pub target: &'static str,
}

/// Builds the pod's `/etc/hostname` and `/etc/hosts`.
pub fn hostname_and_hosts(
    pod: &Pod,
    domain: &str,
    addresses: &[String],
    host: &HostNameConfig,
) -> [PodFile; 2] {
    let hosts = match pod.spec.host_network {
        true => host_network_hosts(&pod.spec.host_aliases, &host.hosts),
        false => hosts(pod, addresses, domain),
    };
    [
        PodFile {
            name: "hostname",
            content: format!("{}\n", hostname(pod, domain, host)),
            target: "/etc/hostname",
        },
        PodFile { name: "etc-hosts", content: hosts, target: "/etc/hosts" },
    ]
}

fn hosts(pod: &Pod, addresses: &[String], domain: &str) -> String {
    let mut content = String::from("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n");
    content.push_str("::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\n");
    content.push_str("fe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n");
    let overridden = pod.spec.hostname_override.as_deref().filter(|it| !it.is_empty());
    let hostname = overridden.unwrap_or_else(|| container_spec::short_hostname(pod));
    for address in addresses {
        match container_spec::pod_fqdn(pod, domain).filter(|_| overridden.is_none()) {
            Some(fqdn) => content.push_str(&format!("{address}\t{fqdn}\t{hostname}\n")),
            None => content.push_str(&format!("{address}\t{hostname}\n")),
        }
    }
    content.push_str(&alias_entries(&pod.spec.host_aliases));
    content
}

fn host_network_hosts(host_aliases: &[HostAlias], host_file: &str) -> String {
    let newline = if host_file.is_empty() || host_file.ends_with('\n') { "" } else { "\n" };
    let header = "# Kubernetes-managed hosts file (host network).\n";
    format!("{header}{host_file}{newline}{}", alias_entries(host_aliases))
}

fn alias_entries(host_aliases: &[HostAlias]) -> String {
    let mut content = String::new();
    if !host_aliases.is_empty() {
        content.push_str("\n# Entries added by HostAliases.\n");
    }
    for alias in host_aliases {
        content.push_str(&format!("{}\t{}\n", alias.ip, alias.hostnames.join("\t")));
    }
    content
}

/// The contents of a `resolv.conf`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    pub nameservers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

impl ResolvConf {
    pub fn render(&self) -> String {
        let mut content = String::new();
        if !self.searches.is_empty() {
            content.push_str(&format!("search {}\n", self.searches.join(" ")));
        }
        for it in &self.nameservers {
            content.push_str(&format!("nameserver {it}\n"));
        }
        if !self.options.is_empty() {
            content.push_str(&format!("options {}\n", self.options.join(" ")));
        }
        content
    }
}

/// Builds the pod's `resolv.conf` from its DNS policy and DNS config.
pub fn resolv_conf(
    pod: &Pod,
    host: &ResolvConf,
    cluster_dns: Option<IpAddr>,
    domain: &str,
) -> ResolvConf {
    let cluster_first = match pod.spec.dns_policy {
        DnsPolicy::ClusterFirst => !pod.spec.host_network,
        DnsPolicy::ClusterFirstWithHostNet => true,
        DnsPolicy::Default | DnsPolicy::None => false,
    };
    let mut conf = match (pod.spec.dns_policy, cluster_first, cluster_dns) {
        (DnsPolicy::None, ..) => ResolvConf::default(),
        (_, true, Some(address)) => {
            let namespace = &pod.metadata.namespace;
            let mut searches = vec![
                format!("{namespace}.svc.{domain}"),
                format!("svc.{domain}"),
                domain.to_owned(),
            ];
            searches.extend(host.searches.iter().cloned());
            ResolvConf {
                nameservers: vec![address.to_string()],
                searches,
                options: vec!["ndots:5".to_owned()],
            }
        }
        _ => host.clone(),
    };
    let config = &pod.spec.dns_config;
    conf.nameservers.extend(config.nameservers.iter().cloned());
    conf.searches.extend(config.searches.iter().cloned());
    for option in &config.options {
        let name = option.name.as_str();
        conf.options.retain(|it| it.split(':').next() != Some(name));
        conf.options.push(match &option.value {
            Some(value) => format!("{name}:{value}"),
            None => name.to_owned(),
        });
    }
    dedup(&mut conf.nameservers, NAMESERVERS_MAX);
    dedup(&mut conf.searches, SEARCHES_MAX);
    conf
}

fn dedup(list: &mut Vec<String>, len_max: usize) {
    let mut unique: Vec<String> = Vec::new();
    for it in list.drain(..) {
        if !unique.contains(&it) && unique.len() < len_max {
            unique.push(it);
        }
    }
    *list = unique;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: &str) -> Pod {
        let json = format!(
            r#"{{"metadata":{{"name":"web","namespace":"ns","uid":"u"}},"spec":{{"containers":[]{spec}}}}}"#
        );
        crate::spec::parse(json.as_bytes()).unwrap()
    }

    fn render_resolv_conf(spec: &str) -> String {
        let single = |it: &str| vec![it.to_owned()];
        let host = ResolvConf {
            nameservers: single("192.0.2.53"),
            searches: single("corp.example"),
            options: single("timeout:1"),
        };
        resolv_conf(&pod(spec), &host, "10.96.0.10".parse().ok(), "cluster.local").render()
    }

    const CLUSTER: &str = "search ns.svc.cluster.local svc.cluster.local cluster.local corp.example\nnameserver 10.96.0.10\noptions ndots:5\n";
    const HOST: &str = "search corp.example\nnameserver 192.0.2.53\noptions timeout:1\n";

    #[test]
    fn dns_policy_selects_cluster_or_host_resolver() {
        for (spec, expected) in [
            ("", CLUSTER),
            (r#","dnsPolicy":"Default""#, HOST),
            (r#","hostNetwork":true"#, HOST),
            (r#","hostNetwork":true,"dnsPolicy":"ClusterFirstWithHostNet""#, CLUSTER),
            (
                r#","dnsPolicy":"None","dnsConfig":{"nameservers":["1.1.1.1"]}"#,
                "nameserver 1.1.1.1\n",
            ),
        ] {
            assert_eq!(render_resolv_conf(spec), expected, "{spec}");
        }
    }

    #[test]
    fn dns_config_options_override_by_name() {
        let content = render_resolv_conf(
            r#","dnsConfig":{"options":[{"name":"ndots","value":"1"},{"name":"edns0"}],"searches":["a.b","cluster.local"]}"#,
        );
        assert!(content.contains("options ndots:1 edns0\n"), "{content}");
        assert!(
            content.starts_with(
                "search ns.svc.cluster.local svc.cluster.local cluster.local corp.example a.b\n"
            ),
            "{content}"
        );
    }

    const ALIASES: &str = r#","hostAliases":[{"ip":"1.2.3.4","hostnames":["a","b"]}]"#;

    fn files(spec: &str) -> [String; 2] {
        let host =
            HostNameConfig { hostname: "node-1".to_owned(), hosts: "10.0.0.1 node-1".to_owned() };
        let addresses = ["10.0.0.9".to_owned()];
        hostname_and_hosts(&pod(spec), "cluster.local", &addresses, &host).map(|it| it.content)
    }

    #[test]
    fn hosts_file_has_hostname_addresses_and_aliases() {
        let [name, hosts] = files(ALIASES);
        assert_eq!(name, "web\n");
        assert!(hosts.contains("\n10.0.0.9\tweb\n\n# Entries"), "{hosts}");
        assert!(hosts.ends_with("\n1.2.3.4\ta\tb\n"), "{hosts}");
        let [name, hosts] = files(r#","hostname":"h","subdomain":"s""#);
        assert_eq!(name, "h\n");
        assert!(hosts.ends_with("\n10.0.0.9\th.s.ns.svc.cluster.local\th\n"), "{hosts}");
        let [name, hosts] = files(r#","hostname":"h","subdomain":"s","setHostnameAsFQDN":true"#);
        assert_eq!(name, "h.s.ns.svc.cluster.local\n");
        assert!(hosts.ends_with("\n10.0.0.9\th.s.ns.svc.cluster.local\th\n"), "{hosts}");
    }

    #[test]
    fn host_network_pod_inherits_host_files() {
        let [name, hosts] = files(&format!(r#","hostNetwork":true,"hostname":"h"{ALIASES}"#));
        assert_eq!(name, "node-1\n");
        let expected = "# Kubernetes-managed hosts file (host network).\n10.0.0.1 node-1\n\n\
                        # Entries added by HostAliases.\n1.2.3.4\ta\tb\n";
        assert_eq!(hosts, expected);
    }
}
