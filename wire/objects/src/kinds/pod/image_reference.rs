//! Determines whether an image reference resolves to the tag `latest`, which decides the default pull policy.
//!
//! The grammar is that of the distribution/reference library. An invalid reference has no tag.

const PATH_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// True for a valid reference with the tag `latest`, or with neither tag nor digest.
pub(super) fn is_latest(image: &str) -> bool {
    let (rest, digest) = match image.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (image, None),
    };
    let (name, tag) = match rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
        Some((name, tag)) => (name, Some(tag)),
        None => (rest, None),
    };
    let is_image_id = image.len() == 64 && is_hex(image);
    let is_valid = !is_image_id
        && is_name(name)
        && tag.is_none_or(|it| it.len() <= TAG_BYTES_MAX)
        && digest.is_none_or(is_digest);
    is_valid && tag.map_or(digest.is_none(), |it| it == "latest")
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_digest(digest: &str) -> bool {
    let (algorithm, hex) = digest.split_once(':').unwrap_or_default();
    matches!((algorithm, hex.len()), ("sha256", 64) | ("sha384", 96) | ("sha512", 128))
        && is_hex(hex)
}

fn is_name(name: &str) -> bool {
    let looks_like_host =
        |it: &str| it == "localhost" || it.contains(['.', ':']) || it != it.to_lowercase();
    let (host, path) = match name.split_once('/') {
        Some((host, path)) if looks_like_host(host) && is_host(host) => (host, path),
        _ => ("docker.io", name),
    };
    let is_official = matches!(host, "docker.io" | "index.docker.io") && !path.contains('/');
    let prefix_len = if is_official { "library/".len() } else { 0 };
    prefix_len + path.len() <= PATH_BYTES_MAX && path.split('/').all(is_path_component)
}

fn is_host(host: &str) -> bool {
    let is_port = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit());
    let host = host.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(host, |it| it.0);
    if let Some(address) = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        return !address.is_empty()
            && address.chars().all(|it| it.is_ascii_hexdigit() || it == ':');
    }
    let is_alphanumeric = |it: char| it.is_ascii_alphanumeric();
    host.split('.').all(|label| {
        label.starts_with(is_alphanumeric)
            && label.ends_with(is_alphanumeric)
            && label.chars().all(|it| is_alphanumeric(it) || it == '-')
    })
}

fn is_path_component(component: &str) -> bool {
    let is_word = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    let is_separator = |it: &str| matches!(it, "." | "_" | "__") || it.chars().all(|it| it == '-');
    component.starts_with(is_word)
        && component.ends_with(is_word)
        && component.split(is_word).all(is_separator)
}

#[cfg(test)]
mod tests {
    use super::is_latest;

    #[test]
    fn only_valid_references_resolve_to_latest() {
        let digest = format!("sha256:{}", "0".repeat(64));
        let pinned_latest = format!("a:latest@{digest}");
        for image in [
            "nginx",
            "a:latest",
            "localhost:5000/a/b",
            "Registry/a",
            "[::1]:5000/a",
            "a__b--c.d",
            pinned_latest.as_str(),
        ] {
            assert!(is_latest(image), "{image}");
        }
        let (pinned, id, long) = (format!("a@{digest}"), "a".repeat(64), "x".repeat(250));
        for image in [
            "",
            "a:1",
            "SET_BY_PIPELINE",
            "${IMAGE}",
            "{{image}}:latest",
            "a b",
            "a//b",
            "a___b",
            "a:latest@sha256:0",
            pinned.as_str(),
            id.as_str(),
            long.as_str(),
        ] {
            assert!(!is_latest(image), "{image}");
        }
    }
}
