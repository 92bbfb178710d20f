//! One node's network: what the agent asks for, carried out on this host.
//!
//! A thin shell over `ipam`, `links`, `ruleset`, `ways`, `nft` and `dns`. Leases are on disk before an address is used.
//! Rules are written by one task that is woken by every change and writes the newest state only; before services
//! and endpoints are completely known it leaves a table that is there alone, so that a restart of kactor cuts no
//! connection off. Netlink calls run on a lane that may block.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use kactor_agent::environment::{LinkedPort, LinkedService};
use kactor_agent::perform::LinkedServices;
use kactor_agent::pod_link::PodLink;
use kactor_agent::ports::{
    Duplex, HostPort, NetworkFeed, Plumbing, PlumbingError, PodDialer, Unenforced, Voice,
};
use kactor_drivers::error::chain;
use kactor_plugins::versioned;
use kactor_protocol::node::Feed;
use kactor_runtime::env::{Env, Lane};
use kactor_runtime::watch;
use serde_json::Value;
use tokio::net::TcpSocket;
use tokio::sync::Notify;

use crate::cidr::{Cidr, Family};
use crate::cni::{self, Plugins};
use crate::dns::zone::{DNS_INDEX, Zone};
use crate::dns::{self, Nameserver};
use crate::ipam::{Ledger, MappedPort, Protocol};
use crate::links::{self, Bridge};
use crate::names::Names;
use crate::ruleset::Site;
use crate::view::View;
use crate::{netns, nft, whole_file};

use self::balancing::Balancing;
use self::policies::Closing;
use self::remote::Encryption;
use self::telling::Telling;

mod balancing;
mod carrier;
mod flows;
mod kept;
mod plugged;
mod policies;
mod remote;
mod rules;
mod telling;

/// The port of nameservers; exported with the address for the `kube-dns` Service.
pub const DNS_PORT: u16 = 53;
const LEDGER_FILE: &str = "addresses.json";
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// How a node's network is set up.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    pub instance: String,
    pub node_name: String,
    /// `10.96.0.0/16`: services' addresses; its tenth is the nameserver's.
    pub service_cidr: String,
    /// `fd00:10:96::/112`: their IPv6 addresses. With it the node is dual-stack; without, nothing of IPv6 is touched.
    pub service_cidr6: Option<String>,
    /// `cluster.local`.
    pub domain: String,
    /// The folder for the addresses of this node's pods; made if it is not there.
    pub data_dir: PathBuf,
    /// The host's nameservers, for names that are not the cluster's.
    pub resolvers: Vec<IpAddr>,
    /// Where the user's plugins are, if these connect pods.
    pub plugins: Option<cni::Places>,
}

#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("the network of services: {why}")]
    ServiceCidr { why: String },
    #[error("the cluster's domain {domain}: {why}")]
    Domain { domain: String, why: String },
    #[error("reading whether pods' packets are encrypted")]
    Encryption(#[source] std::io::Error),
}

