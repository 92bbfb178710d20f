//! The composition root: everything that one host runs, put together in order.
//!
//! Store → API → gateway; then, once the bootstrap objects are durable, view, controllers, scheduler and node. What each
//! part needs of another is passed here and nowhere else. Starting is quick because nothing waits for what it does not
//! need: the gateway listens as soon as the API exists, `/readyz` turns 200 when the bootstrap objects are durable, and
//! nobody who acts on the cluster begins before its own roles exist, so nobody is refused and backs off.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use kactor_agent::care::Care;
use kactor_agent::start::NodeParts;
use kactor_api::{Api, ApiConfig, Endpoint, ServiceRange};
use kactor_cluster::records::Records;
use kactor_control::outlook::Outlook;
use kactor_control::{ServedAt, bootstrap};
use kactor_drivers::driver::Driver;
use kactor_gateway::pki::CERTIFICATE_LIFETIME;
use kactor_gateway::{Gateway, GatewayConfig, Limits, Listener, Pki, WayOut};
use kactor_links::HostLinks;
use kactor_runtime::env::{Env, Lane};
use kactor_runtime::watch;
use kactor_runtime::{ActorSystem, Delivery};
use kactor_sessions::streams::SessionStreams;

use self::control::Rest;
use self::door::Door;
use self::host::OwnPlace;
use self::inside::{Inside, summary};
pub use self::serving::Access;
use self::serving::{bind, checks, encryption_key, listen};
use crate::access_flags::AccessFlags;
use crate::args::Runtime;
use crate::audit_log::AuditLog;
use crate::data_dir::DataDir;
use crate::kept::Kept;
use crate::pod_encryption::{self, PodEncryption};
use crate::pod_network::{self, PodNetwork};
use crate::rejoin::Moved;
use crate::replica::RunningStore;
use crate::{machine_facts, node_parts, open_files, release};

mod acting;
mod certificates;
mod control;
mod door;
mod host;
mod hosts_status;
mod inside;
mod serving;
pub mod worker;
mod worker_door;

pub use self::worker_door::LocalDoor;

/// What this host shall run.
#[derive(Clone)]
pub struct Plan {
    pub dir: DataDir,
    pub listen: SocketAddr,
    /// Where the kubelet's API was asked to be.
    pub kubelet_listen: Option<SocketAddr>,
    /// What storage drivers know as the kubelet's folder.
    pub kubelet_dir: PathBuf,
    pub node_name: String,
    pub runtime: Runtime,
    /// The socket that was asked for with `Runtime::Cri`.
    pub cri_endpoint: Option<String>,
    /// What was asked to connect pods.
    pub network: Option<PodNetwork>,
    pub pod_encryption: Option<PodEncryption>,
    /// Nodes of this host; more than one only where pods pretend.
    pub n_nodes: u32,
    /// Each an IPv4 network, and behind a comma an IPv6 one if the cluster is dual-stack.
    pub pod_cidr: String,
    pub service_cidr: String,
    /// What the cluster shall be told of its load balancers' addresses.
    pub load_balancer_pool: Option<String>,
    /// Where Ingresses and Gateways are served; `None` leaves them to another controller.
    pub ingress: Option<kactor_ingress::Ports>,
    /// Who is let in, who may do what, and where that is noted.
    pub access: AccessFlags,
    /// The file that says how pods are placed.
    pub scheduler: Option<PathBuf>,
    /// How its nodes look after the host.
    pub care: Arc<Care>,
    /// The folder with pods of its nodes alone.
    pub manifests: Option<PathBuf>,
    /// What this host knew of its cluster when it stopped, or as it joined.
    pub kept: Option<Kept>,
}

impl Plan {
    pub fn is_dual_stack(&self) -> bool {
        crate::networks::split(&self.service_cidr).1.is_some()
    }

    /// Where one of the other hosts is, by the operator's word.
    fn peers(&self) -> &[SocketAddr] {
        self.kept.as_ref().map_or(&[], |it| &it.peers)
    }

    /// As this plan, of another node of the same host: `myhost-2`.
    fn of_node(&self, nth: u32) -> Self {
        Self { node_name: format!("{}-{nth}", self.node_name), ..self.clone() }
    }
}

/// What runs, once it does.
pub struct Cluster {
    pub system: ActorSystem,
    pub gateway: Arc<Gateway>,
    pub listener: Arc<Listener>,
    /// The kubelet's API, where there is a node.
    pub kubelet: Option<crate::kubelet::Served>,
    pub api: Api,
    /// Issues the administrator's kubeconfig.
    pub access: Access,
    /// What runs pods, where there is a node.
    pub driver: Option<Arc<dyn Driver>>,
    /// Told when this host shall begin anew, in a later epoch of its cluster.
    pub moved: Moved,
    replica: RunningStore,
    links: Arc<HostLinks>,
    /// Those of the ingress.
    doors: kactor_ingress::Doors,
    audit: Option<Arc<AuditLog>>,
    /// Why what begins after bootstrap could not begin.
    broken: watch::Receiver<Option<String>>,
}

