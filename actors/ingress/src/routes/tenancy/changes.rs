//! Compares and updates a `Tenancy`, so that only the routes that a change concerns are rebuilt.

use std::collections::BTreeSet;

use kactor_protocol::store::Key;

use super::{Tenancy, public_auth_services};
use crate::routes::RoutingInputs;

impl Tenancy {
    /// Returns the hosts whose owners differ, or `None` if something differs that may concern any route.
    pub(in crate::routes) fn changed_hosts(&self, old: &Self) -> Option<BTreeSet<String>> {
        let Self {
            owners,
            records: _,
            switch,
            targets,
            default_certificate,
            shared_auth_services,
            public_auth_services,
        } = self;
        let is_same = *switch == old.switch
            && *targets == old.targets
            && *default_certificate == old.default_certificate
            && *shared_auth_services == old.shared_auth_services
            && *public_auth_services == old.public_auth_services;
        owners.changed_hosts(&old.owners).filter(|_| is_same)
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