/// Why an instance's traces could not all be removed.
#[derive(Debug, thiserror::Error)]
pub enum PurgeError {
    #[error("removing the instance's rules")]
    Rules(#[source] nft::NftError),
    #[error("removing the instance's links")]
    Links(#[source] links::LinkError),
}

/// Removes everything that the instance's network made in this network namespace. Nothing there is fine.
pub fn purge(instance: &str) -> Result<(), PurgeError> {
    let names = Names::of(instance);
    // The bridge first: it may be open to loopback, which the rules guard.
    let links = links::remove_all(&names).map_err(PurgeError::Links);
    nft::remove(&names.table).map_err(PurgeError::Rules)?;
    nft::remove(&names.policies).map_err(PurgeError::Rules)?;
    nft::remove(&names.encrypted_table).map_err(PurgeError::Rules)?;
    links
}

/// Implements the agent's `Plumbing`, `NetworkFeed`, `PodDialer` and `LinkedServices`.
pub struct Network {
    env: Env,
    config: NetworkConfig,
    names: Names,
    service_cidr: Cidr,
    /// In a dual-stack cluster.
    service_cidr6: Option<Cidr>,
    dns_address: Ipv4Addr,
    view: Arc<Mutex<View>>,
    /// Known once the node has a pod CIDR.
    ledger: Mutex<Option<Ledger>>,
    /// One change of leases and links at a time, so that the file never goes back.
    changing: tokio::sync::Mutex<()>,
    nameserver: Nameserver,
    started: AtomicBool,
    wake: Notify,
    /// Counts changes; the rules in the kernel hold what `written` says.
    wanted_rules: AtomicU64,
    written: watch::Sender<u64>,
    problem: Mutex<Option<String>>,
    /// Counts those that are not of services: ways and policies need not look at the others.
    wanted: AtomicU64,
    /// As `wake`, `written` and `problem`, for the ways to other nodes' pods.
    wake_ways: Notify,
    ways_written: watch::Sender<u64>,
    ways_problem: Mutex<Option<String>>,
    encryption: Option<Encryption>,
    telling: Arc<Telling>,
    closing: Closing,
    balancing: Balancing,
    plugins: Option<Arc<Plugins>>,
    /// For the tasks, which hold the network for as long as their lanes run.
    me: Weak<Network>,
}

impl Network {
    pub fn new(env: Env, config: NetworkConfig) -> Result<Arc<Self>, NetworkError> {
        let wrong = |why: String| NetworkError::ServiceCidr { why };
        let read =
            |family, text: &str| Cidr::parse_of(family, text).map_err(|it| wrong(it.to_string()));
        let service_cidr = read(Family::V4, &config.service_cidr)?;
        let service_cidr6 =
            config.service_cidr6.as_deref().map(|it| read(Family::V6, it)).transpose()?;
        let dns_address = service_cidr.nth(DNS_INDEX).ok_or_else(|| {
            wrong(format!("{service_cidr} is too small, at least a prefix of 28 bits is needed"))
        })?;
        let zone = Zone::new(&config.domain, service_cidr)
            .map(|it| it.with_ipv6(service_cidr6))
            .map_err(|why| NetworkError::Domain { domain: config.domain.clone(), why })?;
        let resolvers = config.resolvers.iter().map(|it| SocketAddr::new(*it, DNS_PORT)).collect();
        let view = Arc::new(Mutex::new(if service_cidr6.is_some() {
            View::dual_stack()
        } else {
            View::default()
        }));
        let nameserver = Nameserver {
            env: env.clone(),
            zone: Arc::new(zone),
            view: view.clone(),
            resolvers,
            own: SocketAddr::from((dns_address, DNS_PORT)),
            upstreams: Arc::default(),
        };
        let plugins = config.plugins.clone().map(|it| Arc::new(Plugins::new(env.clone(), it)));
        let encryption =
            Encryption::of(&env, &config.data_dir).map_err(NetworkError::Encryption)?;
        let network = Arc::new_cyclic(|me| Self {
            names: Names::of(&config.instance),
            env,
            config,
            service_cidr,
            service_cidr6,
            dns_address,
            view,
            ledger: Mutex::new(None),
            changing: tokio::sync::Mutex::new(()),
            nameserver,
            started: AtomicBool::new(false),
            wake: Notify::new(),
            wanted_rules: AtomicU64::new(0),
            wanted: AtomicU64::new(0),
            written: watch::Sender::new(0),
            problem: Mutex::new(None),
            wake_ways: Notify::new(),
            ways_written: watch::Sender::new(0),
            ways_problem: Mutex::new(None),
            encryption,
            telling: Arc::default(),
            closing: Closing::default(),
            balancing: Balancing::default(),
            plugins,
            me: me.clone(),
        });
        network.close_earlier_ways();
        Ok(network)
    }

    /// The nameserver's address, for the `kube-dns` Service.
    pub fn dns_address(&self) -> Ipv4Addr {
        self.dns_address
    }

    /// What is wrong now, if anything: rules or routes that the kernel refuses, a nameserver that cannot listen.
    pub fn problem(&self) -> Option<String> {
        let read =
            |it: &Mutex<Option<String>>| it.lock().unwrap_or_else(PoisonError::into_inner).clone();
        read(&self.problem).or_else(|| read(&self.ways_problem))
    }

    /// Completes when the kernel's rules and routes hold everything that was told before this call.
    pub async fn settled(&self) {
        let wanted = self.wanted.load(Ordering::SeqCst);
        let ways = self.plugins.is_none().then_some(&self.ways_written);
        let rules = (&self.written, self.wanted_rules.load(Ordering::SeqCst));
        let others = ways.into_iter().chain([&self.closing.written]).map(|it| (it, wanted));
        let all: Vec<_> = others.chain([rules]).collect();
        for (written, wanted) in all {
            // The senders are part of `self`, so they cannot be gone.
            let _ = written.subscribe().wait_for(|it| *it >= wanted).await;
        }
    }

    fn view(&self) -> MutexGuard<'_, View> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ledger(&self) -> MutexGuard<'_, Option<Ledger>> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, problem: Option<String>) {
        *self.problem.lock().unwrap_or_else(PoisonError::into_inner) = problem;
    }

    fn touch(&self) {
        self.wanted.fetch_add(1, Ordering::SeqCst);
        self.wake_ways.notify_one();
        self.closing.wake.notify_one();
        self.touch_services();
    }

    fn touch_services(&self) {
        self.wanted_rules.fetch_add(1, Ordering::SeqCst);
        self.wake.notify_one();
        self.balancing.wake();
    }

    fn ledger_path(&self) -> PathBuf {
        self.config.data_dir.join(LEDGER_FILE)
    }

    fn read_ledger(&self, cidr: Cidr) -> Result<Ledger, String> {
        let path = self.ledger_path();
        let disk = &self.env.disk;
        if !disk.exists(&path) {
            return Ledger::new(cidr).map_err(|it| it.to_string());
        }
        let failed = |it: std::io::Error| format!("{}: {it}", path.display());
        let text = whole_file::read(&**disk, &path, u64::MAX).map_err(failed)?;
        versioned::refuse_later(&path, &text).map_err(|it| it.to_string())?;
        Ledger::from_json(cidr, &text).map_err(|it| format!("{}: {it}", path.display()))
    }

    /// The leases as they are now become durable. Runs where it may block.
    async fn write_ledger(&self) -> Result<(), String> {
        let Some(text) = self.ledger().as_ref().map(Ledger::to_json) else { return Ok(()) };
        let (disk, path) = (self.env.disk.clone(), self.ledger_path());
        let work = async move { whole_file::write(&*disk, &path, &text).await };
        let written = self.on_blocking_lane(work).await?;
        written.map_err(|it: std::io::Error| format!("{}: {it}", self.ledger_path().display()))
    }

    async fn on_blocking_lane<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, String> {
        self.env.blocking(work).await.ok_or_else(|| "kactor is stopping".to_owned())
    }

    /// The node's networks of pods out of `V4` or `V4,V6`; that of IPv6 counts in a dual-stack cluster alone.
    fn pod_cidrs(&self, text: &str) -> Result<(Cidr, Option<Cidr>), String> {
        let read = |family, text, services: Cidr| {
            let cidr = Cidr::parse_of(family, text).map_err(|it| format!("the pod CIDR: {it}"))?;
            if cidr.overlaps(services) {
                return Err(format!("pods ({cidr}) and services ({services}) overlap"));
            }
            Ok(cidr)
        };
        let (first, second) = text.split_once(',').map_or((text, None), |it| (it.0, Some(it.1)));
        let second =
            second.zip(self.service_cidr6).map(|(it, services)| read(Family::V6, it, services));
        Ok((read(Family::V4, first, self.service_cidr)?, second.transpose()?))
    }

    /// Starts the tasks that live as long as the node's network.
    fn start(&self) {
        if self.started.swap(true, Ordering::SeqCst) {
            return;
        }
        let Some(me) = self.me.upgrade() else { return };
        self.env.spawn(Lane::Blocking, me.clone().keep_rules());
        if self.plugins.is_none() {
            self.env.spawn(Lane::Blocking, me.clone().keep_ways());
        }
        self.env.spawn(Lane::Blocking, me.clone().keep_policies());
        self.env.spawn(Lane::Blocking, me.clone().keep_announced());
        self.env.spawn(Lane::Node, me.clone().keep_health_checks());
        self.env.spawn(Lane::Node, me.keep_nameserver());
    }

    /// Those that the node's pods have; they stay once it has its pod CIDR.
    fn families(&self) -> &'static [Family] {
        self.ledger().as_ref().map_or(&[Family::V4], Ledger::families)
    }

