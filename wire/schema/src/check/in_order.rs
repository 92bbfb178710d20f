//! Finds unknown and duplicate fields in document order, which is how Kubernetes reports them.
//!
//! A parsed `Value` does not preserve the order, so this parses the text a second time. It is called only if there are
//! problems.

use super::{FieldPath, FieldProblem, FieldProblemKind, PROBLEMS_MAX, PROBLEMS_SEEN_MAX};
use crate::decode::repair_unicode;
use crate::schema::{NodeShape, Schema, SchemaNode};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::collections::BTreeSet;
use std::fmt;

/// Returns unknown and duplicate fields, each once. The contents of unknown fields and of schemaless values are not
/// checked.
pub fn problems_in_order(schema: &Schema, json: &[u8]) -> Vec<FieldProblem> {
    let mut state = ScanState::default();
    let json = repair_unicode(json);
    let mut deserializer = serde_json::Deserializer::from_slice(&json);
    let result =
        ProblemVisitor { state: &mut state, node: schema.root() }.deserialize(&mut deserializer);
    debug_assert!(result.is_ok(), "the text has already been parsed successfully");
    state.problems
}

#[derive(Default)]
struct ScanState {
    path: FieldPath,
    problems: Vec<FieldProblem>,
    n_seen: usize,
}

impl ScanState {
    fn report(&mut self, kind: FieldProblemKind) {
        self.n_seen += 1;
        if self.n_seen > PROBLEMS_SEEN_MAX {
            return;
        }
        let problem = FieldProblem { path: self.path.to_string(), kind };
        if self.problems.len() < PROBLEMS_MAX && !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}

/// Visits one value with its schema node.
struct ProblemVisitor<'r, 's> {
    state: &'r mut ScanState,
    node: SchemaNode<'s>,
}

impl<'de> DeserializeSeed<'de> for ProblemVisitor<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ProblemVisitor<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let NodeShape::List(list) = self.node.shape() else {
            while access.next_element::<IgnoredAny>()?.is_some() {}
            return Ok(());
        };
        for index in 0.. {
            self.state.path.push_index(index);
            let item = ProblemVisitor { state: &mut *self.state, node: list.items };
            let element = access.next_element_seed(item)?;
            self.state.path.pop();
            if element.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let shape = self.node.shape();
        let mut seen = BTreeSet::new();
        while let Some(name) = access.next_key::<String>()? {
            let node = match shape {
                NodeShape::Struct(fields) => fields.field(&name).map(|it| it.node()),
                NodeShape::Map(value) => Some(value),
                NodeShape::List(_) | NodeShape::Scalar(_) => {
                    access.next_value::<IgnoredAny>()?;
                    continue;
                }
            };
            self.state.path.push_field(&name);
            match node {
                Some(node) => {
                    if !seen.insert(name) {
                        self.state.report(FieldProblemKind::Duplicate);
                    }
                    access.next_value_seed(ProblemVisitor { state: &mut *self.state, node })?;
                }
                None => {
                    self.state.report(FieldProblemKind::Unknown);
                    access.next_value::<IgnoredAny>()?;
                }
            }
            self.state.path.pop();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_problems_once_in_document_order() {
        let text = br#"{
            "kind": "Deployment", "apiVersion": "apps/v1", "metadata": {"name": "a", "extra": {"b": 1, "b": 2}},
            "spec": {
                "unknown": 1, "twice": 1, "twice": 2, "paused": true, "paused": false, "paused": true,
                "template": {"spec": {"containers": [
                    {"name": "a"},
                    {"nested": null, "image": "a", "image": "b", "args": ["x", "x"]}
                ]}},
                "selector": {"matchLabels": {"a": "b", "a": "c"}}
            }
        }"#;
        let schema = Schema::of("apps", "v1", "Deployment").expect("a built-in kind");
        let messages: Vec<String> =
            problems_in_order(schema, text).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                r#"unknown field "metadata.extra""#,
                r#"unknown field "spec.unknown""#,
                r#"unknown field "spec.twice""#,
                r#"duplicate field "spec.paused""#,
                r#"unknown field "spec.template.spec.containers[1].nested""#,
                r#"duplicate field "spec.template.spec.containers[1].image""#,
                r#"duplicate field "spec.selector.matchLabels.a""#,
            ]
        );
        let revision = Schema::of("apps", "v1", "ControllerRevision").expect("a built-in kind");
        assert_eq!(problems_in_order(revision, br#"{"data": {"a": 1, "a": 2}}"#), []);
    }
}
