//! Builds images at run time from host files, such as the demo image from kactor's own executable.
//!
//! An image has one uncompressed layer with sorted entries and zero timestamps. Equal files therefore give an equal
//! digest, and a second `kactor up` finds the image already present.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use kactor_drivers::{Image, ImageConfig};
use tar::{EntryType, Header};

use crate::digest::{Digest, HashingStream};
use crate::elf;
use crate::error::{ImageError, IoContext};
use crate::manifest::{
    self, CONFIG_MEDIA_TYPE, ConfigBlob, Descriptor, ImageManifest, LAYER_MEDIA_TYPE,
    MANIFEST_MEDIA_TYPE,
};
use crate::reference::ImageReference;
use crate::rooted_dir::normalize_path;
use crate::store::ImageStore;

const TAR_BLOCK_BYTES: u64 = 512;

/// A file, directory or symlink in an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageEntry {
    /// Absolute path in the image.
    pub path: String,
    pub content: EntryContent,
    pub mode: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryContent {
    Dir,
    Bytes(Vec<u8>),
    /// A host file. Symlinks are followed.
    File(PathBuf),
    /// The first bytes of a host file: the loadable part of an ELF binary, without its debug sections.
    FilePrefix(PathBuf, u64),
    Symlink(String),
}

/// Builds a single-layer image and tags it as `name`.
pub fn image_from_files(
    store: &ImageStore,
    name: &str,
    entries: &[ImageEntry],
    config: &ImageConfig,
) -> Result<Image, ImageError> {
    let reference: ImageReference = name.parse()?;
    let (layer, size) = write_layer(store, entries)?;
    let config = ConfigBlob::from_image_config(config, vec![layer.clone()]);
    let config = manifest::serialize(&config);
    let (config_digest, config_size) = store.write_blob("the config", config.as_slice(), None)?;
    let describe = |media_type: &str, digest: Digest, size| Descriptor {
        media_type: media_type.to_owned(),
        digest,
        size,
        annotations: BTreeMap::new(),
        platform: None,
    };
    let manifest = ImageManifest {
        schema_version: 2,
        media_type: Some(MANIFEST_MEDIA_TYPE.to_owned()),
        config: describe(CONFIG_MEDIA_TYPE, config_digest, config_size),
        layers: vec![describe(LAYER_MEDIA_TYPE, layer, size)],
    };
    let bytes = manifest::serialize(&manifest);
    let (digest, _) = store.write_blob("the manifest", bytes.as_slice(), None)?;
    let mut images = store.register(&[(digest, vec![reference])])?;
    Ok(images.pop().expect("`register` returns one image per manifest"))
}

/// Writes a single-layer image as a `docker save` tarball, which every container runtime can import.
pub fn tarball_from_files(
    path: &Path,
    name: &str,
    entries: &[ImageEntry],
    config: &ImageConfig,
) -> Result<(), ImageError> {
    let context = || format!("writing {}", path.display());
    let reference: ImageReference = name.parse()?;
    let mut file = File::create(path).io_context(context)?;
    // Reserve a block for the layer's header, which is written once the length is known.
    file.write_all(&[0; TAR_BLOCK_BYTES as usize]).io_context(context)?;
    let (digest, len, mut file) =
        write_layer_tar(HashingStream::new(file), entries).io_context(context)?.finish();
    let padding = len.next_multiple_of(TAR_BLOCK_BYTES) - len;
    let mut entry_header = header(EntryType::Regular, 0o644, len);
    let result = (|| {
        file.write_all(&vec![0; padding as usize])?;
        file.seek(SeekFrom::Start(0))?;
        entry_header.set_path("layer.tar")?;
        entry_header.set_cksum();
        file.write_all(entry_header.as_bytes())?;
        file.seek(SeekFrom::End(0))?;
        let mut tar = tar::Builder::new(file);
        let config = manifest::serialize(&ConfigBlob::from_image_config(config, vec![digest]));
        let index = kactor_json::json!([{
            "Config": "config.json",
            "RepoTags": [reference.to_string()],
            "Layers": ["layer.tar"],
        }]);
        for (name, bytes) in
            [("config.json", config), ("manifest.json", index.to_string().into_bytes())]
        {
            let mut entry_header = header(EntryType::Regular, 0o644, bytes.len() as u64);
            tar.append_data(&mut entry_header, name, bytes.as_slice())?;
        }
        tar.into_inner()?.flush()
    })();
    result.io_context(context)
}