    fn site(&self, family: Family) -> Option<Site> {
        let ledger = self.ledger();
        let ledger = ledger.as_ref()?;
        let (pod_cidr, service_cidr) = match family {
            Family::V4 => (ledger.cidr(), self.service_cidr),
            Family::V6 => ledger.cidr6().zip(self.service_cidr6)?,
        };
        let pods =
            ledger.leases().filter_map(|(_, it)| Some((it.address_of(family)?, it.ports.clone())));
        Some(Site {
            table: self.names.table.clone(),
            bridge: self.names.bridge.clone(),
            node_name: self.config.node_name.clone(),
            pod_cidr,
            service_cidr,
            dns_address: self.dns_address,
            pods: pods.collect(),
        })
    }

    async fn keep_nameserver(self: Arc<Self>) {
        let mut retry = RETRY_MIN;
        loop {
            match dns::listen(self.dns_address, DNS_PORT).await {
                Ok(listening) => {
                    self.note(None);
                    return self.nameserver.serve(&listening).await;
                }
                Err(error) => {
                    let text = chain(&error);
                    tracing::error!(%text, "pods have no nameserver");
                    self.note(Some(text));
                }
            }
            self.env.sleep(retry).await;
            retry = (retry * 2).min(RETRY_MAX);
        }
    }
}

