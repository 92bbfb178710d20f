//! The Internet checksum (RFC 1071).

/// The sum of data that includes its correct checksum.
pub(crate) const VALID: u16 = 0xffff;

/// Returns the one's complement sum of the big-endian 16-bit words.
pub(crate) fn sum(bytes: &[u8]) -> u16 {
    // Neither the size of the words nor their byte order matters, if the result is folded and swapped.
    let (words, rest) = bytes.as_chunks::<8>();
    let mut total =
        u128::from(rest.iter().rev().fold(0_u64, |all, it| (all << 8) | u64::from(*it)));
    for word in words {
        total += u128::from(u64::from_le_bytes(*word));
    }
    let mut total = (total >> 32) as u64 + u64::from(total as u32);
    while total > 0xffff {
        total = (total & 0xffff) + (total >> 16);
    }
    (total as u16).swap_bytes()
}

pub(crate) fn add(a: u16, b: u16) -> u16 {
    let (total, has_carry) = a.overflowing_add(b);
    total + u16::from(has_carry)
}

/// Writes the checksum of `bytes` at `field`, which must hold the sum of the pseudo header, or zero if there is none.
pub(crate) fn complete(bytes: &mut [u8], field: usize) {
    let checksum = match !sum(bytes) {
        0 => 0xffff, // The same number. To UDP, zero means that there is no checksum.
        other => other,
    };
    bytes[field..field + 2].copy_from_slice(&checksum.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn known_sums() {
        assert_eq!(sum(b"\x00\x01\xf2\x03\xf4\xf5\xf6\xf7"), 0xddf2);
        assert_eq!([sum(&[]), sum(&[1]), sum(&[0xff; 65_536])], [0, 0x100, 0xffff]);
        let mut bytes = [0xff, 0xff, 0, 0];
        complete(&mut bytes, 2);
        assert_eq!(bytes, [0xff; 4]);
    }

    proptest! {
        #[test]
        fn equals_the_sum_of_single_words(bytes in vec(any::<u8>(), 0..200)) {
            let words = bytes.chunks(2).map(|it| u16::from_be_bytes([it[0], *it.get(1).unwrap_or(&0)]));
            assert_eq!(sum(&bytes), words.fold(0, add));
        }
    }
}
