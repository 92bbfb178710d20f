//! Creates, connects and starts everything that runs on a control host.
//!
//! The order is store → API → HTTP server; then, once the bootstrap objects are durable, the cache, controllers,
//! scheduler and node. All dependencies between components are passed in `start`. Startup is fast because no
//! component waits for anything that it does not need: the HTTP server listens as soon as the API exists, and `/readyz`
//! returns 200 when the bootstrap objects are durable. Controllers start only after their RBAC roles exist, so that
//! their requests are not rejected and they need not back off.

use std::sync::Arc;
use std::time::Duration;

use kactor_access::audit_log::AuditLog;
use kactor_api::Api;
use kactor_apiserver::{ApiServer, Listener};
use kactor_dataplane::Dataplane;
use kactor_drivers::driver::Driver;
use kactor_history::History;
use kactor_protocol::ErrorChain;
use kactor_runtime::{ActorSystem, watch};
use kactor_transport::HostTransport;

use self::ipv6_listener::Ipv6Listener;
use crate::node::kubelet::KubeletListener;
use crate::rejoin::RejoinSignal;
use crate::replica::RunningStore;
use crate::role_change::RoleSignal;

pub use self::serving::AdminKubeconfigIssuer;

mod admin_backend;
mod component_status;
mod diagnosis;
mod encryption_setting;
mod host_metrics;
mod host_network;
mod ipv6_listener;
mod join_handler;
mod join_network;
mod kubelet_names;
mod membership;
mod old_cluster;
mod post_bootstrap;
mod role_requests;
pub mod scheduler_config;
mod serving;
mod snapshot_requests;
mod start;

/// The running components of a control host.
pub struct ControlHost {
    pub system: ActorSystem,
    pub api_server: Arc<ApiServer>,
    pub listener: Arc<Listener>,
    /// The kubelet API server, if this host has a node.
    pub kubelet: Option<KubeletListener>,
    pub api: Api,
    /// Issues the administrator's kubeconfig.
    pub kubeconfig_issuer: AdminKubeconfigIssuer,
    /// The container runtime, if this host has a node.
    pub container_runtime: Option<Arc<dyn Driver>>,
    /// Fires when this host must restart to rejoin a cluster that has since been restored from a snapshot or recovered.
    pub rejoin: RejoinSignal,
    pub role_change: RoleSignal,
    replica: RunningStore,
    connections: Arc<HostTransport>,
    dataplane: Dataplane,
    ipv6_listener: Arc<Ipv6Listener>,
    audit: Option<Arc<AuditLog>>,
    history: Option<Arc<History>>,
    /// Set if the components that start after bootstrap failed to start.
    startup_error: watch::Receiver<Option<String>>,
}

/// How long shutdown waits for the leadership transfer.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

impl ControlHost {
    /// Completes when an administrator has rejected the log entry that this store could not apply, so that a restart
    /// can skip it.
    pub async fn wait_until_entry_rejected(&self) {
        self.replica.wait_until_entry_rejected().await;
    }

    /// Explains why writes and consistent reads are unavailable while no leader is known.
    pub fn no_leader_reason(&self) -> Option<String> {
        kactor_control::status::no_leader_reason(self.api.store(), &*self.connections)
    }

    /// Completes with the reason when this host has a fatal error.
    pub async fn wait_for_failure(&self) -> String {
        let mut startup_error = self.startup_error.clone();
        let startup_error = async move {
            match startup_error.wait_for(Option::is_some).await {
                Ok(reason) => reason.clone().unwrap_or_default(),
                Err(_) => std::future::pending().await, // The executors are shutting down.
            }
        };
        tokio::select! {
            biased;
            reason = self.replica.wait_for_failure() => reason,
            reason = startup_error => reason,
            reason = self.system.wait_for_failure() => reason.to_string(),
        }
    }

    /// Transfers leadership, drains in-flight requests, then stops the actors, the store last. Pods keep running.
    pub async fn stop(self, grace: Duration) {
        kactor_volume_owner::prepare_stop(&self.system).await;
        self.api_server.drain();
        let env = self.system.env().clone();
        tokio::select! {
            biased;
            result = self.replica.transfer_leadership() => {
                if let Err(error) = result {
                    // This is normal when the last control host stops.
                    tracing::info!(reason = %ErrorChain(&error), "stopping as the leader, because no other voter took over");
                }
            }
            () = env.sleep(LEADER_TRANSFER_TIMEOUT) => {}
        }
        let kubelet = async {
            if let Some(kubelet) = &self.kubelet {
                kubelet.drain(grace).await;
            }
        };
        let api =
            futures::future::join(self.listener.drain(grace), self.ipv6_listener.drain(grace));
        futures::join!(self.dataplane.drain(grace), api, kubelet);
        self.system.stop_all().await;
        if let Some(history) = &self.history {
            history.close();
        }
        if let Some(log) = &self.audit {
            log.flush(&env).await;
        }
        self.connections.close().await;
    }
}
