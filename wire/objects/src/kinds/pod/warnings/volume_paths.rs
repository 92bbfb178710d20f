//! Warnings about overlapping file paths in one volume, for which the result is undefined.

use kactor_json::Value;

use super::{PAIRWISE_CHECK_ITEMS_MAX, WARNINGS_MAX};
use crate::field_error::quote;
use crate::json;

struct VolumeFile {
    path: String,
    /// The source within a projected volume; empty for other volumes.
    source: String,
}

impl VolumeFile {
    fn describe(&self) -> String {
        match self.source.as_str() {
            "" => quote(&self.path),
            source => format!("{} ({source})", quote(&self.path)),
        }
    }

    fn overlaps(&self, other: &VolumeFile) -> bool {
        let is_inside = |inner: &str, outer: &str| {
            inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        is_inside(&self.path, &other.path) || is_inside(&other.path, &self.path)
    }
}

pub(super) fn for_spec(spec: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for volume in json::list(spec, "volumes") {
        let name = quote(json::text(volume, "name"));
        for (source_type, label, name_field) in [
            ("configMap", "ConfigMap", "name"),
            ("secret", "Secret", "secretName"),
            ("downwardAPI", "DownwardAPI", ""),
        ] {
            let source = json::get(volume, source_type);
            if source.is_null() {
                continue;
            }
            let description = describe_source(label, source, name_field);
            let files = list_files(source, "");
            let overlaps = find_overlaps(&files);
            warnings.extend(
                overlaps
                    .map(|it| format!("volume {name} ({description}): overlapping paths: {it}")),
            );
        }
        let mut projected = Vec::new();
        for source in json::list(volume, "projected.sources") {
            if json::entries(source, "").next().is_none() {
                warnings.push(format!("volume {name} (Projected) has no sources provided"));
            }
            projected.extend(projected_files(source));
        }
        let overlaps = find_overlaps(&projected);
        warnings.extend(
            overlaps.map(|it| format!("volume {name} (Projected): overlapping paths: {it}")),
        );
    }
    warnings
}

/// Describes a source, such as `ConfigMap "settings"`.
fn describe_source(label: &str, source: &Value, name_field: &str) -> String {
    match name_field {
        "" => label.to_owned(),
        name_field => format!("{label} {}", quote(json::text(source, name_field))),
    }
}

fn list_files(source: &Value, description: &str) -> Vec<VolumeFile> {
    let items = json::list(source, "items").iter();
    items.map(|it| volume_file(json::text(it, "path"), description)).collect()
}

fn volume_file(path: &str, source: &str) -> VolumeFile {
    VolumeFile { path: path.trim_end_matches('/').to_owned(), source: source.to_owned() }
}

fn projected_files(source: &Value) -> Vec<VolumeFile> {
    let mut result = Vec::new();
    for (source_type, label, name_field) in [
        ("configMap", "ConfigMap", "name"),
        ("secret", "Secret", "name"),
        ("downwardAPI", "DownwardAPI", ""),
    ] {
        let projection = json::get(source, source_type);
        if !projection.is_null() {
            result.extend(list_files(projection, &describe_source(label, projection, name_field)));
        }
    }
    let token = json::text(source, "serviceAccountToken.path");
    result.extend((!token.is_empty()).then(|| volume_file(token, "ServiceAccountToken")));
    let bundle = json::get(source, "clusterTrustBundle");
    if let Some(path) = json::opt_text(bundle, "path") {
        let name = json::opt_text(bundle, "name").unwrap_or(json::text(bundle, "signerName"));
        result.push(volume_file(path, &format!("ClusterTrustBundle {}", quote(name))));
    }
    for (field, label) in [
        ("podCertificate.certificateChainPath", "PodCertificate chain"),
        ("podCertificate.keyPath", "PodCertificate key"),
        ("podCertificate.credentialBundlePath", "PodCertificate credential bundle"),
    ] {
        result.extend(json::opt_text(source, field).map(|it| volume_file(it, label)));
    }
    result
}

/// Describes each pair of a file and an earlier file that it overlaps.
fn find_overlaps(files: &[VolumeFile]) -> impl Iterator<Item = String> + use<'_> {
    let files = &files[..files.len().min(PAIRWISE_CHECK_ITEMS_MAX)];
    let overlaps = files.iter().enumerate().filter(|(_, it)| !it.path.is_empty()).flat_map(
        move |(index, it)| {
            let earlier = files[..index].iter().filter(|other| !other.path.is_empty());
            let overlapping = earlier.filter(move |other| it.overlaps(other));
            overlapping.map(move |other| format!("{} with {}", it.describe(), other.describe()))
        },
    );
    overlaps.take(WARNINGS_MAX)
}
