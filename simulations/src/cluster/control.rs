//! A simulated control host: what `kactor up` runs on one, over this world's disk and network.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kactor_api::{Api, ApiConfig, Discard, EncryptionKey, Endpoint, Note, NoteSink, ServiceRange};
use kactor_cluster::began::{Began, How};
use kactor_cluster::host::{FIRST_REPLICA, HostRecord, KeyHash};
use kactor_cluster::hosts_actor::{HostFacts, OwnHost};
use kactor_cluster::records::Records;
use kactor_cluster::rejoin_actor::{OwnEpoch, REJOIN, RejoinActor};
use kactor_control::outlook::Outlook;
use kactor_control::{ControlPlane, HostsSetup, ServedAt, Settings, bootstrap, start_hosts};
use kactor_controllers::cluster_dns::ClusterDns;
use kactor_controllers::node_ipam::CidrRange;
use kactor_controllers::start::BeforePass;
use kactor_gateway::{Gateway, GatewayConfig, Limits};
use kactor_protocol::cluster::{NewPlace, Rejoin, Replace};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::message::Role;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, HostId, Incarnation};
use kactor_replica::applied::ModelStore;
use kactor_replica::data_dir::Identity;
use kactor_replica::{
    MessageTransport, Replica, ReplicaConfig, Start, journal, raft_actor, snapshot_file,
    store_actor,
};
use kactor_runtime::env::{Disk, Env, Lane};
use kactor_runtime::{ActorSystem, Child, Delivery, StartError};
use kactor_sessions::streams::SessionStreams;
use kactor_state::ClusterState;
use kactor_store::{CompactionPolicy, Members, Store, maintain};
use serde_json::Value;
use tokio::sync::Notify;

use super::applied::OnDisk;
use super::inside::{Inside, NoDoor};
use super::{Around, Network, SimCluster};
use crate::disk::EndBy;
use crate::events::SimEvent;
use crate::model_log::ModelCluster;
use crate::observe::Observer;
use crate::world::SimHost;

/// The cluster's id, until one is restored: one world holds one cluster.
pub(super) const CLUSTER: &str = "simulated";
const SERVICES: &str = "10.96.0.0/16";
/// With room for thousands of nodes.
const PODS: &str = "10.128.0.0/9";
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// Small, so that a run of minutes sees segments end, checkpoints and snapshots.
const SEGMENT_BYTES: u64 = 1 << 20;
const RESERVE_BYTES: u64 = 4 << 20;
/// A key like any other; in a simulation nobody is kept from reading it.
const TOKEN_KEY: &[u8] = include_bytes!("token.key.p8");
/// What stands for the cluster's authority, and for every certificate that it signs: no simulated host speaks TLS.
pub(crate) const ROOT_CA: &str = "simulated";
const SIGNED: &str = include_str!("signed.pem");

/// Between the end of a process by itself and its next start, as a service manager waits.
const START_AGAIN: Duration = Duration::from_secs(5);

/// How a host came to its cluster.
pub enum Joined {
    /// It begins the cluster.
    First,
    As(HostRecord),
}

/// Which replica a host is, and where that one's things are. Another one, once its disk was rolled back.
#[derive(Clone)]
struct Place {
    cluster: String,
    replica: ReplicaId,
    dir: PathBuf,
    /// What its disk holds of the applied state.
    applied: ModelStore,
    /// Of its journal, which knows no other.
    segment_bytes: u64,
}

/// Where a host was told to begin anew.
type Moved = Arc<Mutex<Option<NewPlace>>>;

/// One control host; it outlives its crashes.
pub struct ControlHost {
    id: HostId,
    host: Rc<SimHost>,
    network: Network,
    observer: Observer,
    around: Around,
    place: RefCell<Rc<Place>>,
    /// The cluster that counts.
    newest: Rc<RefCell<String>>,
    /// Who orders its writes, if openraft does not.
    model: Option<ModelCluster>,
    n_lives: Cell<u64>,
    life: RefCell<Option<Life>>,
    /// A fault keeps it off.
    is_kept_off: Cell<bool>,
    is_starting: Cell<bool>,
    /// Told when its process dies, also in the middle of its start.
    ended: Notify,
    /// Before then nobody starts it again.
    start_at: Cell<Duration>,
    /// Why its last start came to nothing.
    refusal: RefCell<Option<String>>,
}