/// Where tests run, whatever could cross hosts shows that it survives the codec.
const DELIVERY: Delivery = if cfg!(debug_assertions) { Delivery::Encoded } else { Delivery::Moved };
/// `cluster.local`, as everywhere.
pub const DOMAIN: &str = "cluster.local";
/// Of service accounts' tokens.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// How long the leader's place may take to be handed over before this host stops.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);

impl Cluster {
    /// Starts everything. The futures that sync files are polled here, on the calling thread, before anything serves.
    pub async fn start(env: &Env, plan: &Plan) -> anyhow::Result<Self> {
        let service_range: ServiceRange = plan
            .service_cidr
            .parse()
            .with_context(|| format!("--service-cidr {}", plan.service_cidr))?;
        let (pod_cidr, pod_cidr6) = crate::networks::of_pods(&plan.pod_cidr)?;
        let addresses = machine_facts::addresses(plan.listen.ip());
        let kubelet_socket = match plan.runtime {
            Runtime::None => None,
            _ => Some(crate::kubelet::bind(&plan.dir, plan.kubelet_listen, plan.listen)?),
        };
        let socket = bind(plan.listen)?;
        let listens_at = socket.local_addr().context("the API's address")?;
        let pki = Pki::open(env, &plan.dir.pki()).await.context("opening the cluster's keys")?;
        let pki = Arc::new(pki.with_lifetime(release::certificate_lifetime()));
        let encryption_key = encryption_key(env, &plan.dir.pki()).await?;
        let own = OwnPlace::open(env, plan, &pki, listens_at).await?;
        let system = own.system.clone();
        let joined = plan.kept.as_ref().is_some_and(|it| it.joined);
        let replica = RunningStore::start_among(&system, &plan.dir, joined).await?;
        let store = replica.store().clone();
        crate::networks::check_stored(&plan.service_cidr, &store)?;
        let records = Records::new(store.clone(), replica.cluster().to_owned());
        let notes = Arc::new(crate::notes::RecorderSink::new(system.clone()));
        let audit = plan.access.audit().map(|it| AuditLog::start(env, &it)).transpose()?;
        let audit = audit.map(Arc::new);
        let outside = WayOut::new(env);
        let api = Api::new(
            store.clone(),
            env.clone(),
            ApiConfig {
                service_range,
                node_ports: 30000..=32767,
                encryption_keys: vec![encryption_key],
                token_keys: vec![pki.token_key_pkcs8()],
                issuer: ISSUER.to_owned(),
                audiences: vec![ISSUER.to_owned()],
                endpoint: Endpoint { address: addresses[0], port: plan.listen.port() },
                notes,
                audit: match &audit {
                    Some(log) => log.clone(),
                    None => Arc::new(kactor_api::Discard),
                },
                outside: Arc::new(outside.clone()),
            },
        )
        .context("setting up the API")?;
        plan.access.tell(&api)?;

        let parts = node_parts(env, plan).await?;
        let driver = parts.as_ref().map(|it| it.driver.clone());
        let streams = SessionStreams::new(system.clone());
        let ready = Arc::new(AtomicBool::new(false));
        let outlook = Outlook::default();
        let gateway = Gateway::new(GatewayConfig {
            api: api.clone(),
            env: env.clone(),
            nodes: Arc::new(streams.clone()),
            insight: Arc::new(Inside {
                system: system.clone(),
                store: store.clone(),
                dir: plan.dir.clone(),
                plan: summary(plan),
                ready: ready.clone(),
                driver: driver.clone(),
                records: records.clone(),
                members: replica.members(),
                own: replica.id(),
                links: own.links.clone(),
                stranded: own.stranded.clone(),
                outlook: outlook.clone(),
                api: api.clone(),
            }),
            door: Arc::new(Door {
                env: env.clone(),
                records: records.clone(),
                members: replica.members(),
                replica: replica.replica(),
                pki: pki.clone(),
                keys: plan.dir.pki(),
                host: system.host().clone(),
                pod_cidr: plan.pod_cidr.clone(),
                service_cidr: plan.service_cidr.clone(),
            }),
            checks: checks(&store, &ready),
            limits: Limits::default(),
            advertised: SocketAddr::new(addresses[0], plan.listen.port()).to_string(),
        });
        api.check_by(Arc::new(acting::OnLeader {
            system: system.clone(),
            store: store.clone(),
            members: replica.members(),
            links: Arc::downgrade(&own.links),
        }));
        outside.lead_through(&gateway);
        gateway.vouch_by(&pki);
        let (listener, shown) = listen((env, socket), &pki, &addresses, service_range, &gateway)?;
        gateway.watch_listener(&listener);
        let moved = own.start_actors(plan, &records, &replica, (&pki, shown))?;
        let access = Access::new(env, &pki, listener.address(), CERTIFICATE_LIFETIME);

        let seat = kubelet_socket
            .map(|it| crate::kubelet::Seat::new(env, &pki, plan, &addresses, it))
            .transpose()?;
        let kubelet = seat.as_ref().map(|it| it.served.clone());
        let served = ServedAt {
            records: records.clone(),
            live: own.links.live(),
            host: system.host().clone(),
            own: api.config().endpoint,
        };
        let doors = kactor_ingress::Doors::default();
        let rest = Rest {
            doors: doors.clone(),
            system: system.clone(),
            api: api.clone(),
            plan: plan.clone(),
            addresses,
            pod_cidr,
            pod_cidr6,
            service_range,
            root_ca: pki.ca_pem().to_owned(),
            sign: certificates::signing(env, &pki),
            streams,
            served,
            members: replica.members(),
            outlook,
            node: parts.zip(seat),
        };
        let (broke, broken) = watch::channel(None);
        env.spawn(Lane::Control, async move {
            bootstrap(&rest.api, &rest.served).await;
            ready.store(true, Ordering::Release);
            if let Some(pool) = rest.plan.load_balancer_pool.clone() {
                let told = crate::load_balancer_pool::tell(rest.api.clone(), pool);
                rest.api.env().spawn(Lane::Control, told);
            }
            if let Err(error) = rest.start() {
                broke.send_replace(Some(format!("{error:#}")));
            }
            // Whoever waits for a failure goes on waiting.
            broke.closed().await;
        });
        let links = own.links;
        Ok(Self {
            system,
            gateway,
            listener,
            kubelet,
            api,
            access,
            driver,
            moved,
            replica,
            links,
            doors,
            audit,
            broken,
        })
    }

