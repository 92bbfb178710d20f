//! Selects and ranks the images that can run on a host. No IO.
//!
//! Follows containerd (containerd/platforms `Only`, core/images `Manifest`): newer CPUs of a family run images built
//! for older ones, an entry without a platform comes last, and one with platform `unknown` is an attestation, not an
//! image.

use serde::{Deserialize, Serialize};

use crate::manifest::Descriptor;

/// The platform declared by an index entry or a config.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match self.variant.as_str() {
            "" => Ok(()),
            variant => write!(f, "/{variant}"),
        }
    }
}

/// Returns the architectures and variants that a host can run, native first.
fn compatible_platforms(host_arch: &str) -> Vec<(&str, &str)> {
    let arm = ["v7", "v6", "v5"].map(|it| ("arm", it));
    match host_arch {
        "amd64" => vec![("amd64", ""), ("386", "")],
        "arm64" => [&[("arm64", ""), ("arm", "v8")][..], &arm].concat(),
        "arm" => arm.to_vec(),
        other => vec![(other, "")],
    }
}

/// Normalizes aliases of the architecture and variant.
fn normalize(it: &Platform) -> (String, String) {
    let (architecture, variant) = (it.architecture.to_lowercase(), it.variant.to_lowercase());
    let (architecture, variant) = match (architecture.as_str(), variant.as_str()) {
        ("x86_64" | "x86-64" | "amd64", "" | "v1") => ("amd64", ""),
        ("i386" | "386", _) => ("386", ""),
        ("aarch64" | "arm64", "" | "8" | "v8" | "v8.0") => ("arm64", ""),
        ("armhf", _) | ("arm", "" | "7") => ("arm", "v7"),
        ("armel", _) | ("arm", "6") => ("arm", "v6"),
        ("arm", "5") => ("arm", "v5"),
        ("arm", "8") => ("arm", "v8"),
        other => other,
    };
    (architecture.to_owned(), variant.to_owned())
}

/// Ranks a platform: 0 is best, and `None` cannot run. `host_arch` is a Go architecture name.
pub fn rank(host_arch: &str, it: &Platform) -> Option<usize> {
    let (architecture, variant) = normalize(it);
    let is_linux = it.os.eq_ignore_ascii_case("linux");
    let is_match =
        |supported: &(&str, &str)| *supported == (architecture.as_str(), variant.as_str());
    compatible_platforms(host_arch).iter().position(is_match).filter(|_| is_linux)
}

/// Returns the index entries that may run on a host, in the order to try them.
pub fn candidates<'a>(host_arch: &str, entries: &'a [Descriptor]) -> Vec<&'a Descriptor> {
    let entry_rank = |it: &Descriptor| match &it.platform {
        Some(platform) => rank(host_arch, platform),
        None if it.annotations.contains_key("vnd.docker.reference.type") => None,
        None => Some(usize::MAX),
    };
    let mut ranked: Vec<(usize, &Descriptor)> =
        entries.iter().filter_map(|it| Some((entry_rank(it)?, it))).collect();
    ranked.sort_by_key(|(entry_rank, _)| *entry_rank); // The sort is stable, so ties keep their index order.
    ranked.into_iter().map(|(_, it)| it).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::Digest;

    /// Parses `os/architecture/variant`. An empty string means no platform.
    fn entry(platform: &str) -> Descriptor {
        let mut parts = platform.split('/').map(str::to_owned);
        let mut next = || parts.next().unwrap_or_default();
        let parsed = Platform { os: next(), architecture: next(), variant: next() };
        Descriptor {
            media_type: String::new(),
            digest: Digest::of(platform.as_bytes()),
            size: 0,
            annotations: Default::default(),
            platform: (!platform.is_empty()).then_some(parsed),
        }
    }

    #[track_caller]
    fn check(host_arch: &str, index: &[&str], expected: &[&str]) {
        let entries: Vec<Descriptor> = index.iter().map(|it| entry(it)).collect();
        let display = |it: &Descriptor| it.platform.as_ref().map(ToString::to_string);
        let actual: Vec<String> = candidates(host_arch, &entries)
            .into_iter()
            .map(|it| display(it).unwrap_or_default())
            .collect();
        assert_eq!(actual, expected, "{host_arch} of {index:?}");
    }

    #[test]
    fn sorts_best_platform_first_and_skips_attestations() {
        let usual = [
            "",
            "unknown/unknown",
            "linux/arm/v7",
            "linux/arm64/v8",
            "linux/amd64",
            "windows/amd64",
        ];
        check("amd64", &usual, &["linux/amd64", ""]);
        check("arm64", &usual, &["linux/arm64/v8", "linux/arm/v7", ""]);
        check("s390x", &usual, &[""]);
        check(
            "arm64",
            &["linux/arm/v6", "linux/arm/v7", "linux/arm"],
            &["linux/arm/v7", "linux/arm", "linux/arm/v6"],
        );
        check("arm", &["linux/arm/v8", "linux/arm/v5", "linux/arm64"], &["linux/arm/v5"]);
        check(
            "amd64",
            &["linux/amd64/v3", "linux/386", "linux/x86_64"],
            &["linux/x86_64", "linux/386"],
        );
    }

    #[test]
    fn detects_attestation_by_annotation() {
        let mut it = entry("");
        it.annotations
            .insert("vnd.docker.reference.type".to_owned(), "attestation-manifest".to_owned());
        assert!(candidates("amd64", &[it]).is_empty());
    }
}
