//! Taints and tolerations, of nodes and of DRA devices. Follows core/v1 `Toleration.ToleratesTaint`.

use kactor_json::Value;
use kactor_protocol::Timestamp;

use crate::json;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaintEffect {
    NoSchedule,
    PreferNoSchedule,
    NoExecute,
}

impl TaintEffect {
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "NoSchedule" => Some(Self::NoSchedule),
            "PreferNoSchedule" => Some(Self::PreferNoSchedule),
            "NoExecute" => Some(Self::NoExecute),
            _ => None,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoSchedule => "NoSchedule",
            Self::PreferNoSchedule => "PreferNoSchedule",
            Self::NoExecute => "NoExecute",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: TaintEffect,
    pub added: Option<Timestamp>,
}

impl Taint {
    /// Parses an entry of a node's `spec.taints`. Returns `None` if the effect is unknown.
    pub fn parse(taint: &Value) -> Option<Self> {
        Some(Self {
            key: json::text(taint, "key").to_owned(),
            value: json::text(taint, "value").to_owned(),
            effect: TaintEffect::parse(json::text(taint, "effect"))?,
            added: json::time(taint, "timeAdded"),
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Toleration {
    pub key: String,
    /// Whether the operator is `Exists` rather than `Equal`.
    pub is_exists: bool,
    pub value: String,
    pub effect: Option<TaintEffect>,
    pub seconds: Option<i64>,
}

impl Toleration {
    /// Parses an entry of a pod's `spec.tolerations`.
    pub fn parse(toleration: &Value) -> Self {
        Self {
            key: json::text(toleration, "key").to_owned(),
            is_exists: json::text(toleration, "operator") == "Exists",
            value: json::text(toleration, "value").to_owned(),
            effect: TaintEffect::parse(json::text(toleration, "effect")),
            seconds: json::integer(toleration, "tolerationSeconds"),
        }
    }

    /// Whether the toleration matches the taint. Ignores `tolerationSeconds`, which the taint eviction controller
    /// enforces.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        let effect = self.effect.map_or("", TaintEffect::as_str);
        toleration_matches(
            TaintFields { key: &self.key, value: &self.value, effect },
            self.is_exists,
            TaintFields { key: &taint.key, value: &taint.value, effect: taint.effect.as_str() },
        )
    }
}

/// Like `Toleration::tolerates`, for JSON. It also applies to device taints, whose effects differ from a node's.
pub fn tolerates(toleration: &Value, taint: &Value) -> bool {
    let is_exists = json::text(toleration, "operator") == "Exists";
    toleration_matches(TaintFields::from_json(toleration), is_exists, TaintFields::from_json(taint))
}

/// The fields that a taint and a toleration have in common.
struct TaintFields<'a> {
    key: &'a str,
    value: &'a str,
    effect: &'a str,
}

impl<'a> TaintFields<'a> {
    fn from_json(taint: &'a Value) -> Self {
        Self {
            key: json::text(taint, "key"),
            value: json::text(taint, "value"),
            effect: json::text(taint, "effect"),
        }
    }
}

/// An empty key or effect matches any, and the operator `Exists` matches any value.
fn toleration_matches(
    toleration: TaintFields<'_>,
    is_exists: bool,
    taint: TaintFields<'_>,
) -> bool {
    (toleration.key.is_empty() || toleration.key == taint.key)
        && (toleration.effect.is_empty() || toleration.effect == taint.effect)
        && (is_exists || toleration.value == taint.value)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn parsed_and_json_tolerations_agree() {
        let taint = json!({"key": "k", "value": "v", "effect": "NoExecute"});
        let parsed = Taint::parse(&taint).expect("a known effect");
        for (toleration, expected) in [
            (json!({"operator": "Exists"}), true),
            (json!({"key": "k", "operator": "Exists"}), true),
            (json!({"key": "k", "value": "v", "effect": "NoExecute"}), true),
            (json!({"key": "k", "value": "other"}), false),
            (json!({"key": "other", "operator": "Exists"}), false),
            (json!({"operator": "Exists", "effect": "NoSchedule"}), false),
        ] {
            assert_eq!(tolerates(&toleration, &taint), expected, "{toleration}");
            assert_eq!(Toleration::parse(&toleration).tolerates(&parsed), expected, "{toleration}");
        }
    }
}
