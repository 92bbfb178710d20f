//! The optional plugin AlwaysPullImages: a pod can use an image that a node has only if it may pull that image itself.
//!
//! As in Kubernetes, subresources are ignored, including `ephemeralcontainers`. Reference: Kubernetes
//! plugin/pkg/admission/alwayspullimages.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::status::{Status, StatusReason};
use kactor_objects::{FieldError, FieldPath, json, meta};

use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::settings::OptionalPlugin;
use crate::admission_output::AdmissionOutput;

const ALWAYS: &str = "Always";
const CONTAINER_LISTS: [&str; 3] =
    ["spec.initContainers", "spec.containers", "spec.ephemeralContainers"];

pub(super) struct AlwaysPullImages;

impl AdmissionPlugin for AlwaysPullImages {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if !applies(admission, new) {
            return Ok(());
        }
        for list in CONTAINER_LISTS {
            for container in json::each_mut(new, list) {
                json::set(container, "imagePullPolicy", ALWAYS);
            }
        }
        for volume in json::each_mut(new, "spec.volumes").filter(|it| is_image_volume(it)) {
            json::set(volume, "image.pullPolicy", ALWAYS);
        }
        Ok(())
    }

    /// A mutating webhook may have changed a policy again.
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let Some(pod) = new.filter(|it| applies(admission, it)) else {
            return Ok(());
        };
        let mut errors = Vec::new();
        let mut check = |list: &str, index: usize, item: &Value, field: &str| {
            let policy = json::text(item, field);
            if policy != ALWAYS {
                let path = FieldPath::new(list).index(index).child(field);
                let error = FieldError::not_supported(path, policy, &[ALWAYS]);
                errors.push(admission.forbid(meta::name(pod), &error.to_string()));
            }
        };
        for list in CONTAINER_LISTS {
            for (index, container) in json::list(pod, list).iter().enumerate() {
                check(list, index, container, "imagePullPolicy");
            }
        }
        for (index, volume) in json::list(pod, "spec.volumes").iter().enumerate() {
            if is_image_volume(volume) {
                check("spec.volumes", index, volume, "image.pullPolicy");
            }
        }
        if errors.len() <= 1 {
            return errors.pop().map_or(Ok(()), Err);
        }
        let messages: Vec<&str> = errors.iter().map(|it| it.message.as_str()).collect();
        Err(Status::new(StatusReason::Forbidden, format!("[{}]", messages.join(", "))))
    }
}

fn is_image_volume(volume: &Value) -> bool {
    !json::get(volume, "image").is_null()
}

/// An update without a new image is left alone, so that pods from before the plugin was enabled can still be changed.
fn applies(admission: &AdmissionContext<'_>, new: &Value) -> bool {
    admission.deps.settings.is_enabled(OptionalPlugin::AlwaysPullImages)
        && admission.is_kind("", "Pod")
        && admission.subresource.is_none()
        && admission.old.is_none_or(|old| !images(new).is_subset(&images(old)))
}

fn images(pod: &Value) -> BTreeSet<&str> {
    let containers = CONTAINER_LISTS.into_iter().flat_map(|it| json::list(pod, it));
    containers.map(|it| json::text(it, "image")).collect()
}