/// What runs on it, while it does.
struct Life {
    store: Store,
    /// The same store with what stands between.
    between: Store,
    api: Api,
    gateway: Arc<Gateway>,
    system: ActorSystem,
    members: Arc<dyn Members>,
    ready: Arc<AtomicBool>,
    /// Its disk failed: the process must end.
    failed: Arc<AtomicBool>,
    /// It begins anew as another replica.
    moved: Moved,
}

/// Who orders the writes of a host that runs.
struct Ordered {
    store: Store,
    members: Arc<dyn Members>,
    /// The replica of openraft; a model's has no disk that could be rolled back.
    replica: Option<Arc<Replica>>,
}

/// Nobody reads what the API notes of its own decisions.
struct Unheard;

impl NoteSink for Unheard {
    fn note(&self, _: Note) {}
}

/// Where a host says that it is reached: a number of its own in the range for documentation.
pub(super) fn address_of(name: &str) -> SocketAddr {
    let nth: u16 = name.trim_start_matches(|it: char| !it.is_ascii_digit()).parse().unwrap_or(0);
    let third = u8::from(name.starts_with('w')) * 64 + (nth / 250) as u8;
    (Ipv4Addr::new(198, 18, third, (nth % 250) as u8), 6443).into()
}

/// Where a host keeps what belongs to a replica that it was not from the beginning.
fn dir_of(cluster: &str, replica: ReplicaId) -> PathBuf {
    format!("/data-{cluster}-{replica}").into()
}

impl ControlHost {
    pub(super) fn new(cluster: &SimCluster, name: &str, joined: Joined) -> Self {
        let replica = match joined {
            Joined::First => FIRST_REPLICA,
            Joined::As(record) => record.replica.expect("a control host gets a replica's id"),
        };
        let host = cluster.world.host(name);
        Self {
            id: HostId::new(name).expect("hosts of a simulation have short names"),
            observer: cluster.observer(&host),
            host,
            network: cluster.network(),
            around: cluster.around.clone(),
            place: RefCell::new(Rc::new(Place {
                cluster: CLUSTER.to_owned(),
                replica,
                dir: PathBuf::from("/data"),
                applied: ModelStore::default(),
                segment_bytes: SEGMENT_BYTES,
            })),
            newest: cluster.newest.clone(),
            model: cluster.model.clone(),
            n_lives: Cell::new(0),
            life: RefCell::default(),
            is_kept_off: Cell::default(),
            is_starting: Cell::default(),
            ended: Notify::new(),
            start_at: Cell::default(),
            refusal: RefCell::default(),
        }
    }

    pub fn id(&self) -> &HostId {
        &self.id
    }

    pub fn host(&self) -> &Rc<SimHost> {
        &self.host
    }

    pub fn is_up(&self) -> bool {
        self.life.borrow().is_some()
    }

    /// Why it does not run, though nobody keeps it off: what its last start said, if that came to an end.
    pub(crate) fn should_run(&self) -> Option<String> {
        let is_missing = !self.is_up() && !self.is_kept_off.get();
        is_missing.then(|| self.refusal.borrow().clone().unwrap_or_else(|| "it starts".to_owned()))
    }

