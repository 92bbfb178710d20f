//! One life of the control plane, from its start or a snapshot restore: the real API over a store in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_api::internal_client::InternalClient;
use kactor_api::{
    Api, ApiConfig, EncryptionKey, Endpoint, MockEgress, NullSink, Resource, TokenKeys,
    parse_without_managed_fields,
};
use kactor_cluster::records::ClusterRecords;
use kactor_json::{Value, json};
use kactor_model::{json, meta};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::node::LOCAL_PV_ROOT_ANNOTATION;
use kactor_protocol::node_calls::{BackupCall, BackupReply, ClaimSelection};
use kactor_runtime::env::Env;
use kactor_sessions::internal_calls::InternalCallFn;
use kactor_sim_world::SimWorld;
use kactor_snapshots::cluster_settings::ClusterBackupSettings;
use kactor_store::{
    ClusterState, Command, InMemoryLog, LeadershipState, MirrorEvent, MirrorWatch, Store,
};
use parking_lot::Mutex;

use crate::truth::{HOSTS, volumes_dir};

pub const NAMESPACE: &str = "default";
pub const VOLUMES: &str = "persistentvolumes";
pub const CLAIMS: &str = "persistentvolumeclaims";
const REPLICA: ReplicaId = ReplicaId(1);

pub fn resource(name: &str) -> Resource {
    let resource = Resource::new("", "v1", name);
    if [VOLUMES, "nodes", "namespaces"].contains(&name) {
        resource
    } else {
        resource.in_namespace(NAMESPACE)
    }
}

/// No claim of the small cluster has this label, so all its backups are made on request.
pub fn selection() -> ClaimSelection {
    ClaimSelection { selector: "kactor.dev/backup=true".to_owned(), classes: Vec::new() }
}

/// The stored objects, by name. A pod has the name of its claim.
#[derive(Clone, Default)]
pub struct Objects {
    pub volumes: BTreeMap<String, Value>,
    pub claims: BTreeMap<String, Value>,
    pub pods: BTreeMap<String, Value>,
    pub nodes: BTreeMap<String, Value>,
    pub events: BTreeMap<String, Value>,
}

impl Objects {
    pub fn volume_of(&self, claim: &str) -> Option<&Value> {
        self.volumes.get(json::text(self.claims.get(claim)?, "spec.volumeName"))
    }

    pub fn claim_of(&self, volume: &Value) -> Option<&Value> {
        self.claims.values().find(|it| meta::uid(it) == json::text(volume, "spec.claimRef.uid"))
    }

    fn apply(&mut self, event: MirrorEvent<'_>) {
        let (key, stored) = match event {
            MirrorEvent::Reset => return, // Only the first list, because the store is never compacted.
            MirrorEvent::Put(stored) => (&stored.key, Some(stored)),
            MirrorEvent::Delete(key) => (key, None),
        };
        let objects = match key.resource() {
            VOLUMES => &mut self.volumes,
            CLAIMS => &mut self.claims,
            "pods" => &mut self.pods,
            "nodes" => &mut self.nodes,
            "events" => &mut self.events,
            _ => return,
        };
        objects.remove(key.name());
        if let Some(stored) = stored {
            let mut object = parse_without_managed_fields(&stored.value.body)
                .expect("objects are stored as JSON");
            meta::set_resource_version(&mut object, stored.modified);
            objects.insert(key.name().to_owned(), object);
        }
    }
}

pub struct Control {
    pub store_id: String,
    pub log: Arc<InMemoryLog>,
    pub client: InternalClient,
    pub node_calls: InternalCallFn<BackupCall, BackupReply>,
    mirror: Mutex<(MirrorWatch, Arc<Objects>)>,
}

impl Control {
    pub fn new(env: &Env, log: InMemoryLog) -> Self {
        let (log, store_id) = (Arc::new(log), env.random_uuid());
        let store = Store::new(env.clone(), log.shared_state().clone(), log.clone());
        let issuer = "https://kubernetes.default.svc".to_owned();
        let config = ApiConfig {
            service_range: "10.96.0.0/24".parse().expect("the range is valid"),
            node_ports: 30000..=32767,
            encryption_keys: vec![EncryptionKey { id: 1, secret: [7; 32] }],
            // It signs nothing, so it need not come from the seed.
            token_keys: vec![TokenKeys::generate().expect("the system has a random source")],
            audiences: vec![issuer.clone()],
            issuer,
            endpoint: Endpoint { address: [127, 0, 0, 1].into(), port: 6443 },
            activity: Arc::new(NullSink),
            audit: Arc::new(NullSink),
            egress: Arc::new(MockEgress::default()),
        };
        let api = Api::new(store.clone(), env.clone(), config).expect("the keys are valid");
        let records = ClusterRecords::new(store, store_id.clone());
        let settings = ClusterBackupSettings::new(records, REPLICA, Default::default());
        Self {
            store_id,
            log,
            node_calls: kactor_volume_ops::backups::handler(&api, settings),
            client: InternalClient { api, name: "simulation", leader_epoch: None },
            mirror: Mutex::new((MirrorWatch::new("/"), Arc::default())),
        }
    }

    /// Returns the same pointer for as long as nothing changes.
    pub fn objects(&self) -> Arc<Objects> {
        let mut mirror = self.mirror.lock();
        let (watch, objects) = &mut *mirror;
        watch.drain(self.client.api.store(), |event| Arc::make_mut(objects).apply(event));
        objects.clone()
    }

    pub fn state(&self) -> ClusterState {
        self.log.shared_state().read().clone()
    }

    /// The former leader goes on until `announce_epoch`, but its writes are rejected.
    pub fn begin_epoch(&self) {
        let _ = self.log.append(Command::BeginLeaderEpoch {
            now: self.client.api.env().wall(),
            leader: REPLICA,
        });
    }

    pub fn announce_epoch(&self) {
        let local_epoch = Some(self.client.api.store().leader_epoch());
        self.log
            .shared_state()
            .set_leadership(LeadershipState { leader: Some(REPLICA), local_epoch });
    }
}

/// The store with which each run begins. The API's bootstrap would write far more.
pub fn initial_state() -> ClusterState {
    SimWorld::run(0, |world| async move {
        let host = world.host("setup");
        let control = Control::new(host.env(), InMemoryLog::new(host.env().clone()));
        let named = [
            ("namespaces", NAMESPACE),
            ("namespaces", "kube-system"),
            ("serviceaccounts", "default"),
        ];
        for (kind, name) in named {
            let object = json!({ "metadata": { "name": name } });
            control.client.create(resource(kind), object).await.expect("the object is valid");
        }
        for name in HOSTS {
            let node = json!({
                "metadata": { "name": name, "annotations": { LOCAL_PV_ROOT_ANNOTATION: volumes_dir(name) } },
                "status": {
                    "nodeInfo": { "kubeletVersion": "v1.36.0+kactor" },
                    "conditions": [{ "type": "Ready", "status": "True" }],
                },
            });
            control.client.create(resource("nodes"), node).await.expect("the Node is valid");
        }
        control.state()
    })
}
