//! What begins once the bootstrap objects are durable: those who act on the cluster.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::Context;
use kactor_agent::start::NodeParts;
use kactor_api::{Api, ServiceRange};
use kactor_control::outlook::Outlook;
use kactor_control::{ControlPlane, ServedAt, Settings};
use kactor_controllers::certificate_requests::Sign;
use kactor_controllers::cluster_dns::ClusterDns;
use kactor_controllers::node_ipam::CidrRange;
use kactor_runtime::ActorSystem;
use kactor_sessions::streams::SessionStreams;
use kactor_store::Members;

use super::Plan;
use crate::kubelet::Seat;
use crate::machine_facts::reached_at;
use crate::node_start::{LocalControl, NodeStart, Place, start_local_node};
use crate::scheduler_config;

/// What begins once the bootstrap objects are durable: those who act on the cluster.
pub(super) struct Rest {
    pub system: ActorSystem,
    pub api: Api,
    pub plan: Plan,
    pub addresses: Vec<IpAddr>,
    pub pod_cidr: CidrRange,
    pub pod_cidr6: Option<CidrRange>,
    pub service_range: ServiceRange,
    pub root_ca: String,
    pub sign: Sign,
    pub streams: SessionStreams,
    pub served: ServedAt,
    pub members: Arc<dyn Members>,
    pub outlook: Outlook,
    pub doors: kactor_ingress::Doors,
    /// With the place that its kubelet's API has.
    pub node: Option<(NodeParts, Seat)>,
}

impl Rest {
    pub fn start(mut self) -> anyhow::Result<()> {
        let plane = ControlPlane {
            system: self.system.clone(),
            api: self.api.clone(),
            members: self.members.clone(),
            streams: self.streams.clone(),
            served: self.served.clone(),
            settings: self.settings()?,
            outlook: self.outlook.clone(),
        };
        let sessions = plane.start().context("starting the controllers")?;
        self.start_ingress();
        let Some((parts, seat)) = self.node.take() else { return Ok(()) };
        let node = NodeStart {
            system: &self.system,
            plan: &self.plan,
            addresses: &self.addresses,
            kubelet: seat.served.address(),
            place: Place::Own,
        };
        let control = LocalControl { sessions: &sessions, streams: &self.streams };
        let kubelet = start_local_node(&node, &control, parts).context("starting the node")?;
        for nth in 2..=self.plan.n_nodes {
            let plan = self.plan.of_node(nth);
            let more = NodeStart { plan: &plan, place: Place::Beside, ..node };
            let parts = NodeParts::hollow(self.system.env());
            start_local_node(&more, &control, parts)
                .with_context(|| format!("starting node {}", plan.node_name))?;
        }
        seat.serve(self.system.env(), kubelet)
    }

    /// A host whose ingress cannot start has all the rest.
    fn start_ingress(&self) {
        let Some(view) = self.outlook.view() else { return };
        let (listen, served, known) = (self.plan.listen, self.served.clone(), self.served.clone());
        // As the leader knows it, or the two would correct each other for ever.
        let address = Arc::new(move || {
            let record = known.records.host(&known.host);
            record.map_or_else(|| reached_at(listen, None), |it| it.address).ip()
        });
        let others = Arc::new(move || -> Vec<IpAddr> {
            let others = served.endpoints().into_iter().filter(|it| *it != served.own);
            others.map(|it| it.address).collect()
        });
        let Some(ports) = self.plan.ingress else {
            return kactor_ingress::withdraw(self.api.clone(), view, address, others);
        };
        let started = kactor_ingress::start(kactor_ingress::Setup {
            system: self.system.clone(),
            api: self.api.clone(),
            view,
            listen: listen.ip(),
            address,
            ports,
            others,
            doors: self.doors.clone(),
        });
        if let Err(why) = started {
            tracing::error!(why, "the ingress does not serve on this host");
        }
    }

    fn scheduler(&self) -> anyhow::Result<kactor_scheduler::Configuration> {
        let Some(file) = &self.plan.scheduler else { return Ok(Default::default()) };
        let configuration = scheduler_config::read(file)?;
        if !configuration.notes.is_empty() {
            tracing::warn!("{}: {}", file.display(), configuration.notes.join("; "));
        }
        Ok(configuration)
    }

    /// What the cluster is like, for those who act on it.
    fn settings(&self) -> anyhow::Result<Settings> {
        Ok(Settings {
            pod_cidr: self.pod_cidr,
            pod_cidr6: self.pod_cidr6,
            root_ca: self.root_ca.clone(),
            cluster_dns: ClusterDns { address: self.service_range.dns() },
            sign: Some(self.sign.clone()),
            scheduler: self.scheduler()?,
            #[cfg(debug_assertions)]
            before_pass: crate::trial::panics()?,
            #[cfg(not(debug_assertions))]
            before_pass: None,
        })
    }
}