pub(crate) fn mapped(port: &HostPort) -> Result<MappedPort, String> {
    let protocol = Protocol::parse(&port.protocol)
        .ok_or_else(|| format!("hostPort of protocol {}: it is not known", port.protocol))?;
    let (host_port, pod_port) = (port.host_port, port.container_port);
    Ok(MappedPort { host_address: port.host_address, host_port, pod_port, protocol })
}

#[async_trait]
impl Plumbing for Network {
    async fn attach(
        &self,
        pod_uid: &str,
        netns: &Path,
        ports: &[HostPort],
    ) -> Result<Vec<IpAddr>, PlumbingError> {
        if let Some(plugins) = &self.plugins {
            let link = PodLink { ports: ports.to_vec(), ..PodLink::default() };
            return self.link_by_plugins(plugins, pod_uid, netns, link).await;
        }
        let failed = |why: String| PlumbingError { why };
        let ports: Vec<MappedPort> =
            ports.iter().map(mapped).collect::<Result<_, _>>().map_err(failed)?;
        self.hear_of_policies(pod_uid).await;
        let turn = self.changing.lock().await;
        let (addresses, is_new) = {
            let mut ledger = self.ledger();
            let ledger =
                ledger.as_mut().ok_or_else(|| failed("the node has no pod CIDR yet".to_owned()))?;
            let before = ledger.clone();
            ledger.take(pod_uid, ports).map_err(|it| failed(it.to_string()))?;
            (ledger.addresses(pod_uid), *ledger != before)
        };
        if is_new {
            self.write_ledger().await.map_err(failed)?;
            self.touch();
        }
        let (names, uid, netns) = (self.names.clone(), pod_uid.to_owned(), netns.to_owned());
        let own = addresses.iter().map(|it| it.0).collect();
        let work = async move { links::connect_pod_with(&names, &uid, &netns, &addresses) };
        let connected = self.on_blocking_lane(work).await.map_err(failed)?;
        connected.map_err(|it| failed(chain(&it)))?;
        drop(turn);
        self.wait_for_policies(pod_uid).await;
        Ok(own)
    }

    async fn link(
        &self,
        pod_uid: &str,
        netns: &Path,
        link: &PodLink,
    ) -> Result<Vec<IpAddr>, PlumbingError> {
        match &self.plugins {
            Some(plugins) => self.link_by_plugins(plugins, pod_uid, netns, link.clone()).await,
            None => self.attach(pod_uid, netns, &link.ports).await,
        }
    }

    async fn detach(&self, pod_uid: &str) -> Result<(), PlumbingError> {
        if let Some(plugins) = &self.plugins {
            return self.detach_by_plugins(plugins, pod_uid).await;
        }
        let failed = |why: String| PlumbingError { why };
        let _turn = self.changing.lock().await;
        let (names, uid) = (self.names.clone(), pod_uid.to_owned());
        let work = async move { links::disconnect_pod(&names, &uid) };
        let gone = self.on_blocking_lane(work).await.map_err(failed)?;
        gone.map_err(|it| failed(chain(&it)))?;
        // Only now: another pod must not get the address while this one still answers on it.
        let had = self.ledger().as_mut().is_some_and(|it| it.release(pod_uid).is_some());
        if had {
            self.write_ledger().await.map_err(failed)?;
            self.touch();
        }
        Ok(())
    }

    fn lacks(&self) -> Option<String> {
        self.plugins.as_ref()?.network().err()
    }

    fn connected(&self) -> Vec<String> {
        self.plugins.as_ref().map(|it| it.uids()).unwrap_or_default()
    }

    fn cluster_dns(&self) -> Option<IpAddr> {
        Some(IpAddr::V4(self.dns_address))
    }
}

