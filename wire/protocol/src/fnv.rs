//! The FNV-1a hash, in 32 and 64 bits. It does not resist deliberate collisions.
//!
//! Unlike the standard library's hashers, it is the same on every host and in every release. Its values are stored in
//! the names of objects, network interfaces and namespaces and in quota project IDs, so they must never change.

/// The 64-bit hash of no bytes.
pub const OFFSET_BASIS_64: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME_64: u64 = 0x0100_0000_01b3;
const OFFSET_BASIS_32: u32 = 0x811c_9dc5;
const PRIME_32: u32 = 0x0100_0193;

pub fn hash_32(bytes: &[u8]) -> u32 {
    bytes
        .iter()
        .fold(OFFSET_BASIS_32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(PRIME_32))
}

pub fn hash_64(bytes: &[u8]) -> u64 {
    extend_64(OFFSET_BASIS_64, bytes)
}

/// Continues the hash `previous` with more bytes.
pub fn extend_64(previous: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(previous, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME_64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_published_test_vectors() {
        assert_eq!((hash_32(b""), hash_64(b"")), (0x811c_9dc5, 0xcbf2_9ce4_8422_2325));
        assert_eq!((hash_32(b"a"), hash_64(b"a")), (0xe40c_292c, 0xaf63_dc4c_8601_ec8c));
        assert_eq!((hash_32(b"foobar"), hash_64(b"foobar")), (0xbf9c_f968, 0x8594_4171_f739_67e8));
    }

    #[test]
    fn extending_a_hash_equals_hashing_the_concatenation() {
        assert_eq!(extend_64(hash_64(b"foo"), b"bar"), hash_64(b"foobar"));
    }
}