/// Returns entries for a binary at `/bin/<name>`, without debug sections, and for its shared libraries at their host
/// paths.
pub fn binary_entries(binary: &Path, name: &str) -> Result<Vec<ImageEntry>, ImageError> {
    let context = || format!("reading {}", binary.display());
    let bytes = std::fs::read(binary).io_context(context)?;
    let linkage = elf::linkage(&binary.display().to_string(), &bytes)?;
    let mut entries = vec![ImageEntry {
        path: format!("/bin/{name}"),
        content: EntryContent::FilePrefix(binary.to_owned(), linkage.loaded_bytes),
        mode: 0o755,
    }];
    for library in elf::libraries(binary)? {
        entries.push(ImageEntry {
            path: library.display().to_string(),
            content: EntryContent::File(library),
            mode: 0o755,
        });
    }
    entries.push(ImageEntry { path: "/tmp".to_owned(), content: EntryContent::Dir, mode: 0o1777 });
    Ok(entries)
}

fn write_layer(store: &ImageStore, entries: &[ImageEntry]) -> Result<(Digest, u64), ImageError> {
    let writer = BlobWriteAdapter { blob: store.begin_blob("the layer")?, has_failed: false };
    let writer =
        write_layer_tar(writer, entries).io_context(|| "writing the image's layer".to_owned())?;
    writer.blob.finish(None)
}

/// Writes the entries as a tar stream, sorted, with each directory before its contents.
fn write_layer_tar<W: Write>(out: W, entries: &[ImageEntry]) -> io::Result<W> {
    let mut sorted: BTreeMap<PathBuf, &ImageEntry> = BTreeMap::new();
    let mut dirs: BTreeSet<PathBuf> = BTreeSet::new();
    for entry in entries {
        let path = normalize_path(entry.path.as_bytes()).map_err(|it| {
            io::Error::other(ImageError::PathEscape {
                path: entry.path.clone(),
                reason: it.reason(),
            })
        })?;
        dirs.extend(path.ancestors().skip(1).map(Path::to_owned));
        sorted.insert(path, entry);
    }
    dirs.remove(Path::new(""));
    dirs.retain(|it| !sorted.contains_key(it));
    let mut tar = tar::Builder::new(out);
    for dir in &dirs {
        tar.append_data(&mut header(EntryType::Directory, 0o755, 0), dir, io::empty())?;
    }
    for (path, entry) in &sorted {
        append(&mut tar, path, entry)?;
    }
    tar.into_inner()
}

/// Adapts a `BlobWriter` to `Write`, wrapping its errors in I/O errors.
struct BlobWriteAdapter<'a> {
    blob: crate::store::BlobWriter<'a>,
    has_failed: bool,
}

