//! The non-resource URLs that give full control of the cluster, and that a wildcard in a role therefore does not match.
//!
//! In Kubernetes, `nonResourceURLs: ["*"]` opens little more than metrics and health checks, and many Helm charts ask
//! for it. A wildcard still matches for a user who may do everything to every resource, as `cluster-admin` may: that
//! user could write any role. `/kactor/v1/upgrade` always requires that permission, so it is not listed.

use std::sync::Arc;

use kactor_rules::rbac::{PolicyRule, path_matches};
use kactor_streams::query::path_segments;

/// A snapshot has the cluster's keys, `cluster` creates join tokens, and `images` replaces the code that pods run.
const PRIVILEGED_PATHS: [&str; 3] =
    ["/kactor/v1/snapshot", "/kactor/v1/cluster", "/kactor/v1/images"];

/// Returns the privileged path that `path` is a spelling of.
pub(super) fn find(path: &str) -> Option<&'static str> {
    PRIVILEGED_PATHS.into_iter().find(|it| path_segments(path).eq(path_segments(it)))
}

/// Whether one of the rules allows every verb on every resource.
pub(super) fn allows_all_resources(rules: &[Arc<PolicyRule>]) -> bool {
    rules.iter().any(|rule| {
        let lists = [&rule.verbs, &rule.api_groups, &rule.resources];
        rule.resource_names.is_empty() && lists.iter().all(|list| list.iter().any(|it| it == "*"))
    })
}

/// Explains which paths the wildcards in a user's rules appear to match, but do not.
pub(crate) fn describe_unmatched(rules: &[Arc<PolicyRule>]) -> Option<String> {
    let patterns = || rules.iter().flat_map(|it| &it.non_resource_urls);
    let is_unmatched = |path: &&str| {
        patterns().any(|it| path_matches(it, path)) && !patterns().any(|it| it == path)
    };
    let paths: Vec<&str> = PRIVILEGED_PATHS.into_iter().filter(is_unmatched).collect();
    (!paths.is_empty() && !allows_all_resources(rules)).then(|| {
        format!(
            "a wildcard in nonResourceURLs does not match {}; a ClusterRole must name such a path",
            paths.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_every_spelling_that_the_router_accepts() {
        for (path, expected) in [
            ("/kactor/v1/snapshot", true),
            ("//kactor//v1/cluster/", true),
            ("/%6Bactor/v%31/%69mage%73", true),
            ("/%6bactor/v1/snapshot", true),
            ("/kactor/v1/snapshots", false),
            ("/kactor/v1/snapshot/x", false),
            ("/kactor/v1/%é", false),
            ("/kactor/v1/*", false),
            ("/kactor/v1", false),
        ] {
            assert_eq!(find(path).is_some(), expected, "{path}");
        }
    }
}
