//! Builds the files of a projected volume from API objects.
//!
//! Upstream: kubelet pkg/volume/{configmap,secret,downwardapi,projected}. Keys become file names, `items` select and
//! rename them, a missing object is an error unless it is optional, and later sources override earlier ones.

use std::collections::BTreeMap;

use crate::certificate_sources::CertificateFiles;
use crate::volume_spec::{DownwardFile, KeyToPath, Projection};

/// Maximum total size of one volume's files. A ConfigMap or Secret holds at most 1 MiB, so this is generous.
pub const VOLUME_BYTES_MAX: usize = 16 << 20;
/// Limit for the files of all volumes of a pod, which are in memory at the same time.
pub const POD_BYTES_MAX: usize = 64 << 20;
/// The overhead that a file, and each directory in its path, counts against `POD_BYTES_MAX`, because empty ones also
/// cost space and time.
const FILE_OVERHEAD_BYTES: usize = 512;
const DIR_OVERHEAD_BYTES: usize = 4096;

/// Tracks how much of `POD_BYTES_MAX` the volumes of one pod have used.
#[derive(Debug, Default)]
pub struct PodSizeLimiter {
    used: usize,
}

/// Collects one volume's files. Limits are checked before each copy, since one key can be selected any number of times.
struct PayloadBuilder<'a> {
    files: VolumePayload,
    bytes: usize,
    size_limiter: &'a mut PodSizeLimiter,
}

/// A file of a volume: its content, its mode bits, and its owner unless that is root.
#[derive(Clone, PartialEq, Eq)]
pub struct PayloadFile {
    pub content: Vec<u8>,
    pub mode: u32,
    pub user: Option<u32>,
}

/// The content may be a Secret or a private key, and must not reach a log.
impl std::fmt::Debug for PayloadFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PayloadFile")
            .field("mode", &self.mode)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// The user and group that may read a pod's tokens and certificates, if its spec sets them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TokenOwner {
    /// The UID that all of the pod's containers run as.
    pub user: Option<u32>,
    /// The pod's fsGroup.
    pub group: Option<u32>,
}

pub type VolumePayload = BTreeMap<String, PayloadFile>;

/// The prefetched values that projections can resolve to.
pub trait ProjectionResolver {
    /// `data` and `binaryData` of a ConfigMap; `None` if it does not exist.
    fn config_map(&self, name: &str) -> Option<&BTreeMap<String, Vec<u8>>>;
    /// A Secret's data, decoded; `None` if it does not exist.
    fn secret(&self, name: &str) -> Option<&BTreeMap<String, Vec<u8>>>;
    /// A value of the downward API; `None` if there is no such field.
    fn downward(&self, file: &DownwardFile) -> Option<String>;
    /// A token for this audience; `None` if none has been issued yet.
    fn token(&self, audience: Option<&str>, expiration_seconds: u64) -> Option<String>;
    /// The owner to which token files are restricted. With neither a user nor a group, they get the volume's mode.
    fn token_owner(&self) -> TokenOwner;
}

/// Why a volume's files cannot be built yet. The pod waits in `ContainerCreating`, and the mount is retried.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContentError {
    #[error("configmap \"{0}\" not found")]
    ConfigMapNotFound(String),
    #[error("secret \"{0}\" not found")]
    SecretNotFound(String),
    #[error("configmap references non-existent config key: {0}")]
    ConfigMapKeyNotFound(String),
    #[error("references non-existent secret key: {0}")]
    SecretKeyNotFound(String),
    #[error("{0}: unsupported downward API field")]
    UnsupportedField(String),
    #[error("no service account token yet for audience {0:?}")]
    NoToken(Option<String>),
    #[error("no certificate yet for {0:?}")]
    NoCertificate(String),
    #[error("path {0:?} must be relative, without \"..\", and not begin with \"..\"")]
    InvalidPath(String),
    #[error("the volume's files take more than {VOLUME_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the files of the pod's volumes take more than {POD_BYTES_MAX} bytes in total")]
    PodTooLarge,
}

