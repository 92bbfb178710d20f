//! Parses and normalizes image references as Docker and Kubernetes do.
//!
//! `busybox` is `docker.io/library/busybox:latest`. The first component is a registry only if it contains a dot or a
//! colon, or is `localhost` (distribution/reference, `splitDockerDomain`). A reference with a digest needs no tag.

use std::fmt;
use std::str::FromStr;

use crate::digest::Digest;
use crate::error::ImageError;

const REFERENCE_BYTES_MAX: usize = 512;
const REPOSITORY_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;
const DEFAULT_REGISTRY: &str = "docker.io";

/// A normalized image reference.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageReference {
    pub registry: String,
    pub repository: String,
    /// `latest` if the input had neither a tag nor a digest.
    pub tag: Option<String>,
    pub digest: Option<Digest>,
}

impl ImageReference {
    /// Returns `registry/repository`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// Returns the immutable reference `registry/repository@sha256:…`.
    pub fn with_digest(&self, digest: &Digest) -> Self {
        Self { tag: None, digest: Some(digest.clone()), ..self.clone() }
    }

    /// Drops the tag if there is a digest, in which case the tag is ignored (distribution/reference, `ParseDockerRef`).
    pub fn canonical(&self) -> Self {
        match &self.digest {
            Some(digest) => self.with_digest(digest),
            None => self.clone(),
        }
    }

    /// Returns whether the registry is on loopback. As in Docker, such a registry may use plain HTTP.
    pub fn is_loopback(&self) -> bool {
        is_loopback_host(&self.registry)
    }
}

/// Returns whether `HOST` or `HOST:PORT` is on loopback.
pub(crate) fn is_loopback_host(authority: &str) -> bool {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|it| it.is_ascii_digit()) => host,
        _ => authority,
    };
    host == "localhost" || host == "[::1]" || host.parse().is_ok_and(is_loopback_v4)
}

fn is_loopback_v4(address: std::net::Ipv4Addr) -> bool {
    address.is_loopback()
}

impl fmt::Display for ImageReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        match &self.digest {
            Some(digest) => write!(f, "@{digest}"),
            None => Ok(()),
        }
    }
}

impl FromStr for ImageReference {
    type Err = ImageError;

    fn from_str(text: &str) -> Result<Self, ImageError> {
        let invalid = |reason| ImageError::InvalidReference {
            text: text.chars().take(100).collect(),
            reason,
        };
        if text.is_empty() || text.len() > REFERENCE_BYTES_MAX {
            return Err(invalid("must be 1 to 512 bytes long"));
        }
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (
                rest,
                Some(
                    digest
                        .parse()
                        .map_err(|_| invalid("the digest is not a valid sha256 digest"))?,
                ),
            ),
            None => (text, None),
        };
        let (name, tag) = match rest.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, Some(tag.to_owned())),
            _ => (rest, None),
        };
        if !tag.as_deref().is_none_or(is_valid_tag) {
            return Err(invalid("the tag must be at most 128 letters, digits, _, . and -"));
        }
        let (registry, path) = split_registry(name);
        if !is_valid_registry(registry) {
            return Err(invalid("the registry is not a valid hostname"));
        }
        let repository = match registry == DEFAULT_REGISTRY && !path.contains('/') {
            true => format!("library/{path}"),
            false => path.to_owned(),
        };
        if repository.len() > REPOSITORY_BYTES_MAX
            || !repository.split('/').all(is_valid_path_component)
        {
            return Err(invalid(
                "the repository must be lowercase letters and digits, separated by . _ - or /",
            ));
        }
        let tag = match (&tag, &digest) {
            (None, None) => Some("latest".to_owned()),
            _ => tag,
        };
        Ok(Self { registry: registry.to_owned(), repository, tag, digest })
    }
}

fn split_registry(name: &str) -> (&str, &str) {
    match name.split_once('/') {
        Some(("index.docker.io", path)) => (DEFAULT_REGISTRY, path),
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => (DEFAULT_REGISTRY, name),
    }
}

fn is_valid_registry(host: &str) -> bool {
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, Some(port)),
        _ => (host, None),
    };
    let is_port_valid = port.is_none_or(|it| it.parse::<u16>().is_ok());
    let literal = name.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let is_name_valid = match literal {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => name.split('.').all(|it| {
            !it.is_empty()
                && !it.starts_with('-')
                && !it.ends_with('-')
                && it.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
        }),
    };
    is_port_valid && is_name_valid
}