    /// Starts kactor on what the disk holds.
    pub(super) async fn start(&self) {
        self.is_starting.set(true);
        self.n_lives.set(self.n_lives.get() + 1);
        let name = self.id.as_str();
        let env = self.host.env();
        let env = Env { disk: self.around.seams.disk(name, env.disk.clone()), ..env.clone() };
        let port = self.around.seams.transport(name, self.network.net.transport(&self.id));
        let life = Incarnation(self.n_lives.get());
        let system = ActorSystem::with_transport(env, self.id.clone(), life, Delivery::Moved, port);
        self.network.net.attach(&system, &[Role::Replica, Role::Control, Role::Worker]);
        self.network.set_live(&self.id, true);
        let ended = self.ended.notified();
        let life = tokio::select! {
            biased;
            () = ended => None,
            life = self.life(system) => Some(life),
        };
        let refusal = life.as_ref().and_then(|it| it.as_ref().err().cloned());
        *self.refusal.borrow_mut() = refusal;
        match life {
            None => self.host.note("its process died as it started"),
            Some(Ok(life)) => {
                self.observer.note(SimEvent::HostStarted);
                let env = self.host.env();
                env.spawn(Lane::Control, tell_leading(life.store.clone(), self.observer.clone()));
                *self.life.borrow_mut() = Some(life);
            }
            Some(Err(why)) => {
                // As a process that ends with a sentence: what to make of it is the scenario's.
                self.host.note(format_args!("does not start: {why}"));
                self.network.leave(&self.id);
            }
        }
        self.is_starting.set(false);
    }

    fn place(&self) -> Rc<Place> {
        self.place.borrow().clone()
    }

    async fn life(&self, system: ActorSystem) -> Result<Life, String> {
        let (failed, moved) = (Arc::new(AtomicBool::new(false)), Moved::default());
        let place = self.place();
        let Ordered { store, members, replica } = match &self.model {
            Some(model) => self.start_model(model, &system),
            None => self.start_replica(&place, &system, &failed).await?,
        };
        // Its own actors are clients of the store like any other: what they were told counts.
        let between = self.around.seams.store(self.id.as_str(), store.clone());
        let noted = self.observer.noted(&between, place.replica.0);
        let api = self.api(&self.around.seams.decisions(self.id.as_str(), noted))?;
        let records = Records::new(store.clone(), place.cluster.clone());
        let ready = Arc::new(AtomicBool::new(false));
        let streams = SessionStreams::new(system.clone());
        let gateway = Gateway::new(GatewayConfig {
            api: api.clone(),
            env: system.env().clone(),
            nodes: Arc::new(streams.clone()),
            insight: Arc::new(Inside { system: system.clone(), store: store.clone() }),
            door: Arc::new(NoDoor),
            checks: Vec::new(),
            limits: Limits::default(),
            advertised: address_of(self.id.as_str()).to_string(),
        });
        let setup = HostsSetup {
            records: records.clone(),
            own_host: self.own_host(&system),
            members: members.clone(),
            own: place.replica,
        };
        start_hosts(&system, setup).map_err(|it| it.to_string())?;
        if let Some(replica) = replica {
            self.start_rejoin(&system, (&records, replica), &moved).map_err(|it| it.to_string())?;
        }
        let plane = ControlPlane {
            system: system.clone(),
            api: api.clone(),
            members: members.clone(),
            streams,
            served: ServedAt {
                records,
                live: self.network.live.subscribe(),
                host: self.id.clone(),
                own: api.config().endpoint,
            },
            settings: settings(&api, self.around.seams.before_pass(self.id.as_str())),
            outlook: Outlook::default(),
        };
        let is_ready = ready.clone();
        system.env().spawn(Lane::Control, async move {
            bootstrap(&plane.api, &plane.served).await;
            plane.start().expect("a host's actors are started once");
            is_ready.store(true, Ordering::Release);
        });
        Ok(Life { store, between, api, gateway, system, members, ready, failed, moved })
    }

    async fn start_replica(
        &self,
        place: &Place,
        system: &ActorSystem,
        failed: &Arc<AtomicBool>,
    ) -> Result<Ordered, String> {
        let identity = Identity { cluster: place.cluster.clone(), replica: place.replica.0 };
        let mut config = ReplicaConfig::new(identity, place.dir.clone());
        config.host = self.id.to_string();
        config.segment_bytes = place.segment_bytes;
        config.reserve_bytes = RESERVE_BYTES;
        config.observer = Some(Arc::new(self.observer.clone()));
        config.start = match place.replica {
            FIRST_REPLICA => Start::NewCluster,
            _ => Start::Joining,
        };
        let applied = OnDisk {
            store: place.applied.clone(),
            disk: self.host.disk().clone(),
            path: place.dir.join("applied"),
        };
        let applied = self.around.seams.applied(self.id.as_str(), Box::new(applied));
        let transport = Arc::new(MessageTransport::new(system.clone()));
        let replica = Replica::start(system.env().clone(), config, applied, transport).await;
        let replica = Arc::new(replica.map_err(|it| it.to_string())?);
        raft_actor::start(system, &replica).map_err(|it| it.to_string())?;
        store_actor::start(system, &replica).map_err(|it| it.to_string())?;
        let (of, failed) = (replica.clone(), failed.clone());
        system.env().spawn(Lane::Control, async move {
            of.failed().await;
            failed.store(true, Ordering::Release);
        });
        let (store, members) = (replica.store().clone(), replica.members());
        Ok(Ordered { store, members, replica: Some(replica) })
    }