/// Builds all files of a projected volume.
pub fn build_payload(
    sources: &[Projection],
    default_mode: u32,
    objects: &dyn ProjectionResolver,
    certificates: &CertificateFiles,
    size_limiter: &mut PodSizeLimiter,
) -> Result<VolumePayload, ContentError> {
    let mut builder = PayloadBuilder { files: VolumePayload::new(), bytes: 0, size_limiter };
    let add_certificate = |builder: &mut PayloadBuilder<'_>,
                           path: &str|
     -> Result<(), ContentError> {
        let pem =
            certificates.get(path).ok_or_else(|| ContentError::NoCertificate(path.to_owned()))?;
        add_private_file(builder, path, pem, default_mode, objects.token_owner())
    };
    for source in sources {
        match source {
            Projection::ConfigMap { name, items, optional } => match objects.config_map(name) {
                Some(entries) => {
                    let missing = add_selected_keys(entries, items, default_mode, &mut builder)?;
                    if let (Some(key), false) = (missing, *optional) {
                        return Err(ContentError::ConfigMapKeyNotFound(key));
                    }
                }
                None if *optional => {}
                None => return Err(ContentError::ConfigMapNotFound(name.clone())),
            },
            Projection::Secret { name, items, optional } => match objects.secret(name) {
                Some(entries) => {
                    let missing = add_selected_keys(entries, items, default_mode, &mut builder)?;
                    if let (Some(key), false) = (missing, *optional) {
                        return Err(ContentError::SecretKeyNotFound(key));
                    }
                }
                None if *optional => {}
                None => return Err(ContentError::SecretNotFound(name.clone())),
            },
            Projection::DownwardApi { items } => {
                for item in items {
                    let text = objects
                        .downward(item)
                        .ok_or_else(|| ContentError::UnsupportedField(item.path.clone()))?;
                    add_file(
                        &mut builder,
                        &item.path,
                        text.as_bytes(),
                        item.mode.unwrap_or(default_mode),
                    )?;
                }
            }
            Projection::ServiceAccountToken { audience, expiration_seconds, path } => {
                let token = objects.token(audience.as_deref(), *expiration_seconds);
                let token = token.ok_or_else(|| ContentError::NoToken(audience.clone()))?;
                add_private_file(&mut builder, path, &token, default_mode, objects.token_owner())?;
            }
            Projection::TrustBundle(it) => add_certificate(&mut builder, &it.path)?,
            Projection::PodCertificate(it) => {
                for path in it.paths() {
                    add_certificate(&mut builder, path)?;
                }
            }
        }
    }
    Ok(builder.files)
}

/// Adds a file that only `owner` may read, if the pod has one.
fn add_private_file(
    builder: &mut PayloadBuilder<'_>,
    path: &str,
    content: &str,
    default_mode: u32,
    owner: TokenOwner,
) -> Result<(), ContentError> {
    // `payload::write` adds the group's permission bits later.
    let mode = if owner == TokenOwner::default() { default_mode } else { 0o600 };
    add_file(builder, path, content.as_bytes(), mode)?;
    if let Some(file) = builder.files.get_mut(path) {
        file.user = owner.user;
    }
    Ok(())
}

/// Adds all entries, or those that `items` select. Returns the first missing key.
fn add_selected_keys(
    entries: &BTreeMap<String, Vec<u8>>,
    items: &[KeyToPath],
    default_mode: u32,
    builder: &mut PayloadBuilder<'_>,
) -> Result<Option<String>, ContentError> {
    if items.is_empty() {
        for (key, bytes) in entries {
            add_file(builder, key, bytes, default_mode)?;
        }
    }
    let mut missing = None;
    for item in items {
        match entries.get(&item.key) {
            Some(bytes) => add_file(builder, &item.path, bytes, item.mode.unwrap_or(default_mode))?,
            None => missing = missing.or_else(|| Some(item.key.clone())),
        }
    }
    Ok(missing)
}

