//! The node of a host: its runtime, network and volumes, its agent and its kubelet API.

use kactor_agent::start::NodeBackends;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_dataplane::Dataplane;
use kactor_network::network::NetworkOverrides;
use kactor_runtime::env::Env;

use crate::config::HostConfig;
use crate::network::{chosen_parts, encryption_follower, pod_encryption, pod_network};

pub mod components;
mod copy_hold;
pub mod host_logs;
pub mod kubelet;
pub mod manifests;
pub mod offline;
mod other_kubelet;
pub mod shutdown;
pub mod startup;

/// Creates the runtime, network and volume components, if this host has a node.
pub(crate) async fn create_node_dependencies(
    env: &Env,
    config: &HostConfig,
    dataplane: &Dataplane,
) -> anyhow::Result<Option<NodeBackends>> {
    offline::remove(&config.dir, offline::scope(config))?;
    if pod_network::needs_network(config.runtime) {
        let (dir, pods, services) = (&config.dir, &config.pod_cidr, &config.service_cidr);
        pod_network::apply(env, dir, config.network).await?;
        pod_encryption::apply(env, dir, config.pod_encryption, config.nat, pods, services).await?;
    }
    let (node, services) = (&config.node_name, &config.service_cidr);
    let domain = config.saved.cluster_domain.as_str();
    let dirs = components::NodeDirs {
        data: &config.dir,
        kubelet_root: &config.kubelet_dir,
        local_volumes: config.local_volume_dir.as_deref(),
    };
    let (backends, network) = match config.runtime {
        RuntimeKind::None => return Ok(None),
        RuntimeKind::Hollow => return Ok(Some(config.hollow_backends(env))),
        RuntimeKind::Embedded => {
            let registries = config.images.registry_hosts(&config.dir, config.listen)?;
            let handlers = config.runtime_handlers.clone();
            components::build_embedded(env, dirs, registries, handlers, (node, services, domain))
                .await?
        }
        RuntimeKind::Docker => components::build_docker(env, dirs, node, services, domain).await?,
        RuntimeKind::Cri => {
            let socket = components::cri_socket(&config.dir, config.cri_endpoint.as_deref())?;
            components::build_cri(env, dirs, socket, (node, services, domain)).await?
        }
    };
    chosen_parts::save(&config.dir, config.disabled)?;
    network.set_chosen_parts(chosen_parts::load(&config.dir));
    network.set_overrides(NetworkOverrides {
        disabled: config.disabled,
        cluster_dns: config.cluster_dns,
        resolv_conf: config.resolv_conf.clone(),
    });
    network.follow_resolv_conf();
    encryption_follower::start(env, config, &network);
    dataplane.start(env, &config.dataplane(), &network);
    Ok(Some(backends))
}
