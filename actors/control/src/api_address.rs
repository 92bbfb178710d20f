//! One address for the API of all control hosts: the load balancer address of the Service `kube-system/kactor-api`.
//!
//! An administrator creates that Service without a selector. Every control host adds the Service's addresses to the
//! API's certificate, and the leader gives the Service the endpoints of the `kubernetes` Service. This reads the local
//! store, so the certificate is also right while there is no quorum. For an IPv6 address, the endpoints are the IPv6
//! addresses of the control hosts' Nodes, and each host's API also listens on its Node's IPv6 address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, Body, Caller, Operation, Options, PatchType, Request, Resource, User};
use kactor_cluster::records::ClusterRecords;
use kactor_json::{Value, json};
use kactor_objects::json;
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, TraceId};
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskResult, TaskSpec};
use kactor_store::Store;

const TASK: TaskSpec = TaskSpec::new(
    "api-address",
    Executor::Control,
    "serves the API at the address of the Service kactor-api",
)
.with_backoff(SYNC_INTERVAL, SYNC_INTERVAL)
.quiet();
const NAMESPACE: &str = "kube-system";
const SERVICE: &str = "kactor-api";
const SLICES: (&str, &str) = ("discovery.k8s.io", "endpointslices");
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of load balancer addresses in the certificate; each one makes every handshake larger.
const ADDRESSES_MAX: usize = 8;

/// Takes the addresses for the API's certificate, and the IPv6 address on which to listen.
pub type ServeAtFn = Box<dyn Fn(BTreeSet<IpAddr>, Option<IpAddr>) + Send + Sync>;

pub struct ApiAddress {
    pub api: Api,
    pub records: ClusterRecords,
    pub node_name: String,
    pub serve_at: ServeAtFn,
}

impl ApiAddress {
    pub fn start(self) {
        let (env, this) = (self.api.env().clone(), Arc::new(self));
        env.start_task_fn(TASK, async move || this.sync().await);
    }

    async fn sync(&self) -> TaskResult {
        let store = self.api.store();
        let service = read(store, ("", "services"), NAMESPACE, SERVICE).filter(is_usable);
        let addresses = service.as_ref().map(addresses).unwrap_or_default();
        let has_ipv6 = addresses.iter().any(IpAddr::is_ipv6);
        let own_ipv6 = if has_ipv6 { node_ipv6(store, &self.node_name) } else { None };
        report::show("addresses", addresses.len());
        (self.serve_at)(addresses, own_ipv6);
        // `local_epoch` is set only on the leader. It fences the writes, because a deposed leader's state is stale.
        if let Some((service, epoch)) = service.zip(store.leadership().current().local_epoch) {
            self.copy_endpoints(&service, has_ipv6, epoch).await?;
        }
        Ok(Next::After(SYNC_INTERVAL))
    }

    async fn copy_endpoints(
        &self,
        service: &Value,
        has_ipv6: bool,
        epoch: LeaderEpoch,
    ) -> Result<(), TaskError> {
        let store = self.api.store();
        let Some(mut source) = read(store, SLICES, "default", "kubernetes") else { return Ok(()) };
        let ipv4_result = write_slice(&self.api, service, SERVICE, &source, epoch).await;
        if !has_ipv6 {
            return ipv4_result;
        }
        let hosts = self.records.hosts();
        let to_ipv6 = |endpoint: &Value| {
            let address: IpAddr = endpoint["addresses"][0].as_str()?.parse().ok()?;
            let (host, _) =
                hosts.iter().find(|it| it.1.is_control() && it.1.address.ip() == address)?;
            let mut endpoint = endpoint.clone();
            endpoint["addresses"] = json!([node_ipv6(store, host.as_str())?]);
            Some(endpoint)
        };
        source["endpoints"] = json::list(&source, "endpoints").iter().filter_map(to_ipv6).collect();
        source["addressType"] = json!("IPv6");
        write_slice(&self.api, service, &format!("{SERVICE}-ipv6"), &source, epoch)
            .await
            .and(ipv4_result)
    }
}

fn node_ipv6(store: &Store, name: &str) -> Option<IpAddr> {
    let node = read(store, ("", "nodes"), "", name)?;
    let internal =
        json::list(&node, "status.addresses").iter().filter(|it| it["type"] == "InternalIP");
    internal.filter_map(|it| it["address"].as_str()?.parse().ok()).find(IpAddr::is_ipv6)
}

fn read(store: &Store, kind: (&str, &str), namespace: &str, name: &str) -> Option<Value> {
    let key = Key::new(kind.0, kind.1, namespace, name).ok()?;
    let stored = store.get(&key)?;
    let mut object: Value = serde_json::from_slice(&stored.value.body).ok()?;
    object["metadata"]["uid"] = json!(stored.value.uid.as_str());
    Some(object)
}

/// A Service with a selector routes to pods, so it is not used for the API.
fn is_usable(service: &Value) -> bool {
    let has_selector = service["spec"]["selector"].as_object().is_some_and(|it| !it.is_empty());
    service["spec"]["type"] == "LoadBalancer"
        && !has_selector
        && service["metadata"]["deletionTimestamp"].is_null()
}

fn addresses(service: &Value) -> BTreeSet<IpAddr> {
    let entries = json::list(service, "status.loadBalancer.ingress").iter();
    entries.filter_map(|it| it["ip"].as_str()?.parse().ok()).take(ADDRESSES_MAX).collect()
}

/// Gives the slice `name` the endpoints and ports of `source`.
async fn write_slice(
    api: &Api,
    service: &Value,
    name: &str,
    source: &Value,
    epoch: LeaderEpoch,
) -> Result<(), TaskError> {
    let slices = Resource::new(SLICES.0, "v1", SLICES.1).in_namespace(NAMESPACE);
    let (operation, resource) = match read(api.store(), SLICES, NAMESPACE, name) {
        Some(it)
            if ["endpoints", "ports"]
                .iter()
                .all(|field| json::list(&it, field) == json::list(source, field)) =>
        {
            return Ok(());
        }
        Some(_) => (Operation::Patch(PatchType::Merge), slices.named(name)),
        None => (Operation::Create, slices),
    };
    let owner = json!({"apiVersion": "v1", "kind": "Service", "name": SERVICE, "uid": service["metadata"]["uid"]});
    let labels = json!({
        "kubernetes.io/service-name": SERVICE,
        "endpointslice.kubernetes.io/managed-by": "api.kactor.dev",
    });
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": labels, "ownerReferences": [owner]},
        "addressType": source["addressType"], "endpoints": source["endpoints"], "ports": source["ports"],
    });
    // As `kactor-api`, this would count as bootstrap and pass a webhook that is down.
    let caller = Caller::internal(User::api_server(), "kactor-api-address", TraceId::NONE);
    let request = Request {
        caller: Caller { leader_epoch: Some(epoch), ..caller },
        resource,
        operation,
        options: Options::default(),
        body: Some(Body::Json(slice)),
        deadline: Deadline::after(api.env().monotonic(), WRITE_TIMEOUT),
    };
    let failed =
        |status| TaskError::new(format!("failed to write the EndpointSlice {name}: {status}"));
    api.handle(request).await.map(drop).map_err(failed)
}
