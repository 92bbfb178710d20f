//! How backups and standby copies tell which files and blocks of a live volume have changed.
//!
//! A file is *settled* if it cannot change after it was read without getting another change time. All others are read
//! again in each pass. The README of `node/local-volumes/restic` lists the ways in which a file changes unnoticed.

use std::path::Path;
use std::time::Duration;

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

/// Longer than a tick of the clock that the kernel uses for file times.
pub const FILE_CLOCK_TICK: Duration = Duration::from_millis(20);
/// Covers times in whole seconds, and direct writes in flight, for which no system call waits.
pub const SETTLE_TIME: Duration = Duration::from_secs(3);
/// A time this far in the future dates from when the clock was wrong.
const FUTURE: Duration = Duration::from_secs(3600);
/// tmpfs and ramfs, on which a write through a memory map need not update any time.
const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58F6];

/// Since the Unix epoch.
pub type Nanos = i128;
pub type Fingerprint = [u8; 16];

/// `synced_at` is when the file's pages were last made clean. Only then does a write through a memory map show.
pub fn is_settled(changed_at: Nanos, synced_at: Option<Nanos>, now: Nanos) -> bool {
    let [settle_time, future] = [SETTLE_TIME, FUTURE].map(|it| it.as_nanos() as Nanos);
    synced_at.is_some_and(|it| changed_at < it.min(now) - settle_time || changed_at > now + future)
}

/// No file settles on any other file system.
pub fn is_on_disk(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(|it| !MEMORY_FILE_SYSTEMS.contains(&(it.f_type as u32)))
}

/// AES-GCM's tag is much quicker than SHA-256. No tenant sees the key or a tag, so none can find a collision, and the
/// nonce can be fixed.
pub struct Fingerprinter {
    key: LessSafeKey,
    buffer: Vec<u8>,
}

impl Fingerprinter {
    /// The key must be random.
    pub fn new(key: [u8; 16]) -> Self {
        let key = UnboundKey::new(&AES_128_GCM, &key).expect("the key has 16 bytes");
        Self { key: LessSafeKey::new(key), buffer: Vec::new() }
    }

    pub fn of(&mut self, data: &[u8]) -> Fingerprint {
        // ring's fast code is for the message, and not for associated data.
        self.buffer.clear();
        self.buffer.extend_from_slice(data);
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut self.buffer);
        let mut fingerprint = [0; 16];
        fingerprint.copy_from_slice(tag.expect("a block is not too long").as_ref());
        fingerprint
    }
}
