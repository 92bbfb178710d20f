//! The latest version of a Pod object on this node.

use bytes::Bytes;
use kactor_protocol::Revision;

#[derive(Clone)]
pub(super) struct PodObject {
    /// On a control host this is the store's own text, which has `managedFields` and no `resourceVersion`.
    pub json: Bytes,
    pub revision: Revision,
}

impl PodObject {
    /// Returns the pod as the kubelet API lists it, which is the same on every host.
    pub fn to_listed_json(&self) -> Bytes {
        let mut pod = kactor_json::parse(&self.json).unwrap_or_default();
        let Some(metadata) = pod["metadata"].as_object_mut() else { return self.json.clone() };
        metadata.remove("managedFields");
        pod["metadata"]["resourceVersion"] = self.revision.to_string().into();
        pod.to_vec().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_and_sent_text_are_listed_alike() {
        let sent = r#"{"kind":"Pod","metadata":{"name":"a","resourceVersion":"7"}}"#;
        for json in [r#"{"kind":"Pod","metadata":{"managedFields":[{}],"name":"a"}}"#, sent] {
            let object = PodObject { json: json.into(), revision: Revision(7) };
            assert_eq!(object.to_listed_json(), sent);
        }
    }
}