    /// Who asks for another replica once this host's disk is known to have been rolled back, and lets others in again.
    fn start_rejoin(
        &self,
        system: &ActorSystem,
        (records, replica): (&Records, Arc<Replica>),
        moved: &Moved,
    ) -> Result<(), StartError> {
        let (live, host, moved) = (self.network.live.clone(), self.id.clone(), moved.clone());
        let is_other = move |it: &&HostId| **it != host && it.as_str().starts_with('c');
        let own = OwnEpoch {
            facts: self.own_host(system).facts,
            linked: Arc::new(move || live.borrow().iter().filter(&is_other).cloned().collect()),
            lost: Arc::new(move || replica.lost().map(|_| replica.id())),
            keys: [7; 32],
            pod_cidr: PODS.to_owned(),
            service_cidr: SERVICES.to_owned(),
            moved: Arc::new(move |_, place| {
                *moved.lock().unwrap_or_else(PoisonError::into_inner) = Some(place);
            }),
            stranded: Arc::new(|_| {}),
        };
        let (of, records) = (system.clone(), records.clone());
        let row = Child::new(REJOIN, Lane::Control);
        let actor = system
            .start(row, move || RejoinActor::new(of.clone(), records.clone(), own.clone()))?;
        actor.open_to_asks::<Rejoin>().open_to_asks::<Replace>();
        Ok(())
    }

    /// What `store_actor` does for a replica of openraft: the leader's maintenance.
    fn start_model(&self, model: &ModelCluster, system: &ActorSystem) -> Ordered {
        let observer = Arc::new(self.observer.clone());
        let member = (self.place().replica, &self.id);
        let replica = model.start(member, system.env(), Some(observer));
        let store = replica.store();
        let work = maintain(store.clone(), CompactionPolicy::default());
        system.env().spawn(Lane::Control, work);
        Ordered { store, members: Arc::new(replica), replica: None }
    }

    fn api(&self, store: &Store) -> Result<Api, String> {
        let address = address_of(self.id.as_str());
        let config = ApiConfig {
            service_range: SERVICES.parse().expect("the range is a constant"),
            node_ports: 30000..=32767,
            encryption_keys: vec![EncryptionKey { id: 1, secret: [7; 32] }],
            token_keys: vec![TOKEN_KEY.to_vec()],
            issuer: ISSUER.to_owned(),
            audiences: vec![ISSUER.to_owned()],
            endpoint: Endpoint { address: address.ip(), port: address.port() },
            notes: Arc::new(Unheard),
            audit: Arc::new(Discard),
            outside: Arc::new(self.around.outside.clone()),
        };
        Api::new(store.clone(), store.env().clone(), config).map_err(|it| it.to_string())
    }

    fn own_host(&self, system: &ActorSystem) -> OwnHost {
        let address = address_of(self.id.as_str());
        let started_at = system.env().wall();
        let replica = self.place().replica;
        OwnHost {
            host: self.id.clone(),
            key_hash: KeyHash::of(self.id.as_str().as_bytes()),
            first: (replica == FIRST_REPLICA).then_some(FIRST_REPLICA),
            facts: Arc::new(move || HostFacts {
                address,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                level: kactor_state::FEATURE_LEVEL_MAX,
                started_at,
            }),
            seen: Arc::new(|_| {}),
        }
    }

