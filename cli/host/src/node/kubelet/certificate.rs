//! The serving certificate of a control host's kubelet API, which includes the node's current address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_apiserver::rotation::{self, IssueServingCertFn, ServingCertError};
use kactor_apiserver::tls::ServingCertificate;
use kactor_data_dir::shared_pki::SharedPki;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskSpec};
use parking_lot::Mutex;

use crate::host_facts;
use crate::network::node_address::NodeAddress;

const TASK: TaskSpec = TaskSpec::new(
    "kubelet-certificate",
    Executor::Control,
    "reissues the kubelet's certificate for a new address",
)
.with_start_delay(ADDRESS_CHECK_INTERVAL);
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Issues the certificate, and reissues it when it is due or the node's address or the CA changes. It always includes
/// the `fixed` addresses.
pub fn issue_and_renew(
    env: &Env,
    pki: &SharedPki,
    node: &str,
    address: NodeAddress,
    fixed: Vec<IpAddr>,
) -> Result<Arc<ServingCertificate>, ServingCertError> {
    let (issue_env, issuer, node) = (env.clone(), pki.clone(), node.to_owned());
    let issue: IssueServingCertFn = Arc::new(move || {
        let addresses = fixed.iter().copied().chain(host_facts::addresses(address.preferred_ip()));
        issuer.current().issue_node_serving(
            issue_env.wall(),
            &node,
            &Vec::from_iter(BTreeSet::from_iter(addresses)),
        )
    });
    let first_sans = host_facts::current_addresses(address.preferred_ip());
    let first = issue()?;
    let serving = Arc::new(ServingCertificate::new(&first)?);
    rotation::spawn_renewal(env, serving.clone(), &first, issue.clone());
    let (reissue, cert) = (issue.clone(), serving.clone());
    pki.on_change(move |_| Ok(cert.set(&reissue()?)?));
    let (cert, sans) = (serving.clone(), Arc::new(Mutex::new(first_sans)));
    env.start_task_fn(TASK, async move || {
        let current = host_facts::current_addresses(address.preferred_ip());
        report::show("addresses", current.len());
        if !current.is_empty() && current != *sans.lock() {
            let result = issue().map_err(ServingCertError::from).and_then(|it| Ok(cert.set(&it)?));
            result.map_err(TaskError::context("failed to reissue the kubelet's certificate"))?;
            *sans.lock() = current;
        }
        Ok(Next::After(ADDRESS_CHECK_INTERVAL))
    });
    Ok(serving)
}
