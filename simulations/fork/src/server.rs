//! Serves a fork (an in-memory copy of a cluster) over HTTPS, and issues its kubeconfig.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use kactor_api::Api;
use kactor_apiserver::{
    ApiServer, ApiServerConfig, ApiServerLimits, HttpHandler, Listener, kubeconfig, tls,
};
use kactor_data_dir::saved_settings::DEFAULT_CLUSTER_DOMAIN;
use kactor_json::Value;
use kactor_pki::{CertificateSubject, ServingNames};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;
use kactor_store::{CompactionPolicy, start_maintenance};

use crate::admin::ForkAdmin;
use crate::cluster_copy::{ClusterCopy, HOST_NAME};
use crate::source::SourceCluster;

/// The name of the cluster, user and context in a fork's kubeconfig.
pub const CONTEXT_NAME: &str = "kactor-fork";
/// Half of the usual limit on open files.
const CONNECTIONS_MAX: usize = 512;

pub type MakeProxy<'a> = dyn FnMut(Arc<ApiServer>, &Api) -> Arc<dyn HttpHandler> + 'a;

pub struct Fork {
    /// The administrator's credentials.
    pub kubeconfig: Value,
    pub(crate) api: Api,
    system: ActorSystem,
    listener: Listener,
}

impl Fork {
    pub async fn start(
        env: &Env,
        source: &SourceCluster,
        socket: TcpListener,
    ) -> anyhow::Result<Self> {
        Self::start_behind(env, source, socket, &mut |server, _| server).await
    }

    /// Serves the handler that `proxy` puts in front of the API server.
    pub async fn start_behind(
        env: &Env,
        source: &SourceCluster,
        socket: TcpListener,
        proxy: &mut MakeProxy<'_>,
    ) -> anyhow::Result<Self> {
        let address = socket.local_addr()?;
        let copy = ClusterCopy::start(env, source, None).await?;
        let (system, api, pki) = (copy.system.clone(), copy.api.clone(), copy.pki.clone());
        let env = system.env();
        start_maintenance(api.store().clone(), CompactionPolicy::default());
        let node_streams = copy.streams.clone();
        let admin = Arc::new(ForkAdmin { copy, address });
        let api_server = ApiServer::new(ApiServerConfig {
            api: api.clone(),
            env: env.clone(),
            node_streams,
            admin_backend: admin.clone(),
            cluster_handler: admin,
            health_checks: Vec::new(),
            limits: ApiServerLimits::default(),
            advertised_address: address.to_string(),
        });
        api_server.set_web_ui(Arc::new(kactor_ui::EmbeddedUi));
        let names = ServingNames {
            host: HOST_NAME.to_owned(),
            cluster_domain: DEFAULT_CLUSTER_DOMAIN.to_owned(),
            addresses: vec![address.ip()],
        };
        let tls = tls::server(&pki.issue_serving(env.wall(), &names)?, pki.ca_pem())?;
        let listener =
            Listener::serve_on(env, socket, tls, proxy(api_server, &api), CONNECTIONS_MAX);
        let listener = listener.context("failed to serve the API")?;
        let client = pki.issue_client(env.wall(), &CertificateSubject::admin())?;
        let server = format!("https://{address}");
        let kubeconfig = kubeconfig::build(CONTEXT_NAME, &server, pki.ca_pem(), &client);
        Ok(Self { kubeconfig, api, system, listener })
    }

    pub fn address(&self) -> SocketAddr {
        self.listener.address()
    }

    /// Completes with the reason when the fork has a fatal error.
    pub async fn wait_for_failure(&self) -> String {
        self.system.wait_for_failure().await
    }

    pub async fn stop(self) {
        self.listener.drain(Duration::ZERO).await;
        self.system.stop_all().await;
    }
}