    /// The power goes: tasks end where they wait, the disk forgets what chance lets it forget.
    pub async fn crash(&self) {
        self.is_kept_off.set(true);
        self.leave_network();
        self.host.crash().await;
    }

    /// As SIGKILL: tasks end where they wait, the kernel keeps what was written.
    pub async fn kill(&self) {
        self.is_kept_off.set(true);
        self.end().await;
    }

    /// While its power is off: the disk is as it was when the host joined.
    pub(super) fn roll_back(&self) {
        let place = self.place();
        if place.replica == FIRST_REPLICA {
            return;
        }
        self.host.disk().remove_dir_all(&place.dir).expect("the folder is there");
        self.move_to(Place { applied: ModelStore::default(), ..Place::clone(&place) });
    }

    /// What `kactor snapshot restore --force` does on a stopped host: what was saved begins another cluster here. `None`, and all
    /// stays as it was, if the disk does not take it.
    pub(super) async fn restore(&self, mut saved: ClusterState) -> Option<ClusterState> {
        self.kill().await;
        let env = self.host.env();
        let former = self.place().cluster.clone();
        let began = Began { how: How::Restored, at: env.wall(), former };
        let began = began.command(env.random_uuid().into()).expect("the key is a constant");
        saved.apply(saved.applied_index() + 1, began);
        let (cluster, replica) = (env.random_uuid(), FIRST_REPLICA);
        let (dir, mut applied) = (dir_of(&cluster, replica), ModelStore::default());
        let identity = Identity { cluster: cluster.clone(), replica: replica.0 };
        let restored = snapshot_file::restore(env, saved, &dir, &identity, &mut applied).await;
        let restored = restored
            .inspect_err(|why| self.host.note(format_args!("restores nothing: {why}")))
            .ok()?;
        *self.newest.borrow_mut() = cluster.clone();
        let segment_bytes = journal::SEGMENT_BYTES;
        self.move_to(Place { cluster, replica, dir, applied, segment_bytes });
        Some(restored)
    }

    fn move_to(&self, place: Place) {
        *self.place.borrow_mut() = Rc::new(place);
        self.look();
    }

    /// The witness sees this host if it is of the cluster that counts.
    pub(super) fn look(&self) {
        self.observer.look(self.place().cluster == *self.newest.borrow());
    }

    async fn end(&self) {
        self.leave_network();
        self.host.kill().await;
    }

    fn leave_network(&self) {
        self.ended.notify_waiters();
        self.observer.note(SimEvent::HostCrashed);
        self.network.leave(&self.id);
        if let Some(model) = &self.model {
            model.stop(self.place().replica);
        }
        self.life.borrow_mut().take();
    }

    /// Starts it again.
    pub async fn restart(&self) {
        self.is_kept_off.set(false);
        if !self.is_up() && !self.is_starting.get() {
            self.start().await;
        }
    }

    /// What a service manager does: a process whose disk failed ends, and what ended by itself is started again after a while.
    pub(super) async fn tend(&self) {
        if let Some(by) = self.host.disk().take_end() {
            self.leave_network();
            match by {
                EndBy::Kill => self.host.kill().await,
                EndBy::Power => self.host.crash().await,
            }
            self.start_at.set(self.host.env().monotonic() + START_AGAIN);
        }
        let has_failed = |it: &Life| it.failed.load(Ordering::Acquire);
        if self.life.borrow().as_ref().is_some_and(has_failed) {
            self.host.note("its disk failed: the process ends");
            self.end().await;
            self.start_at.set(self.host.env().monotonic() + START_AGAIN);
        }
        let moved = |it: &Life| it.moved.lock().unwrap_or_else(PoisonError::into_inner).take();
        let moved = self.life.borrow().as_ref().and_then(moved);
        if let Some(NewPlace { cluster, replica, .. }) = moved {
            self.host.note(format_args!("begins anew as replica {replica}"));
            self.end().await;
            let (dir, applied) = (dir_of(&cluster, replica), ModelStore::default());
            let segment_bytes = SEGMENT_BYTES;
            self.move_to(Place { cluster, replica, dir, applied, segment_bytes });
            self.start().await;
        }
        let now = self.host.env().monotonic();
        let is_off = !self.is_up() && !self.is_starting.get();
        if is_off && !self.is_kept_off.get() && now >= self.start_at.get() {
            self.start_at.set(now + START_AGAIN);
            self.start().await;
        }
    }

