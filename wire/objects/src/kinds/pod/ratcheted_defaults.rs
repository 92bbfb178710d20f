//! Pod spec defaults that older kactor releases did not write.
//!
//! Stored objects are not defaulted when they are read. If an update added these values, an immutable pod spec or Job
//! template would appear to change, and a workload would roll out. So an update leaves them unset if they are unset in
//! the stored object.

use kactor_json::Value;

use super::default::CONTAINER_LISTS;
use crate::json;
use crate::kinds::persistent_volume::sources;

const FILE_KEY_OPTIONAL_PATH: &str = "valueFrom.fileKeyRef.optional";

pub(crate) fn apply(spec: &mut Value) {
    json::each_mut(spec, "volumes").for_each(sources::apply_defaults);
    for list in CONTAINER_LISTS {
        for variable in json::each_mut(spec, list).flat_map(|it| json::each_mut(it, "env")) {
            if let Some(it) = json::find_mut(variable, "valueFrom.fileKeyRef") {
                json::default_if_empty(it, "optional", false);
            }
        }
    }
}

/// Undoes `apply` for each volume and environment variable that differs from the stored one only by these defaults.
pub(crate) fn keep_unset(new: &mut Value, old: &Value) {
    for (volume, stored) in json::each_mut(new, "volumes").zip(json::list(old, "volumes")) {
        if volume != stored {
            let mut defaulted = stored.clone();
            sources::apply_defaults(&mut defaulted);
            if *volume == defaulted {
                volume.clone_from(stored);
            }
        }
    }
    for list in CONTAINER_LISTS {
        for (container, stored) in json::each_mut(new, list).zip(json::list(old, list)) {
            for (variable, stored) in
                json::each_mut(container, "env").zip(json::list(stored, "env"))
            {
                let was_unset = !json::get(stored, "valueFrom.fileKeyRef").is_null()
                    && json::get(stored, FILE_KEY_OPTIONAL_PATH).is_null();
                if was_unset && json::get(variable, FILE_KEY_OPTIONAL_PATH).as_bool() == Some(false)
                {
                    json::remove(variable, FILE_KEY_OPTIONAL_PATH);
                }
            }
        }
    }
}
