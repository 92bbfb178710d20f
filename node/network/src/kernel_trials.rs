//! Finds out which of the features that the pod network uses this kernel has, by using each once.
//!
//! The trials run in a new network namespace, which ends with them, so they change nothing on the host except that the
//! kernel may load modules.

use crate::cidr::IpFamily;
use crate::kernel_features::{KernelFeature, Purpose, TrialResult};
use crate::netns::{self, NetnsError};
use crate::{conntrack, links, nft};

/// Tries every feature. Needs root, which may be that of a user namespace.
pub fn try_all() -> Result<Vec<TrialResult>, NetnsError> {
    netns::run_in_new(|| {
        let conntrack = KernelFeature {
            name: "conntrack over netlink".to_owned(),
            options: "CONFIG_NF_CT_NETLINK",
            purpose: Purpose::UdpEndpoints,
        };
        let listed = conntrack::kernel::delete_matching(IpFamily::V4, &|_| false);
        let mut results = links::trials::run_all();
        results.extend(nft::run_trials());
        results.push(TrialResult::new(conntrack, listed));
        results
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links::tests::in_test_namespace;

    #[test]
    fn trials_pass_here_change_nothing_and_are_in_the_manual() {
        in_test_namespace(&[], &[], || {
            let before = nft::generation().unwrap();
            let results = try_all().unwrap();
            assert_eq!(nft::generation().unwrap(), before);
            assert!(!links::foreign::link_exists("bridge").unwrap());
            let manual = include_str!("../../../docs/install.md");
            for TrialResult { feature, error } in results {
                assert_eq!(error, None, "{feature}");
                for option in feature.options.split(", ") {
                    assert!(manual.contains(&format!("`{option}`")), "{option} is not documented");
                }
            }
        });
    }
}
