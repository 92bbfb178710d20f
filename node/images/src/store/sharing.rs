//! Decides which content of the store another host may read, for `--embedded-registry`.
//!
//! A digest is no secret, and any registry can name any digest in a manifest. So a layer goes only to a pull from the
//! repository that it came from, unless it is public. A whole image goes only to a pull that presents a grant: the hash
//! of credentials that the image's registry has accepted. `grants/<manifest>` has one on each line, and a damaged line
//! matches nothing.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use kactor_drivers::RegistryAuth;
use kactor_drivers::image::{Offer, SharedFile};
use kactor_runtime::env::durable::{self, FileAccess};
use parking_lot::Mutex;

use super::{ImageStore, ResolvedImage, downloads};
use crate::digest::Digest;
use crate::error::{ImageError, IoContext};
use crate::pull_records::PullCredentials;
use crate::reference::ImageReference;

pub(super) const DIR: &str = "grants";
/// For each image. The oldest is dropped first.
const GRANTS_MAX: usize = 100;
/// Each reader takes one of the streams that `kubectl exec` and `logs` need too.
const READERS_MAX: usize = 96;

/// Proves that a pull from `repository` has these credentials.
pub(crate) fn grant(repository: &str, auth: &RegistryAuth) -> Digest {
    Digest::of(format!("{repository}\0{}", PullCredentials::hash(auth)).as_bytes())
}

/// Where a layer that this host needs is coming from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LayerSource {
    Undecided,
    OtherHost,
    Registry,
}

/// A layer that a pull is getting. It ends when it is dropped.
pub(crate) struct Arrival {
    repository: String,
    digest: Digest,
    source: Mutex<LayerSource>,
    lifetime: Arc<()>,
}

impl Arrival {
    pub fn set_source(&self, source: LayerSource) {
        *self.source.lock() = source;
    }
}

#[derive(Default)]
pub(super) struct Arrivals(Mutex<Vec<Weak<Arrival>>>);

fn has_blob(image: &ResolvedImage, digest: &Digest) -> bool {
    let mut blobs = image.manifest.layers.iter().chain([&image.manifest.config]);
    *digest == image.manifest_digest || blobs.any(|it| it.digest == *digest)
}

impl ImageStore {
    /// Offers an imported image's manifest, or its blob with this digest.
    pub fn offer_imported(
        &self,
        reference: &str,
        digest: Option<&Digest>,
    ) -> Result<Offer, ImageError> {
        let Some(image) = self.find(reference)? else { return Ok(Offer::Nothing) };
        if self.lock().digests.values().any(|it| *it == image.manifest_digest) {
            return Ok(Offer::Nothing);
        }
        let digest = digest.unwrap_or(&image.manifest_digest);
        self.offer_blob_if(has_blob(&image, digest), digest)
    }

    /// Offers the manifest or index that the registry gave for `reference`, or that image's blob with this digest.
    pub fn offer_pulled(
        &self,
        reference: &ImageReference,
        digest: Option<&Digest>,
        grant: &Digest,
    ) -> Result<Offer, ImageError> {
        let Some(image) = self.find(&reference.to_string())? else { return Ok(Offer::Nothing) };
        let (repository, manifest) = (reference.name(), &image.manifest_digest);
        if !self.grants(manifest).contains(grant) && !self.is_public(&repository, manifest) {
            return Ok(Offer::Nothing);
        }
        let mut roots = self.pulled_images().into_iter();
        let root = roots.find(|it| {
            (&it.repository, &it.manifest) == (&repository, manifest)
                && reference.digest.as_ref().is_none_or(|pinned| *pinned == it.root)
        });
        let Some(PulledImage { root, .. }) = root else { return Ok(Offer::Nothing) };
        let digest = digest.unwrap_or(&root);
        self.offer_blob_if(*digest == root || has_blob(&image, digest), digest)
    }

    /// Answers a host whose pull from `repository` needs this layer.
    pub fn offer_layer(&self, repository: &str, digest: &Digest) -> Result<Offer, ImageError> {
        // First, because a download that ends meanwhile is then found in the store. A download from another repository
        // is not offered, because a tenant's slow registry would hold up everybody who needs the layer.
        let arrivals = Vec::from_iter(self.arrivals.0.lock().iter().filter_map(Weak::upgrade));
        let arrival =
            arrivals.iter().find(|it| it.repository == repository && it.digest == *digest);
        if let Some(arrival) = arrival {
            let path = self.root.join(downloads::DIR).join(digest.hex());
            let source = *arrival.source.lock();
            match source {
                LayerSource::Undecided => return Ok(Offer::Undecided),
                LayerSource::OtherHost => {}
                LayerSource::Registry => {
                    // Without a file, the download is just beginning or ending.
                    let offer = self.open_for_reader(&path, Arc::downgrade(&arrival.lifetime))?;
                    return Ok(offer.unwrap_or(Offer::Undecided));
                }
            }
        }
        let is_source = |it: &PulledImage| {
            (it.repository == repository || self.is_public(&it.repository, &it.manifest))
                && self.resolve(&it.manifest).is_ok_and(|it| has_blob(&it, digest))
        };
        let is_offered = self.has_blob(digest)
            && (self.is_being_pulled(repository, digest)
                || self.pulled_images().iter().any(is_source));
        self.offer_blob_if(is_offered, digest)
    }