fn add_file(
    builder: &mut PayloadBuilder<'_>,
    path: &str,
    content: &[u8],
    mode: u32,
) -> Result<(), ContentError> {
    let is_valid = !path.is_empty()
        && !path.starts_with('/')
        && !path.starts_with("..")
        && path.split('/').all(|part| part != ".." && part != "." && !part.is_empty());
    if !is_valid {
        return Err(ContentError::InvalidPath(path.to_owned()));
    }
    let replaced = builder.files.get(path).map_or(0, |it| it.content.len());
    builder.bytes = builder.bytes - replaced + content.len();
    if builder.bytes > VOLUME_BYTES_MAX {
        return Err(ContentError::TooLarge);
    }
    let overhead = FILE_OVERHEAD_BYTES + path.matches('/').count() * DIR_OVERHEAD_BYTES;
    builder.size_limiter.used += content.len() + path.len() + overhead;
    if builder.size_limiter.used > POD_BYTES_MAX {
        return Err(ContentError::PodTooLarge);
    }
    builder
        .files
        .insert(path.to_owned(), PayloadFile { content: content.to_vec(), mode, user: None });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct FakeResolver {
        config: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
        owner: TokenOwner,
    }

    impl ProjectionResolver for FakeResolver {
        fn config_map(&self, name: &str) -> Option<&BTreeMap<String, Vec<u8>>> {
            self.config.get(name)
        }
        fn secret(&self, _: &str) -> Option<&BTreeMap<String, Vec<u8>>> {
            None
        }
        fn downward(&self, file: &DownwardFile) -> Option<String> {
            let path = &file.field_ref.as_ref()?.field_path;
            (path == "metadata.name").then(|| "web".to_owned())
        }
        fn token(&self, audience: Option<&str>, _: u64) -> Option<String> {
            audience.is_none().then(|| "jwt".to_owned())
        }
        fn token_owner(&self) -> TokenOwner {
            self.owner
        }
    }

    fn resolver() -> FakeResolver {
        let entries =
            BTreeMap::from([("a".to_owned(), b"1".to_vec()), ("b".to_owned(), b"2".to_vec())]);
        let config = BTreeMap::from([("cm".to_owned(), entries)]);
        FakeResolver { config, ..FakeResolver::default() }
    }

    fn config(items: &[(&str, &str)], optional: bool) -> Projection {
        let item = |(key, path): &(&str, &str)| KeyToPath {
            key: (*key).to_owned(),
            path: (*path).to_owned(),
            mode: None,
        };
        Projection::ConfigMap {
            name: "cm".to_owned(),
            items: items.iter().map(item).collect(),
            optional,
        }
    }

    fn file_names(sources: &[Projection]) -> Result<Vec<String>, ContentError> {
        build_payload(
            sources,
            0o644,
            &resolver(),
            &CertificateFiles::new(),
            &mut PodSizeLimiter::default(),
        )
        .map(|it| it.into_keys().collect())
    }

    #[test]
    fn keys_become_files_and_items_rename() {
        assert_eq!(file_names(&[config(&[], false)]).unwrap(), ["a", "b"]);
        assert_eq!(file_names(&[config(&[("b", "x/y")], false)]).unwrap(), ["x/y"]);
    }

    #[test]
    fn missing_object_or_key_fails_unless_optional() {
        let error = file_names(&[config(&[("z", "z")], false)]).unwrap_err();
        assert_eq!(error.to_string(), "configmap references non-existent config key: z");
        assert!(file_names(&[config(&[("z", "z")], true)]).unwrap().is_empty());
        let secret =
            |optional| Projection::Secret { name: "s".to_owned(), items: vec![], optional };
        assert_eq!(
            file_names(&[secret(false)]).unwrap_err(),
            ContentError::SecretNotFound("s".to_owned())
        );
        assert!(file_names(&[secret(true)]).unwrap().is_empty());
    }

    #[test]
    fn rejects_paths_that_escape_volume() {
        for path in ["/etc/passwd", "../x", "a/../../b", "a//b", "", "..data", "a/."] {
            let error = file_names(&[config(&[("a", path)], false)]).unwrap_err();
            assert_eq!(error, ContentError::InvalidPath(path.to_owned()));
        }
    }

    #[test]
    fn projects_tokens_and_downward_fields() {
        let token = Projection::ServiceAccountToken {
            audience: None,
            expiration_seconds: 1,
            path: "token".to_owned(),
        };
        let field = |path: &str| Projection::DownwardApi {
            items: vec![DownwardFile {
                path: "n".to_owned(),
                mode: Some(0o600),
                field_ref: Some(crate::volume_spec::FieldRef {
                    api_version: None,
                    field_path: path.to_owned(),
                }),
                resource_field_ref: None,
            }],
        };
        let payload = build_payload(
            &[token, field("metadata.name")],
            0o644,
            &resolver(),
            &CertificateFiles::new(),
            &mut PodSizeLimiter::default(),
        )
        .unwrap();
        assert_eq!(
            payload["token"],
            PayloadFile { content: b"jwt".to_vec(), mode: 0o644, user: None }
        );
        assert_eq!(payload["n"], PayloadFile { content: b"web".to_vec(), mode: 0o600, user: None });
        assert!(matches!(
            build_payload(
                &[field("metadata.unknown")],
                0,
                &resolver(),
                &CertificateFiles::new(),
                &mut PodSizeLimiter::default()
            ),
            Err(ContentError::UnsupportedField(_))
        ));
    }

    #[test]
    fn restricts_tokens_to_pod_user_and_group() {
        let token = Projection::ServiceAccountToken {
            audience: None,
            expiration_seconds: 1,
            path: "token".to_owned(),
        };
        let sources = [token, config(&[("a", "a")], false)];
        for (user, group, expected) in [
            (None, None, (0o644, None)),
            (Some(1000), None, (0o600, Some(1000))),
            (None, Some(2000), (0o600, None)),
            (Some(1000), Some(2000), (0o600, Some(1000))),
        ] {
            let with_owner = FakeResolver { owner: TokenOwner { user, group }, ..resolver() };
            let payload = build_payload(
                &sources,
                0o644,
                &with_owner,
                &CertificateFiles::new(),
                &mut PodSizeLimiter::default(),
            )
            .unwrap();
            assert_eq!((payload["token"].mode, payload["token"].user), expected);
            assert_eq!(
                (payload["a"].mode, payload["a"].user),
                (0o644, None),
                "only tokens are restricted"
            );
        }
    }

    #[test]
    fn limits_payload_size_per_volume_and_pod() {
        let mut objects = resolver();
        objects.config.get_mut("cm").unwrap().insert("big".to_owned(), vec![0; 1 << 20]);
        let copies = |key: &str, n: usize, dirs: &str| -> Vec<Projection> {
            (0..n).map(|it| config(&[(key, format!("{dirs}{it}").as_str())], false)).collect()
        };
        let error = |sources: &[Projection], size_limiter: &mut PodSizeLimiter| {
            build_payload(sources, 0o644, &objects, &CertificateFiles::new(), size_limiter).err()
        };
        let many = copies("big", 20_000, "");
        assert_eq!(error(&many, &mut PodSizeLimiter::default()), Some(ContentError::TooLarge));
        let deep = copies("a", 20, &"d/".repeat(2000));
        assert_eq!(error(&deep, &mut PodSizeLimiter::default()), Some(ContentError::PodTooLarge));
        let mut size_limiter = PodSizeLimiter::default();
        let errors = [(); 5].map(|()| error(&many[..15], &mut size_limiter));
        assert_eq!(errors, [None, None, None, None, Some(ContentError::PodTooLarge)]);
    }
}