    /// Resolves when a new start can go on where this one's store stopped.
    pub async fn freed(&self) {
        self.replica.freed().await;
    }

    /// Why nothing is written or read consistently here, while no leader is known.
    pub fn waits_for(&self) -> Option<String> {
        inside::waits_for(self.api.store(), &self.links)
    }

    /// Resolves when this host cannot go on, with the reason.
    pub async fn failed(&self) -> String {
        let mut broken = self.broken.clone();
        let broken = async move {
            match broken.wait_for(Option::is_some).await {
                Ok(why) => why.clone().unwrap_or_default(),
                Err(_) => std::future::pending().await, // the lanes are stopping
            }
        };
        tokio::select! {
            biased;
            why = self.replica.failed() => why,
            why = broken => why,
            why = self.system.failed() => why.to_string(),
        }
    }

    /// Lets another host lead, ends requests in flight, then the actors, the store last of them. Pods stay.
    pub async fn stop(self, grace: Duration) {
        self.gateway.drain();
        let env = self.system.env().clone();
        tokio::select! {
            biased;
            handed = self.replica.hand_over() => {
                if let Err(error) = handed {
                    tracing::warn!(%error, "no other host took over; they elect one when this one is gone");
                }
            }
            () = env.sleep(HAND_OVER_MAX) => {}
        }
        let kubelet = async {
            if let Some(kubelet) = &self.kubelet {
                kubelet.drain(grace).await;
            }
        };
        futures::join!(self.doors.drain(grace), self.listener.drain(grace), kubelet);
        self.system.stop_all().await;
        if let Some(log) = &self.audit {
            log.finish(&env).await;
        }
        self.links.close().await;
    }
}

/// What runs pods here, where there is a node.
async fn node_parts(env: &Env, plan: &Plan) -> anyhow::Result<Option<NodeParts>> {
    pod_network::choose(env, plan).await?;
    pod_encryption::choose(env, plan).await?;
    let (node, services) = (&plan.node_name, &plan.service_cidr);
    let folders = node_parts::Folders { own: &plan.dir, drivers: &plan.kubelet_dir };
    Ok(match plan.runtime {
        Runtime::None => None,
        Runtime::Hollow => Some(NodeParts::hollow(env)),
        Runtime::Embedded => Some(node_parts::embedded(env, folders, node, services, DOMAIN)?),
        Runtime::Docker => Some(node_parts::docker(env, folders, node, services, DOMAIN).await?),
        Runtime::Cri => {
            let socket = node_parts::cri_socket(&plan.dir, plan.cri_endpoint.as_deref())?;
            Some(node_parts::cri(env, folders, socket, (node, services, DOMAIN)).await?)
        }
    })
}