    fn offer_blob_if(&self, is_allowed: bool, digest: &Digest) -> Result<Offer, ImageError> {
        let offer = if is_allowed {
            self.open_for_reader(&self.blob_path(digest), Weak::new())?
        } else {
            None
        };
        Ok(offer.unwrap_or(Offer::Nothing))
    }

    /// Returns `None` if there is no such file.
    fn open_for_reader(
        &self,
        path: &Path,
        download: Weak<()>,
    ) -> Result<Option<Offer>, ImageError> {
        let reader = self.readers.clone();
        if Arc::strong_count(&reader) > READERS_MAX + 1 {
            return Ok(Some(Offer::Nothing));
        }
        match File::open(path) {
            Ok(file) => Ok(Some(Offer::File(SharedFile { file, download, reader }))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ImageError::io(format!("opening {}", path.display()), error)),
        }
    }

    /// The caller holds `lock_download`.
    pub(crate) fn expect_layer(&self, repository: &str, digest: &Digest) -> Arc<Arrival> {
        let arrival = Arc::new(Arrival {
            repository: repository.to_owned(),
            digest: digest.clone(),
            source: Mutex::new(LayerSource::Undecided),
            lifetime: Arc::default(),
        });
        let mut arrivals = self.arrivals.0.lock();
        arrivals.retain(|it| it.strong_count() > 0);
        arrivals.push(Arc::downgrade(&arrival));
        arrival
    }

    pub(crate) fn add_grant(&self, manifest: &Digest, grant: Digest) -> Result<(), ImageError> {
        let _index = self.lock(); // Pulls of one image can end at the same time.
        let mut grants = self.grants(manifest);
        if grants.contains(&grant) {
            return Ok(());
        }
        grants.push(grant);
        let newest = &grants[grants.len().saturating_sub(GRANTS_MAX)..];
        let text = String::from_iter(newest.iter().flat_map(|it| [it.as_str(), "\n"]));
        let path = self.grants_path(manifest);
        durable::replace(&path, text.as_bytes(), FileAccess::Owner)
            .io_context(|| format!("writing {}", path.display()))
    }

    fn grants_path(&self, manifest: &Digest) -> PathBuf {
        self.root.join(DIR).join(manifest.hex())
    }

    fn grants(&self, manifest: &Digest) -> Vec<Digest> {
        let text = fs::read_to_string(self.grants_path(manifest)).unwrap_or_default();
        text.lines().filter_map(|it| it.parse().ok()).collect()
    }

    fn is_public(&self, repository: &str, manifest: &Digest) -> bool {
        self.grants(manifest).contains(&grant(repository, &RegistryAuth::Anonymous))
    }

    fn pulled_images(&self) -> Vec<PulledImage> {
        let describe = |(name, manifest): (&String, &Digest)| {
            let (repository, root) = name.split_once('@')?;
            let (repository, manifest) = (repository.to_owned(), manifest.clone());
            Some(PulledImage { repository, root: root.parse().ok()?, manifest })
        };
        self.lock().digests.iter().filter_map(describe).collect()
    }
}

struct PulledImage {
    repository: String,
    /// What the registry resolved the name to: the manifest, or an index that lists it.
    root: Digest,
    manifest: Digest,
}

#[cfg(test)]
mod tests {
    use kactor_drivers::ImageConfig;

    use super::*;
    use crate::ImageStoreLimits;
    use crate::build::{EntryContent, ImageEntry, image_from_files};

    fn password(password: &str) -> RegistryAuth {
        RegistryAuth::Basic { username: "u".to_owned(), password: password.to_owned() }
    }

