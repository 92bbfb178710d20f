//! Translates the objects of the Gateway API (gateway.networking.k8s.io/v1) into routes, certificates, status and
//! Events. This module performs no I/O.
//!
//! ```text
//! GatewayClass ──► gateways ──► listeners ◄── attachment ◄── rules ◄── filters, backends ◄── backend_tls
//! ```
//!
//! Gateways share the host's HTTP and HTTPS ports, where their listeners are distinguished by hostname. Any other port
//! belongs to one Gateway (`ports`), and a Gateway can have its own load balancer address (`dedicated`).

pub(crate) use self::attachment_limit::AttachmentLimit;
pub(crate) use self::dedicated::{AddressRequest, SERVICE_PREFIX, is_dedicated};
pub(crate) use self::gateways::requested_addresses;
pub use self::hostnames::is_within;
pub(crate) use self::kept_routes::KeptRoutes;
pub(crate) use self::listeners::{NamespaceFilter, client_validation_spec};
pub(crate) use self::ports::{AllowedPorts, PORTS_SETTING};
use self::translation::Translation;
pub(crate) use self::translation::{
    ApiObject, GatewayInputs, GatewayOutput, ResolveService, ResolvedService, RouteItems,
};
use crate::route_limits::RouteTotals;

mod attachment;
mod attachment_limit;
mod backend_tls;
mod backends;
mod dedicated;
mod features;
mod fields;
mod filters;
mod gateways;
mod hostnames;
mod kept_routes;
mod listener_sets;
mod listeners;
mod ports;
mod references;
mod rules;
mod translation;

/// Translates all objects at once, and copies `attached` into the other lists of the output.
#[cfg(test)]
fn translate<'a>(
    inputs: &'a GatewayInputs<'a>,
    resolve_service: ResolveService<'a>,
) -> GatewayOutput {
    let mut output = translate_changes(inputs, resolve_service, &mut KeptRoutes::default());
    let attached = std::mem::take(&mut output.attached);
    attached.copy_into(None, &mut output.routes, &mut output.passthrough);
    let dedicated = output.dedicated.values_mut().map(|it| &mut it.config);
    for it in dedicated.chain(output.named_sets.values_mut()) {
        attached.copy_into(Some(&it.name), &mut it.routes, &mut it.passthrough);
    }
    output
}

pub(crate) fn translate_changes<'a>(
    inputs: &'a GatewayInputs<'a>,
    resolve_service: ResolveService<'a>,
    kept: &mut KeptRoutes,
) -> GatewayOutput {
    let (totals, output) = (RouteTotals::default(), GatewayOutput::default());
    let grants = references::index_grants(inputs);
    let mut translation = Translation { inputs, resolve_service, grants, totals, output };
    let mut gateways = gateways::build(&mut translation);
    let mut policies = backend_tls::BackendTlsPolicies::build(&mut translation);
    kept.attach(&mut translation, &mut gateways, &mut policies);
    for gateway in &gateways {
        attachment::isolate_listeners(&mut translation, gateway);
        ports::publish(&mut translation, gateway);
        gateway.set_status(&mut translation);
    }
    ports::drop_needless_listeners(&mut translation.output.gateways.https_listeners);
    dedicated::add_unused_addresses(&mut translation);
    policies.set_status(&mut translation);
    translation.output
}

#[cfg(test)]
mod tests;
