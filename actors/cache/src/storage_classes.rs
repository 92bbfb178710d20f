//! The cached fields of a StorageClass.

use std::sync::Arc;

use kactor_model::well_known::NO_PROVISIONER;
use serde_json::Value;

use crate::json;
use crate::meta::{Labels, Meta};
use crate::table::{Projected, Table};

const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageClass {
    pub meta: Arc<Meta>,
    pub provisioner: String,
    pub parameters: Labels,
    pub mount_options: Vec<String>,
    /// The reclaim policy of provisioned volumes.
    pub reclaim: String,
    #[doc(hidden)] // Read it with `waits_for_first_consumer`.
    pub is_delayed: bool,
    /// `allowedTopologies`. One term must match on all of its (label, values) pairs.
    topologies: Vec<Vec<(String, Vec<String>)>>,
}

impl StorageClass {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let label = |it: &Value| (json::text(it, "/key").to_owned(), json::texts(it, "/values"));
        Self {
            meta,
            provisioner: json::text(body, "/provisioner").to_owned(),
            parameters: json::text_map(body, "/parameters"),
            mount_options: json::texts(body, "/mountOptions"),
            reclaim: json::opt_text(body, "/reclaimPolicy").unwrap_or("Delete").to_owned(),
            is_delayed: json::text(body, "/volumeBindingMode") == "WaitForFirstConsumer",
            topologies: json::list(body, "/allowedTopologies")
                .iter()
                .map(|it| json::list(it, "/matchLabelExpressions").iter().map(label).collect())
                .collect(),
        }
    }

    pub fn is_default(&self) -> bool {
        DEFAULT_CLASS_ANNOTATIONS.iter().any(|it| self.meta.annotation(it) == Some("true"))
    }

    /// Whether the class can provision a volume for a node with these labels.
    pub fn provisions_for(&self, labels: &Labels) -> bool {
        let matches_label = |(label, values): &(String, Vec<String>)| {
            labels.get(label).is_some_and(|it| values.contains(it))
        };
        let is_allowed = self.topologies.is_empty()
            || self.topologies.iter().any(|it| it.iter().all(matches_label));
        !self.provisioner.is_empty() && self.provisioner != NO_PROVISIONER && is_allowed
    }

    /// Whether `volumeBindingMode` is `WaitForFirstConsumer`.
    pub fn waits_for_first_consumer(&self) -> bool {
        self.is_delayed
    }
}

impl Projected for StorageClass {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

/// Returns the default StorageClass: the newest of those annotated as default.
pub fn default_class(classes: &Table<StorageClass>) -> Option<&Arc<StorageClass>> {
    let defaults = classes.iter().filter(|it| it.is_default());
    // On a tie, the name that sorts first wins.
    defaults.min_by(|a, b| {
        b.meta.created.cmp(&a.meta.created).then_with(|| a.meta.name().cmp(b.meta.name()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{self, key_of};

    #[test]
    fn newest_default_class_wins() {
        let fixture = fixture::parse("sc/a default created=5\nsc/b default created=9\nsc/c");
        let class = default_class(fixture.cache().storage_classes()).unwrap();
        assert_eq!(class.meta.name(), "b");
        assert!(default_class(fixture::parse("sc/c").cache().storage_classes()).is_none());
    }

    #[test]
    fn provisions_only_in_allowed_topologies() {
        let zones =
            r#".allowedTopologies=[{"matchLabelExpressions":[{"key":"zone","values":["a","b"]}]}]"#;
        for (attributes, zone, expected) in [
            ("provisioner=x/y", "c", true),
            ("provisioner=kubernetes.io/no-provisioner", "a", false),
            (&*format!("provisioner=x/y {zones}"), "b", true),
            (&*format!("provisioner=x/y {zones}"), "c", false),
        ] {
            let fixture = fixture::parse(&format!("sc/s {attributes}"));
            let class = fixture.cache().storage_classes().get(&key_of("sc/s")).unwrap();
            let labels = Labels::from([("zone".to_owned(), zone.to_owned())]);
            assert_eq!(class.provisions_for(&labels), expected, "{attributes} {zone}");
        }
    }
}