impl NetworkFeed for Network {
    fn configure(&self, pod_cidr: &str) -> Result<(), String> {
        let (cidr, cidr6) = self.pod_cidrs(pod_cidr)?;
        if cidr6.is_some() && self.ledger().is_none() {
            // No pod shall have an address that policies could not close.
            let lacks = |it| {
                format!(
                    "the cluster is dual-stack, but this kernel's nftables have no IPv6: {}",
                    chain(&it)
                )
            };
            nft::try_out(Family::V6, &self.names.table).map_err(lacks)?;
        }
        self.open_clear_ways()?;
        if let Some(plugins) = &self.plugins {
            return self.stand_beside(plugins, (cidr, cidr6));
        }
        let known = self.ledger().clone();
        let ledger = match &known {
            Some(known) if (known.cidr(), known.cidr6()) != (cidr, cidr6) => {
                let second = known.cidr6().map(|it| format!(",{it}")).unwrap_or_default();
                return Err(format!(
                    "the node's pod CIDR was {}{second} and is {pod_cidr}: restart the node after its pods are gone",
                    known.cidr()
                ));
            }
            Some(known) => known.clone(),
            None => self.read_ledger(cidr)?.with_ipv6(cidr6).map_err(|it| it.to_string())?,
        };
        let bridge = Bridge {
            gateway: ledger.gateway(),
            pod_cidr: cidr,
            service_cidr: self.service_cidr,
            dns_address: self.dns_address,
        };
        links::set_up_bridge(&self.names, &bridge).map_err(|it| chain(&it))?;
        if let (Some(gateway), Some(pods), Some(services)) =
            (ledger.gateway6(), cidr6, self.service_cidr6)
        {
            links::ipv6::set_up_bridge(&self.names, gateway, pods, services)
                .map_err(|it| chain(&it))?;
        }
        // Not over leases that were taken in between.
        self.ledger().get_or_insert(ledger);
        self.close_clear_ways()?;
        self.start();
        self.touch();
        Ok(())
    }

    fn begin(&self, feed: Feed) {
        match feed {
            Feed::Policies => self.closing.begin(),
            _ => self.view().begin(feed),
        }
    }

    fn changed(&self, feed: Feed, namespace: &str, name: &str, object: Option<&Value>) {
        let changed = match feed {
            Feed::Policies => self.closing.change(name, object),
            _ => self.view().change(feed, (namespace.to_owned(), name.to_owned()), object),
        };
        if let Err(why) = changed {
            tracing::warn!(?feed, why, "an object is not served because it cannot be read");
        }
        match feed {
            Feed::Services | Feed::EndpointSlices => self.touch_services(),
            _ => self.touch(),
        }
    }

    fn complete(&self, feed: Feed) {
        match feed {
            Feed::Policies => self.closing.complete(),
            _ => self.view().complete(feed),
        }
        self.touch();
    }

    fn give_voice(&self, voice: Voice) {
        if let Some(me) = self.me.upgrade() {
            self.env.spawn(Lane::Node, me.keep_telling(voice));
        }
    }

    fn unenforced(&self) -> Option<watch::Receiver<Option<Unenforced>>> {
        Some(self.closing.unenforced())
    }
}

impl LinkedServices for Network {
    fn of(&self, namespace: &str) -> Vec<LinkedService> {
        let view = self.view();
        let api = ("default".to_owned(), "kubernetes".to_owned());
        let api = view.service(&api.0, &api.1).map(|it| (&api, it));
        let linked: BTreeMap<_, _> = view.services_in(namespace).chain(api).collect();
        let linked = linked.into_iter().filter_map(|(at, service)| {
            let ports = service.ports.iter().map(|it| LinkedPort {
                name: it.name.clone(),
                port: it.port,
                protocol: it.protocol.to_string(),
            });
            let address = service.cluster_ips.first()?.to_string();
            Some(LinkedService { name: at.1.clone(), address, ports: ports.collect() })
        });
        linked.collect()
    }
}

#[async_trait]
impl PodDialer for Network {
    async fn connect(&self, netns: Option<&Path>, port: u16) -> Result<Box<dyn Duplex>, String> {
        let open = || -> std::io::Result<_> { Ok((TcpSocket::new_v4()?, TcpSocket::new_v6()?)) };
        let opened = match netns {
            None => open(),
            Some(path) => {
                let path = path.to_owned();
                let work = async move { netns::inside(&path, open) };
                self.on_blocking_lane(work).await?.map_err(|it| chain(&it))?
            }
        };
        let (v4, v6) = opened.map_err(|it| format!("opening a socket in the pod: {it}"))?;
        // As runtimes do: whatever the program listens on, it is reached on localhost.
        let first = v4.connect(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)).await;
        let connected = match first {
            Ok(it) => Ok(it),
            Err(error) => v6
                .connect(SocketAddr::new(std::net::Ipv6Addr::LOCALHOST.into(), port))
                .await
                .map_err(|_| error),
        };
        match connected {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(format!("connecting to port {port} inside the pod: {error}")),
        }
    }
}