    /// Adds `r.io/NAME:1` with a layer of its own.
    fn add_pulled(store: &ImageStore, name: &str, auth: &RegistryAuth) -> ResolvedImage {
        let reference: ImageReference = format!("r.io/{name}:1").parse().unwrap();
        let content = EntryContent::Bytes(name.into());
        let entry = ImageEntry { path: "/a".to_owned(), content, mode: 0o644 };
        image_from_files(store, &reference.to_string(), &[entry], &ImageConfig::default()).unwrap();
        let image = store.find(&reference.to_string()).unwrap().unwrap();
        let manifest = &image.manifest_digest;
        store.register(&[(manifest.clone(), vec![reference.with_digest(manifest)])]).unwrap();
        store.add_grant(manifest, grant(&reference.name(), auth)).unwrap();
        image
    }

    fn new_store() -> (tempfile::TempDir, ImageStore) {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), ImageStoreLimits::default()).unwrap();
        (dir, store)
    }

    #[test]
    fn private_layer_goes_only_to_its_own_repository() {
        let (_dir, store) = new_store();
        let private = add_pulled(&store, "private", &password("p"));
        let public = add_pulled(&store, "public", &RegistryAuth::Anonymous);
        for (repository, image, expected) in [
            ("r.io/private", &private, true),
            ("r.io/public", &private, false),
            ("tenant.io/private", &private, false),
            ("tenant.io/app", &public, true),
        ] {
            let offer = store.offer_layer(repository, &image.manifest.layers[0].digest).unwrap();
            assert_eq!(matches!(offer, Offer::File(_)), expected, "{repository}");
        }
    }

    #[test]
    fn private_image_needs_credentials_that_its_registry_accepted() {
        let (_dir, store) = new_store();
        let private = add_pulled(&store, "private", &password("p"));
        add_pulled(&store, "public", &RegistryAuth::Anonymous);
        let layer = Some(&private.manifest.layers[0].digest);
        let is_shared = |name: &str, digest, auth: RegistryAuth| {
            let reference: ImageReference = format!("r.io/{name}:1").parse().unwrap();
            let grant = grant(&reference.name(), &auth);
            matches!(store.offer_pulled(&reference, digest, &grant).unwrap(), Offer::File(_))
        };
        for (name, digest, auth, expected) in [
            ("private", None, password("p"), true),
            ("private", layer, password("p"), true),
            ("private", None, password("wrong"), false),
            ("private", layer, RegistryAuth::Anonymous, false),
            ("public", None, password("any"), true),
            ("public", layer, RegistryAuth::Anonymous, false),
        ] {
            assert_eq!(is_shared(name, digest, auth), expected, "{name} {digest:?}");
        }
        fs::write(store.grants_path(&private.manifest_digest), b"sha256:\xff").unwrap();
        assert!(!is_shared("private", None, password("p")));
    }

    #[test]
    fn download_is_offered_only_while_it_comes_from_the_same_repository() {
        let (_dir, store) = new_store();
        let digest = Digest::of(b"layer");
        let offer = |repository| store.offer_layer(repository, &digest).unwrap();
        let arrival = store.expect_layer("r.io/a", &digest);
        assert!(matches!(offer("r.io/a"), Offer::Undecided));
        arrival.set_source(LayerSource::OtherHost);
        assert!(matches!(offer("r.io/a"), Offer::Nothing));
        arrival.set_source(LayerSource::Registry);
        assert!(matches!(offer("r.io/b"), Offer::Nothing));
        fs::write(store.root.join(downloads::DIR).join(digest.hex()), "la").unwrap();
        let Offer::File(SharedFile { download, .. }) = offer("r.io/a") else {
            panic!("not offered")
        };
        assert_eq!(download.strong_count(), 1);
        drop(arrival);
        assert_eq!(download.strong_count(), 0);
        assert!(matches!(offer("r.io/a"), Offer::Nothing));
    }

    #[test]
    fn readers_are_limited() {
        let (_dir, store) = new_store();
        let image = add_pulled(&store, "a", &RegistryAuth::Anonymous);
        let offer = || store.offer_layer("r.io/a", &image.manifest.layers[0].digest).unwrap();
        let mut offers = Vec::from_iter((0..=READERS_MAX).map(|_| offer()));
        assert!(matches!(offers[READERS_MAX - 1..], [Offer::File(_), Offer::Nothing]));
        offers.remove(0);
        assert!(matches!(offer(), Offer::File(_)));
    }

    #[test]
    fn grants_keep_their_format_and_go_with_their_image() {
        let (_dir, store) = new_store();
        let manifest = add_pulled(&store, "private", &password("p")).manifest_digest;
        let path = store.grants_path(&manifest);
        assert_eq!(fs::read_to_string(&path).unwrap(), include_str!("grants.1.txt"));
        store.remove("r.io/private:1", &|_| 0).unwrap();
        assert!(!path.exists());
    }
}
