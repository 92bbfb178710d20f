//! What a node asks of a pod's tolerations: may it come while memory runs short, and while the node has a taint?

use serde::Deserialize;

const MEMORY_PRESSURE: &str = "node.kubernetes.io/memory-pressure";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Toleration {
    key: String,
    operator: String,
    value: String,
    effect: String,
}

impl Toleration {
    /// For however long: when that is over, the control plane evicts the pod.
    pub(crate) fn tolerates(&self, key: &str, value: &str, effect: &str) -> bool {
        let of_taint = self.key.is_empty() || self.key == key;
        let of_effect = self.effect.is_empty() || self.effect == effect;
        let of_value = match self.operator.as_str() {
            "Exists" => true,
            "" | "Equal" => self.value == value,
            _ => false,
        };
        of_taint && of_effect && of_value
    }
}

pub(super) fn memory_pressure<'de, D: serde::Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    let all = Option::<Vec<Toleration>>::deserialize(from)?.unwrap_or_default();
    Ok(all.iter().any(|it| it.tolerates(MEMORY_PRESSURE, "", "NoSchedule")))
}
