//! Starts a simulated control host's background tasks and its control plane, in the order of `kactor up`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_cluster::records::departed::DepartedWorkers;
use kactor_control::api_address::ApiAddress;
use kactor_control::{ControlPlane, HostTasks, bootstrap, ingress_polls};
use kactor_local_session::{LocalControlPlane, with_local_session};
use kactor_protocol::HostId;
use kactor_runtime::env::Executor;
use kactor_sessions::internal_calls::InternalCalls;
use kactor_snapshots::cluster_settings::ClusterBackupSettings;
use kactor_volume_ops::backups::SettingsPublisher;
use kactor_volume_ops::leader::{self, MessageConnector};

use super::SimControlHost;
use crate::cluster::inspection::SimInspection;
use crate::cluster::snapshot_storage::{SimSnapshotStorage, backup_flags};

impl SimControlHost {
    pub(super) fn start_control_plane(
        &self,
        control_plane: ControlPlane,
        inspection: &SimInspection,
        is_ready: Arc<AtomicBool>,
    ) {
        let (system, records) = (control_plane.system.clone(), &control_plane.endpoints.records);
        let quorum = inspection.quorum.clone();
        let storage = SimSnapshotStorage {
            store: records.store().clone(),
            dir: self.snapshot_dir.clone(),
            bucket: self.instruments.bucket.clone(),
        };
        let given = self.instruments.backup_flags.lock().get(self.id.as_str()).cloned();
        let settings = ClusterBackupSettings::new(
            records.clone(),
            self.location().replica,
            backup_flags(given),
        );
        inspection.snapshots.get_or_init(|| storage.start_scheduler(self.id.as_str(), &settings));
        let connected = control_plane.endpoints.connected_hosts.clone();
        let is_connected = move |host: &HostId| connected.borrow().contains(host);
        DepartedWorkers::new(records.clone(), Arc::new(is_connected)).start();
        let api_address = ApiAddress {
            api: control_plane.api.clone(),
            records: records.clone(),
            node_name: self.id.to_string(),
            serve_at: Box::new(|_, _| {}),
        };
        api_address.start();
        let backups = kactor_volume_ops::backups::handler(&control_plane.api, settings.clone());
        let publisher =
            SettingsPublisher { api: control_plane.api.clone(), settings, key_file: None };
        let tasks = HostTasks {
            has_node: self.node.is_some(),
            manifests: self.instruments.manifests.clone().map(|it| it as _),
            settings: Vec::new(),
            admission_fingerprint: Arc::new(|| None),
            load_balancer_pool: self.instruments.load_balancer_pool.clone(),
            disabled: Default::default(),
        };
        let failover = self.network.failover(&system, self.has_fast_failover);
        let node = self.node.clone();
        let ca = self.instruments.ca.clone();
        let start_ingress = crate::cluster::ingress::prepare(ca, &control_plane, &self.network);
        system.env().spawn(Executor::Control, async move {
            bootstrap(&control_plane.api, &control_plane.endpoints).await;
            publisher.start();
            tasks.start(&control_plane);
            let sessions =
                control_plane.start_with(failover).expect("a host's actors are started only once");
            let _ = sessions.has_quorum.set(Box::new(move || quorum.failure().is_none()));
            let cluster = control_plane.endpoints.records.cluster();
            let volume_hosts = Arc::new(MessageConnector::new(control_plane.system.clone()));
            leader::start(&control_plane.system, control_plane.api.clone(), cluster, volume_hosts)
                .expect("a host's actors are started only once");
            let ingress_polls =
                ingress_polls::handler(control_plane.api.store().clone(), start_ingress());
            let _ = sessions.internal_calls.set(InternalCalls { backups, ingress_polls });
            if let Some(node) = node {
                let ControlPlane { system, streams, .. } = &control_plane;
                let control = LocalControlPlane { sessions: &sessions, streams };
                let start = |session, routes| Ok((node.start(system, session, routes)?, ()));
                with_local_session(system, system.host().as_str(), &control, start)
                    .expect("a host's actors are started only once");
            }
            is_ready.store(true, Ordering::Release);
        });
    }
}