/// Returns whether `text` is lowercase words joined by `.`, `_`, `__` or dashes.
fn is_valid_path_component(text: &str) -> bool {
    let is_word = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit();
    let bytes = text.as_bytes();
    let (Some(&first), Some(&last)) = (bytes.first(), bytes.last()) else {
        return false;
    };
    if !is_word(first) || !is_word(last) {
        return false;
    }
    bytes.split(|it| is_word(*it)).all(|separator| {
        matches!(separator, b"" | b"." | b"_" | b"__") || separator.iter().all(|it| *it == b'-')
    })
}

fn is_valid_tag(text: &str) -> bool {
    let is_word = |it: u8| it.is_ascii_alphanumeric() || it == b'_';
    text.len() <= TAG_BYTES_MAX
        && text.bytes().next().is_some_and(is_word)
        && text.bytes().all(|it| is_word(it) || it == b'.' || it == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn normalizes_short_names_like_docker() {
        let hex = "ab".repeat(32);
        let cases = [
            ("busybox", "docker.io/library/busybox:latest".to_owned()),
            ("busybox:1.37", "docker.io/library/busybox:1.37".to_owned()),
            ("me/app", "docker.io/me/app:latest".to_owned()),
            ("index.docker.io/busybox", "docker.io/library/busybox:latest".to_owned()),
            ("localhost/app", "localhost/app:latest".to_owned()),
            ("localhost:5000/app:v1", "localhost:5000/app:v1".to_owned()),
            ("127.0.0.1:5000/a/b/c", "127.0.0.1:5000/a/b/c:latest".to_owned()),
            ("[::1]:5000/a", "[::1]:5000/a:latest".to_owned()),
            ("ghcr.io/o/r__x.y-z", "ghcr.io/o/r__x.y-z:latest".to_owned()),
            (&format!("busybox@sha256:{hex}"), format!("docker.io/library/busybox@sha256:{hex}")),
            (&format!("a.b/c:t@sha256:{hex}"), format!("a.b/c:t@sha256:{hex}")),
        ];
        for (text, expected) in cases {
            assert_eq!(text.parse::<ImageReference>().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn canonical_form_drops_tag_next_to_digest() {
        let hex = "ab".repeat(32);
        let tag_and_digest: ImageReference = format!("app:1@sha256:{hex}").parse().unwrap();
        assert_eq!(tag_and_digest.to_string(), format!("docker.io/library/app:1@sha256:{hex}"));
        assert_eq!(
            tag_and_digest.canonical().to_string(),
            format!("docker.io/library/app@sha256:{hex}")
        );
        let tagged: ImageReference = "app:1".parse().unwrap();
        assert_eq!(tagged.canonical(), tagged);
    }

    #[test]
    fn rejects_malformed_references() {
        let long = "a".repeat(600);
        for text in [
            "",
            ":",
            "@",
            "/",
            "a/",
            "/a",
            "Upper",
            "a..b",
            "a___b",
            "-a",
            "a-",
            "a:",
            "a:-t",
            "a b",
            "a@sha256:12",
            "a@md5:00",
            "x.y:99999/a",
            "-x.y/a",
            "a:b:c/d",
            "../a",
            "a/../b",
            &long,
        ] {
            assert!(text.parse::<ImageReference>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn detects_loopback_registries() {
        for (text, expected) in [
            ("localhost:5000/a", true),
            ("127.1.2.3/a", true),
            ("[::1]:1/a", true),
            ("localhost.example.com/a", false),
            ("10.0.0.1:5000/a", false),
            ("a", false),
        ] {
            assert_eq!(text.parse::<ImageReference>().unwrap().is_loopback(), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn parse_and_print_round_trip(
            text in "([a-zA-C0-9]{1,4}[@:/._-]?){0,8}"
                .prop_filter("is valid", |it| it.parse::<ImageReference>().is_ok()),
        ) {
            let reference: ImageReference = text.parse().unwrap();
            prop_assert_eq!(reference.to_string().parse::<ImageReference>().unwrap(), reference);
        }
    }
}
