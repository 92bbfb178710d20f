//! The manifests that refer to another one, such as its signatures (OCI distribution specification 1.1).
//!
//! Each is recorded as a tag in a repository that no client can name. So it is limited, evicted and saved like any tag.

use std::io;

use kactor_images::{Digest, ImageReference};
use kactor_json::{Value, json};

use super::content::ContentStore;

pub const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";

pub fn media_type(manifest: &Value) -> &str {
    manifest["mediaType"].as_str().unwrap_or(match manifest["manifests"].is_array() {
        true => INDEX_TYPE,
        false => "application/vnd.oci.image.manifest.v1+json",
    })
}

fn hidden_image(image: &ImageReference, subject: &Digest, tag: &str) -> ImageReference {
    let name = Digest::of(format!("{}@{subject}", image.repository).as_bytes());
    format!("referrers.invalid/of/{}:{tag}", name.hex())
        .parse()
        .expect("digests are valid in a name")
}

/// Returns the subject of the manifest, if it has one.
pub fn record(
    store: &ContentStore,
    image: &ImageReference,
    digest: &Digest,
) -> io::Result<Option<Digest>> {
    let manifest: Value = serde_json::from_slice(&store.read_manifest(digest)?).unwrap_or_default();
    let Some(subject) = manifest["subject"]["digest"].as_str().and_then(|it| it.parse().ok())
    else {
        return Ok(None);
    };
    store.tag(&hidden_image(image, &subject, digest.hex()), digest)?;
    Ok(Some(subject))
}

/// Returns an index of the referrers, or of those with the artifact type.
pub fn list(
    store: &ContentStore,
    image: &ImageReference,
    subject: &Digest,
    artifact_type: Option<&str>,
) -> Value {
    let describe = |hex: &String| {
        let digest: Digest = format!("sha256:{hex}").parse().ok()?;
        let bytes = store.read_manifest(&digest).ok()?;
        let manifest: Value = serde_json::from_slice(&bytes).ok()?;
        let mut descriptor = json!({ "mediaType": media_type(&manifest), "digest": digest.as_str(), "size": bytes.len() });
        let own_type = manifest["artifactType"].as_str().filter(|it| !it.is_empty());
        let own_type = own_type.or(manifest["config"]["mediaType"].as_str());
        if let Some(own_type) = own_type {
            descriptor["artifactType"] = own_type.into();
        }
        if manifest["annotations"].is_object() {
            descriptor["annotations"] = manifest["annotations"].clone();
        }
        (artifact_type.is_none() || artifact_type == own_type).then_some(descriptor)
    };
    let tags = store.tags(&hidden_image(image, subject, "any"));
    let manifests = Value::Array(tags.iter().filter_map(describe).collect());
    json!({ "schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": manifests })
}

#[cfg(test)]
mod tests {
    use kactor_runtime::env::Env;

    use super::*;

    #[test]
    fn lists_the_referrers_of_one_subject_in_one_repository() {
        let temp = tempfile::tempdir().unwrap();
        let store = ContentStore::new(&Env::host(), temp.path().to_owned());
        let [image, other] =
            ["localhost/a:1", "localhost/b:1"].map(|it| it.parse::<ImageReference>().unwrap());
        let subject = Digest::of(b"subject");
        for mut manifest in [
            json!({ "artifactType": "signature", "config": { "mediaType": "empty" }, "annotations": { "a": "b" } }),
            json!({ "config": { "mediaType": "sbom" } }),
        ] {
            manifest["subject"] = json!({ "digest": subject.as_str() });
            let digest = store.put_manifest(&image, manifest.to_string().as_bytes()).unwrap();
            assert_eq!(record(&store, &image, &digest).unwrap().as_ref(), Some(&subject));
        }
        let count = |image, kind| {
            list(&store, image, &subject, kind)["manifests"].as_array().unwrap().len()
        };
        assert_eq!(
            [count(&image, None), count(&image, Some("sbom")), count(&other, None)],
            [2, 1, 0]
        );
        assert_eq!(
            list(&store, &image, &subject, Some("signature"))["manifests"][0]["annotations"]["a"],
            "b"
        );
        assert_eq!(store.tags(&image), ["1"]);
    }
}
