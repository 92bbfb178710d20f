//! Compares and updates a `Tenancy`, so that only the routes that a change concerns are rebuilt.

use std::collections::{BTreeMap, BTreeSet};

use kactor_protocol::store::Key;

use super::{Tenancy, public_auth_services};
use crate::routes::RoutingInputs;
use crate::target_policy::TargetPolicy;

impl Tenancy {
    /// Returns the hosts whose owners differ, or `None` if something differs that may concern any route.
    pub(in crate::routes) fn changed_hosts(&self, old: &Self) -> Option<BTreeSet<String>> {
        let Self {
            owners,
            records: _,
            switch,
            targets,
            shared_backends,
            default_certificate,
            shared_auth_services,
            public_auth_services: _,
        } = self;
        let without_egress =
            |it: &TargetPolicy| TargetPolicy { egress: BTreeMap::new(), ..it.clone() };
        let is_same = *switch == old.switch
            && without_egress(targets) == without_egress(&old.targets)
            && *shared_backends == old.shared_backends
            && *default_certificate == old.default_certificate
            && *shared_auth_services == old.shared_auth_services;
        owners.changed_hosts(&old.owners).filter(|_| is_same)
    }

    /// Returns the namespaces whose egress rules differ.
    pub(in crate::routes) fn changed_egress(&self, old: &Self) -> Vec<String> {
        let (new, old) = (&self.targets.egress, &old.targets.egress);
        new.keys().chain(old.keys()).filter(|it| new.get(*it) != old.get(*it)).cloned().collect()
    }

    pub(in crate::routes) fn changed_public_services(&self, old: &Self) -> Vec<Key> {
        old.public_auth_services.symmetric_difference(&self.public_auth_services).cloned().collect()
    }

    /// Returns the Services that have become public or private.
    pub(in crate::routes) fn refresh_public_services(
        &mut self,
        inputs: &RoutingInputs<'_>,
        has_auth_urls: bool,
    ) -> Vec<Key> {
        let old = std::mem::take(&mut self.public_auth_services);
        if has_auth_urls {
            self.public_auth_services = public_auth_services(inputs.cache, inputs.objects);
        }
        old.symmetric_difference(&self.public_auth_services).cloned().collect()
    }
}
