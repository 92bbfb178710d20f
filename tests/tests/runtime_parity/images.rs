//! Builds image layers for these tests, and compares how the runtimes read unusual images.

use kactor_tests::harness::busybox;

mod comparison;

pub struct Layer(tar::Builder<Vec<u8>>);

impl Layer {
    pub fn empty() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    pub fn file(mut self, path: &str, content: impl AsRef<[u8]>) -> Self {
        busybox::append_file(&mut self.0, path.trim_start_matches('/'), content.as_ref(), 0o755);
        self
    }

    pub fn link(mut self, path: &str, target: &str) -> Self {
        self.0.append_link(&mut header(tar::EntryType::Symlink, 0o777, 0), path, target).unwrap();
        self
    }

    pub fn dir(mut self, path: &str, mode: u32, owner: u64) -> Self {
        let mut header = header(tar::EntryType::Directory, mode, owner);
        self.0.append_data(&mut header, path, std::io::empty()).unwrap();
        self
    }

    pub fn finish(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }
}

fn header(kind: tar::EntryType, mode: u32, owner: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode(mode);
    header.set_uid(owner);
    header.set_gid(owner);
    header
}
