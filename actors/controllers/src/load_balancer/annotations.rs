//! Reads MetalLB's Service annotations, so that Services that were written for MetalLB keep their addresses.

use std::net::IpAddr;

use kactor_cache::Service;

use super::pool::AddressFamily;

/// MetalLB's current prefix, then the deprecated one that many charts still use.
const PREFIXES: [&str; 2] = ["metallb.io", "metallb.universe.tf"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum AddressRequestError {
    #[error("invalid requested IP {text:?} in {field}: expected an address like 192.0.2.1")]
    Invalid { field: String, text: String },
    #[error("requested IP {address} is not an {} address", family.name())]
    WrongFamily { address: IpAddr, family: AddressFamily },
    #[error("both {0} and {1} are requested; request at most one address per IP family")]
    Ambiguous(IpAddr, IpAddr),
}

/// Returns the full name and the value of a MetalLB annotation.
fn find<'a>(service: &'a Service, name: &str) -> Option<(String, &'a str)> {
    PREFIXES.iter().find_map(|prefix| {
        let name = format!("{prefix}/{name}");
        let value = service.meta.annotation(&name).filter(|it| !it.trim().is_empty())?;
        Some((name, value))
    })
}

/// Services with the same sharing key may share an address.
pub(super) fn sharing_key(service: &Service) -> Option<&str> {
    find(service, "allow-shared-ip").map(|it| it.1)
}

pub(super) fn has_address_request(service: &Service) -> bool {
    !service.load_balancer_ip.is_empty() || find(service, "loadBalancerIPs").is_some()
}

/// Returns the address of `family` that `spec.loadBalancerIP` or the annotation requests. `families` are all IP
/// families of the Service.
pub(super) fn requested_address(
    service: &Service,
    family: AddressFamily,
    families: &[AddressFamily],
) -> Result<Option<IpAddr>, AddressRequestError> {
    let annotation = find(service, "loadBalancerIPs");
    let annotated = annotation
        .iter()
        .flat_map(|(name, value)| value.split(',').map(move |it| (name.as_str(), it.trim())));
    let requests = annotated.chain([("spec.loadBalancerIP", service.load_balancer_ip.as_str())]);
    let mut requested = None;
    for (field, text) in requests.filter(|it| !it.1.is_empty()) {
        let address: IpAddr = text.parse().map_err(|_| AddressRequestError::Invalid {
            field: field.to_owned(),
            text: text.to_owned(),
        })?;
        if !families.contains(&AddressFamily::of(address)) {
            return Err(AddressRequestError::WrongFamily { address, family });
        }
        if AddressFamily::of(address) == family
            && let Some(other) = requested.replace(address).filter(|it| *it != address)
        {
            return Err(AddressRequestError::Ambiguous(other, address));
        }
    }
    Ok(requested)
}

/// Returns a warning if the Service selects one of MetalLB's named pools.
pub(super) fn ignored_pool_warning(service: &Service) -> Option<String> {
    let (name, _) = find(service, "address-pool")?;
    Some(format!(
        "ignoring annotation {name}: kactor has no named pools; request an address with metallb.io/loadBalancerIPs"
    ))
}