impl Write for BlobWriteAdapter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.has_failed {
            return Err(io::Error::other("an earlier write failed"));
        }
        self.blob.write(bytes).map_err(|error| {
            self.has_failed = true;
            io::Error::other(error)
        })?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn append<W: Write>(tar: &mut tar::Builder<W>, path: &Path, entry: &ImageEntry) -> io::Result<()> {
    let file = |source: &Path| {
        File::open(source)
            .map_err(|it| io::Error::new(it.kind(), format!("{}: {it}", source.display())))
    };
    match &entry.content {
        EntryContent::Dir => {
            tar.append_data(&mut header(EntryType::Directory, entry.mode, 0), path, io::empty())
        }
        EntryContent::Bytes(bytes) => {
            let mut header = header(EntryType::Regular, entry.mode, bytes.len() as u64);
            tar.append_data(&mut header, path, bytes.as_slice())
        }
        EntryContent::File(source) => {
            let file = file(source)?;
            let len = file.metadata()?.len();
            tar.append_data(&mut header(EntryType::Regular, entry.mode, len), path, file.take(len))
        }
        EntryContent::FilePrefix(source, len) => {
            let file = file(source)?;
            tar.append_data(
                &mut header(EntryType::Regular, entry.mode, *len),
                path,
                file.take(*len),
            )
        }
        EntryContent::Symlink(target) => {
            tar.append_link(&mut header(EntryType::Symlink, 0o777, 0), path, target)
        }
    }
}

fn header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::ImageStoreLimits;

    fn hello(path: &str) -> ImageEntry {
        ImageEntry {
            path: path.to_owned(),
            content: EntryContent::Bytes(b"hello".to_vec()),
            mode: 0o644,
        }
    }

    #[test]
    fn same_files_in_any_order_give_same_image() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), ImageStoreLimits::default()).unwrap();
        let config = ImageConfig { cmd: vec!["/bin/x".to_owned()], ..ImageConfig::default() };
        let entries = [hello("/etc/a"), hello("/etc/b/c")];
        let first = image_from_files(&store, "kactor/demo:1", &entries, &config).unwrap();
        let swapped = [entries[1].clone(), entries[0].clone()];
        let second = image_from_files(&store, "kactor/demo:1", &swapped, &config).unwrap();
        assert_eq!(first, second);
        assert_eq!(first.tags, ["docker.io/kactor/demo:1"]);
        assert_eq!(first.config, config);
    }

    #[test]
    fn exported_tarball_imports_as_same_image() {
        let dir = tempfile::tempdir().unwrap();
        let store =
            ImageStore::open(&dir.path().join("images"), ImageStoreLimits::default()).unwrap();
        let labels = BTreeMap::from([("built-from".to_owned(), "a".to_owned())]);
        let config = ImageConfig { labels, user: "7:7".to_owned(), ..ImageConfig::default() };
        let entries = [hello("/etc/a"), hello("/etc/b/c")];
        let built = image_from_files(&store, "kactor/demo:1", &entries, &config).unwrap();
        let tarball = dir.path().join("demo.tar");
        tarball_from_files(&tarball, "localhost/kactor/demo:1", &entries, &config).unwrap();
        let other =
            ImageStore::open(&dir.path().join("others"), ImageStoreLimits::default()).unwrap();
        let imported = crate::archive::import(&other, &tarball).unwrap();
        assert_eq!(imported[0].id, built.id);
        assert_eq!(imported[0].config, config);
        assert_eq!(imported[0].tags, ["localhost/kactor/demo:1"]);
        let result = tarball_from_files(&tarball, "x", &[hello("/../a")], &config);
        assert!(matches!(result, Err(ImageError::PathEscape { .. })), "{result:?}");
    }

    #[test]
    fn rejects_path_that_escapes_root() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), ImageStoreLimits::default()).unwrap();
        let built = image_from_files(&store, "x", &[hello("/../a")], &ImageConfig::default());
        assert!(matches!(built, Err(ImageError::PathEscape { .. })), "{built:?}");
    }

    #[test]
    fn binary_entries_include_libraries_and_omit_debug_sections() {
        let exe = std::env::current_exe().unwrap();
        let entries = binary_entries(&exe, "me").unwrap();
        assert_eq!(entries[0].path, "/bin/me");
        assert!(entries.iter().any(|it| it.path.contains("libc.so")));
        let EntryContent::FilePrefix(_, prefix_len) = &entries[0].content else {
            panic!("{:?}", entries[0])
        };
        assert!(*prefix_len < std::fs::metadata(&exe).unwrap().len());
    }
}
