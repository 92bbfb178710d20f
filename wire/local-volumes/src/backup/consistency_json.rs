//! The consistency in the JSON of a backup. The commands of 0.2 fail on a value that they do not know, so `Frozen` is
//! sent as `Snapshot`, which guarantees the same, with a field that they ignore.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Consistency;

#[derive(Serialize, Deserialize)]
struct ConsistencyFields {
    consistency: Option<Consistency>,
    #[serde(default)]
    frozen: bool,
}

pub(super) fn serialize<S: Serializer>(
    value: &Option<Consistency>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let frozen = *value == Some(Consistency::Frozen);
    let consistency = if frozen { Some(Consistency::Snapshot) } else { *value };
    ConsistencyFields { consistency, frozen }.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Consistency>, D::Error> {
    let ConsistencyFields { consistency, frozen } = ConsistencyFields::deserialize(deserializer)?;
    Ok(if frozen { Some(Consistency::Frozen) } else { consistency })
}

#[cfg(test)]
mod tests {
    use kactor_json::{from_value, json};
    use kactor_protocol::Timestamp;

    use crate::backup::{Backup, Consistency};

    #[test]
    fn both_versions_read_what_the_other_sends() {
        let time = Timestamp::EPOCH;
        let old = json!({"id": "a", "time": time, "hostname": "", "tags": [], "files": 0, "consistency": "Live"});
        let old: Backup = from_value(old).unwrap();
        assert_eq!(old.consistency, Some(Consistency::Live));
        for consistency in Consistency::ALL.map(Some).into_iter().chain([None]) {
            let backup = Backup { consistency, ..old.clone() };
            let sent = json!(backup);
            assert!(!sent.to_string().contains("Frozen"), "{sent}");
            assert_eq!(from_value::<Backup>(sent).unwrap(), backup);
        }
    }
}
