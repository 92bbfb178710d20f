//! Drops duplicate owner references with a warning, as kube-apiserver does.

use kactor_json::Value;
use kactor_objects::json;

use crate::admission_output::AdmissionOutput;

/// Maximum number of UIDs listed in a warning.
const UIDS_MAX: usize = 32;

/// When duplicates are removed: after the request is decoded, or after mutating admission.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DedupStage {
    Decoded,
    Admitted,
}

/// Keeps the first of references that are equal in every field.
pub(crate) fn drop_duplicates(object: &mut Value, stage: DedupStage, output: &mut AdmissionOutput) {
    let references =
        json::find_mut(object, "metadata.ownerReferences").and_then(Value::as_array_mut);
    let Some(references) = references.filter(|it| it.len() > 1) else { return };
    let mut duplicate_flags = json::mark_duplicates(references).into_iter();
    let mut uids = Vec::new();
    references.retain(|it| {
        let is_duplicate = duplicate_flags.next() == Some(true);
        if is_duplicate && uids.len() < UIDS_MAX {
            uids.push(json::text(it, "uid").to_owned());
        }
        !is_duplicate
    });
    if !uids.is_empty() {
        let when = match stage {
            DedupStage::Decoded => "",
            DedupStage::Admitted => " after mutating admission happens",
        };
        output.warn(format!(
            ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            uids.join(", ")
        ));
    }
}
