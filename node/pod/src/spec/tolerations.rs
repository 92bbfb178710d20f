//! Whether a pod tolerates the memory pressure taint. This decides whether a node that is under memory pressure admits
//! the pod.

use kactor_json::Value;
use kactor_model::well_known::MEMORY_PRESSURE_TAINT;
use kactor_model::{Taint, TaintEffect, Toleration};
use serde::Deserialize;

pub(super) fn memory_pressure<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<bool, D::Error> {
    let tolerations = Option::<Vec<Value>>::deserialize(deserializer)?.unwrap_or_default();
    let taint = Taint {
        key: MEMORY_PRESSURE_TAINT.to_owned(),
        value: String::new(),
        effect: TaintEffect::NoSchedule,
        added: None,
    };
    Ok(tolerations.iter().any(|it| Toleration::parse(it).tolerates(&taint)))
}
