//! Runs the node's cluster DNS server, and keeps its upstream servers in sync with the host's `resolv.conf`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hickory_proto::rr::Name;
use kactor_pod::pod_files::ResolvConf;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskSpec};

use super::NodeNetwork;
use super::problems::NetworkComponent;
use crate::cidr::IpFamily;
use crate::conntrack::kernel;
use crate::dns::{self, DNS_PORT};
use crate::host_resolver::{self, HostNameservers};

const SERVER: TaskSpec =
    TaskSpec::new("network/dns", Executor::Node, "serves cluster DNS").without_time_limit();
const RESOLV_CONF: TaskSpec =
    TaskSpec::new("network/resolv-conf", Executor::Blocking, "follows the host's resolv.conf");
const RESOLV_CONF_INTERVAL: Duration = Duration::from_secs(3);
/// The interval while the file is only read to report its problems.
const RESOLV_CONF_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl NodeNetwork {
    pub(super) fn start_dns_server(self: &Arc<Self>) {
        let network = self.clone();
        self.env.start_task_fn(SERVER, async move || {
            let sockets = dns::listen(network.dns_address, dns::LISTEN_PORT).await;
            let problem = sockets.as_ref().err().map(|it| ErrorChain(it).to_string());
            network.problems.set(NetworkComponent::Dns, problem);
            let sockets = sockets.map_err(TaskError::context("failed to start cluster DNS"))?;
            report::success();
            network.dns_server.serve(&sockets).await;
            Ok(Next::Stop)
        });
    }

    /// Uses the host's `resolv.conf` instead of `NetworkConfig::resolvers` from now on, and polls it, since DHCP and
    /// VPN clients rewrite it.
    pub fn follow_resolv_conf(self: &Arc<Self>) {
        self.follows_resolv_conf.store(true, Ordering::SeqCst);
        if !self.serves_dns() {
            return;
        }
        let network = self.clone();
        let mut previous = None;
        self.env.start_task_fn(RESOLV_CONF, async move || {
            let nameservers = network.dns_server.use_resolv_conf(&network.resolv_conf_text());
            if previous.as_ref() != Some(&nameservers) {
                log_unusable(&nameservers);
            }
            network.report_nameservers(&nameservers);
            report::show("nameservers", nameservers.usable.len());
            previous = Some(nameservers);
            // `zone_feed` is set once another process serves DNS instead of `dns_server`.
            let is_serving = network.zone_feed.get().is_none();
            let interval =
                if is_serving { RESOLV_CONF_INTERVAL } else { RESOLV_CONF_CHECK_INTERVAL };
            Ok(Next::After(interval))
        });
    }

    /// A host that names no nameserver, such as one without a route out, has no problem.
    fn report_nameservers(&self, nameservers: &HostNameservers) {
        let is_broken = nameservers.usable.is_empty()
            && !nameservers.ignored.is_empty()
            && self.cache().forwarders().servers_for(&Name::root()).is_none();
        let problem = is_broken.then(|| {
            format!(
                "cluster DNS found no usable nameserver in the host's resolv.conf ({}); correct that file, or set \
                 upstreamNameservers in the ConfigMap kube-system/kube-dns",
                nameservers.ignored.join(", ")
            )
        });
        self.problems.set(NetworkComponent::Nameservers, problem);
    }

    pub(super) fn read_resolv_conf(&self) -> Option<ResolvConf> {
        let is_enabled = self.follows_resolv_conf.load(Ordering::SeqCst);
        is_enabled.then(|| host_resolver::parse(&self.resolv_conf_text()))
    }

    /// Deletes conntrack entries of DNS flows that were not translated. Otherwise, a client that keeps its UDP socket
    /// would never get the DNAT from port 53 to the server's real port.
    pub(super) fn clear_untranslated_dns_flows(&self) {
        let service = SocketAddr::from((self.dns_address, DNS_PORT));
        if let Err(error) = kernel::delete_matching(IpFamily::V4, &|it| it.reply_source == service)
        {
            report::warn("failed to clear stale DNS conntrack entries", ErrorChain(&error));
        }
    }
}

fn log_unusable(nameservers: &HostNameservers) {
    for line in &nameservers.ignored {
        report::error("ignored a line of resolv.conf", line);
        tracing::warn!(line, "cluster DNS ignores a line of the host's resolv.conf");
    }
    if nameservers.usable.is_empty() {
        report::error("resolv.conf", "no usable nameserver");
        tracing::warn!(
            "found no usable nameserver in the host's resolv.conf; pods may not resolve names outside the cluster"
        );
    }
}
