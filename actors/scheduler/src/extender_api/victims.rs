//! Requests and responses of an extender's `preemptVerb`.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_protocol::Uid;
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use super::{Extender, field};
use crate::plugin::dry_run::PreemptionCandidate;

/// All pods on the candidate nodes, because an extender may choose other victims than those proposed.
pub type PodsByNode = BTreeMap<Arc<str>, BTreeMap<Uid, Key>>;

impl Extender {
    /// Builds the `ExtenderPreemptionArgs`. `victim_pods` is used unless the extender is `nodeCacheCapable`.
    pub fn build_preemption_args(
        &self,
        pod: &Value,
        candidates: &[PreemptionCandidate],
        victim_pods: &BTreeMap<Uid, Value>,
    ) -> Value {
        let victim = |(_, uid): &(Key, Uid)| match self.is_node_cache_capable() {
            true => Some(json!({"UID": uid.as_str()})),
            false => victim_pods.get(uid).cloned(),
        };
        let node_entry = |it: &PreemptionCandidate| {
            let pods: Vec<Value> = it.victims.iter().filter_map(victim).collect();
            (it.node.to_string(), json!({"Pods": pods, "NumPDBViolations": it.n_pdb_violations()}))
        };
        let candidates = Value::Object(candidates.iter().map(node_entry).collect());
        match self.is_node_cache_capable() {
            true => {
                json!({"Pod": pod, "NodeNameToVictims": null, "NodeNameToMetaVictims": candidates})
            }
            false => {
                json!({"Pod": pod, "NodeNameToVictims": candidates, "NodeNameToMetaVictims": null})
            }
        }
    }

    /// Returns the candidates that the extender accepts, with the victims that it chose.
    pub fn parse_preemption_response(
        &self,
        response: &Value,
        pods_by_node: &PodsByNode,
    ) -> Result<Vec<PreemptionCandidate>, String> {
        let mut candidates = Vec::new();
        let accepted = field(response, "NodeNameToMetaVictims").as_object();
        for (name, entry) in accepted.into_iter().flatten() {
            let Some((node, pods)) = pods_by_node.get_key_value(name.as_str()) else {
                return Err(format!("response names node {name:?}, which is not a candidate"));
            };
            let victim = |it: &Value| {
                let uid = Uid::from(field(it, "UID").as_str().unwrap_or_default());
                match pods.get(&uid) {
                    Some(key) => Ok((key.clone(), uid)),
                    None => Err(format!(
                        "extender claims to preempt pod (UID: {uid}) on node: {name}, but the pod is not \
                             found on that node"
                    )),
                }
            };
            let victim_entries = field(entry, "Pods").as_array().into_iter().flatten();
            let mut victims = victim_entries.map(victim).collect::<Result<Vec<_>, String>>()?;
            victims.sort();
            victims.dedup();
            if victims.is_empty() {
                if self.is_ignorable {
                    continue;
                }
                return Err(format!("expected at least one victim pod on node {name:?}"));
            }
            let n_violations = field(entry, "NumPDBViolations").as_u64().unwrap_or(0);
            let n_pdb_violations = usize::try_from(n_violations).unwrap_or(usize::MAX);
            candidates.push(PreemptionCandidate::new(node.clone(), victims, n_pdb_violations));
        }
        Ok(candidates)
    }
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;

    use super::*;
    use crate::extender_api::tests::extender;

    fn pod(name: &str) -> (Key, Uid) {
        (key_of(&format!("pod/{name}")), Uid::from(name))
    }

    #[test]
    fn args_have_uids_or_pod_objects() {
        let candidates = [PreemptionCandidate::new("a".into(), vec![pod("x")], 1)];
        let victim_pods = BTreeMap::from([(Uid::from("x"), json!({"kind": "Pod"}))]);
        let args = extender().build_preemption_args(&json!(1), &candidates, &victim_pods);
        let by_uid = json!({"a": {"Pods": [{"UID": "x"}], "NumPDBViolations": 1}});
        assert_eq!(
            args,
            json!({"Pod": 1, "NodeNameToVictims": null, "NodeNameToMetaVictims": by_uid})
        );
        // `knows_nodes` is the plugin API's name for `nodeCacheCapable`.
        let by_object = Extender { knows_nodes: false, ..extender() };
        let args = by_object.build_preemption_args(&json!(1), &candidates, &victim_pods);
        assert_eq!(args["NodeNameToVictims"]["a"]["Pods"], json!([{"kind": "Pod"}]));
        assert!(args["NodeNameToMetaVictims"].is_null());
    }

    #[test]
    fn response_must_name_candidate_nodes_and_their_pods() {
        let pods_named = |names: &[&str]| names.iter().map(|it| (pod(it).1, pod(it).0)).collect();
        let pods_by_node = PodsByNode::from([
            ("a".into(), pods_named(&["x", "y"])),
            ("b".into(), pods_named(&["z"])),
        ]);
        let describe = |it: &PreemptionCandidate| {
            let names: Vec<&str> = it.victims.iter().map(|it| it.0.name()).collect();
            format!("{}: {} ({})", it.node, names.join(" "), it.n_pdb_violations())
        };
        let empty = json!({"a": null, "b": {"Pods": [{"UID": "z"}]}});
        for (is_ignorable, entry, expected) in [
            (false, json!({"a": {"Pods": [{"UID": "x"}], "NumPDBViolations": 2}}), "a: x (2)"),
            (
                false,
                json!({"a": {"pods": [{"uid": "y"}, {"uid": "x"}, {"uid": "y"}]}}),
                "a: x y (0)",
            ),
            (false, json!(null), ""),
            (false, json!({"c": {}}), r#"response names node "c", which is not a candidate"#),
            (
                false,
                json!({"a": {"Pods": [{"UID": "z"}]}}),
                "extender claims to preempt pod (UID: z) on node: a, but the pod is not found on that node",
            ),
            (false, empty.clone(), r#"expected at least one victim pod on node "a""#),
            (true, empty, "b: z (0)"),
        ] {
            let config = Extender { is_ignorable, ..extender() };
            let actual = match config
                .parse_preemption_response(&json!({"nodeNameToMetaVictims": entry}), &pods_by_node)
            {
                Ok(candidates) => candidates.iter().map(describe).collect::<Vec<_>>().join(", "),
                Err(error) => error,
            };
            assert_eq!(actual, expected, "{entry}");
        }
    }
}