    /// Whether its control plane runs: the default objects are there.
    pub fn serves(&self) -> bool {
        self.life.borrow().as_ref().is_some_and(|it| it.ready.load(Ordering::Acquire))
    }

    /// Whether its leader actors may act.
    pub fn leads(&self) -> bool {
        let life = self.life.borrow();
        life.as_ref().is_some_and(|it| it.store.leadership().current().ours.is_some())
    }

    pub fn store(&self) -> Option<Store> {
        self.life.borrow().as_ref().map(|it| it.store.clone())
    }

    /// The store as clients meet it, and the eyes that see what they are told.
    pub(crate) fn for_clients(&self) -> Option<(Store, Observer)> {
        let life = self.life.borrow();
        life.as_ref().map(|it| (it.between.clone(), self.observer.clone()))
    }

    pub fn api_handle(&self) -> Option<Api> {
        self.life.borrow().as_ref().map(|it| it.api.clone())
    }

    pub fn gateway(&self) -> Option<Arc<Gateway>> {
        self.life.borrow().as_ref().map(|it| it.gateway.clone())
    }

    pub fn system(&self) -> Option<ActorSystem> {
        self.life.borrow().as_ref().map(|it| it.system.clone())
    }

    /// Everybody that has a vote, as this replica knows it.
    pub fn voters(&self) -> BTreeSet<ReplicaId> {
        let life = self.life.borrow();
        let voters = life.as_ref().map(|it| it.members.state().voters).unwrap_or_default();
        voters.into_iter().flatten().collect()
    }

    /// Of this host's own store.
    ///
    /// # Panics
    /// While the host is down.
    pub(super) fn records(&self) -> Records {
        let store = self.store().expect("the host is up");
        Records::new(store, self.place().cluster.clone())
    }

    pub fn deadline(&self, time: Duration) -> Deadline {
        Deadline::after(self.host.env().monotonic(), time)
    }

    /// An object as this host has it; `None` also while it is down.
    pub fn object(&self, group: &str, kind: &str, namespace: &str, name: &str) -> Option<Value> {
        let stored = self.store()?.get(&Key::new(group, kind, namespace, name).ok()?)?;
        serde_json::from_slice(&stored.value.body).ok()
    }

    /// All objects of a kind as this host has them.
    pub fn objects(&self, group: &str, kind: &str) -> Vec<Value> {
        let prefix = Key::resource_prefix(group, kind);
        let page = self.store().and_then(|it| it.range(&prefix, None, ROWS_MAX, None).ok());
        let rows = page.map(|it| it.items).unwrap_or_default();
        rows.iter().filter_map(|it| serde_json::from_slice(&it.value.body).ok()).collect()
    }
}

/// Says when this host's leader actors act.
async fn tell_leading(store: Store, observer: Observer) {
    let mut leadership = store.leadership();
    let mut before = None;
    loop {
        let ours = leadership.current().ours;
        if ours != before {
            observer.note(match ours {
                Some(reign) => SimEvent::Leads { term: store.status().term, reign },
                None => SimEvent::Deposed,
            });
            before = ours;
        }
        if leadership.changed().await.is_none() {
            return; // The store is gone.
        }
    }
}

/// Most objects that are looked at together.
const ROWS_MAX: usize = 100_000;

fn settings(api: &Api, before_pass: Option<BeforePass>) -> Settings {
    let range: &ServiceRange = &api.config().service_range;
    Settings {
        pod_cidr: CidrRange::parse(PODS).expect("the range is a constant"),
        pod_cidr6: None,
        root_ca: ROOT_CA.to_owned(),
        cluster_dns: ClusterDns { address: range.dns() },
        before_pass,
        sign: Some(Arc::new(|_| Ok(SIGNED.to_owned()))),
        scheduler: Default::default(),
    }
}
