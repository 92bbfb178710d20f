//! The paths of the OCI distribution API.

use kactor_images::{Digest, ImageReference};

#[derive(Debug, PartialEq, Eq)]
pub enum Route {
    Version,
    Manifest(ImageReference),
    Blob(ImageReference, Digest),
    Tags(ImageReference),
    Referrers(ImageReference, Digest),
    NewUpload(ImageReference),
    Upload(ImageReference, u64),
}

impl Route {
    /// `registry` becomes a part of the image's name.
    pub fn parse(registry: &str, path: &str) -> Option<Self> {
        let path = path.strip_prefix("/v2/")?.trim_end_matches('/');
        if path.is_empty() {
            return Some(Self::Version);
        }
        let image = |name: &str| format!("{registry}/{name}").parse::<ImageReference>().ok();
        let (rest, last) = path.rsplit_once('/')?;
        Some(match rest.rsplit_once('/')? {
            (name, "manifests") => {
                let separator = if last.contains(':') { '@' } else { ':' };
                Self::Manifest(image(&format!("{name}{separator}{last}"))?)
            }
            (name, "tags") if last == "list" => Self::Tags(image(name)?),
            (name, "referrers") => Self::Referrers(image(name)?, last.parse().ok()?),
            (name, "blobs") if last == "uploads" => Self::NewUpload(image(name)?),
            (name, "blobs") => Self::Blob(image(name)?, last.parse().ok()?),
            (name, "uploads") => {
                Self::Upload(image(name.strip_suffix("/blobs")?)?, last.parse().ok()?)
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_paths_and_rejects_others() {
        let parse = |path: &str| Route::parse("localhost", path);
        let image = |name: &str| format!("localhost/{name}").parse::<ImageReference>().unwrap();
        let digest = Digest::of(b"");
        assert_eq!(parse("/v2/"), Some(Route::Version));
        assert_eq!(parse("/v2/a/blobs/manifests/1"), Some(Route::Manifest(image("a/blobs:1"))));
        assert_eq!(parse("/v2/a/blobs/uploads/"), Some(Route::NewUpload(image("a"))));
        assert_eq!(parse("/v2/a/blobs/uploads/7"), Some(Route::Upload(image("a"), 7)));
        assert_eq!(parse(&format!("/v2/a/blobs/{digest}")), Some(Route::Blob(image("a"), digest)));
        assert_eq!(parse("/v2/a/tags/list"), Some(Route::Tags(image("a"))));
        for path in [
            "/",
            "/v2/a",
            "/v2/../manifests/1",
            "/v2/a/blobs/..",
            "/v2/a/blobs/uploads/..",
            "/v2/a/tags/other",
        ] {
            assert_eq!(parse(path), None, "{path}");
        }
    }
}
