//! The UDP datagram with which two hosts test a path. It travels between the gateway addresses of their pod CIDRs, so
//! the network treats it like a pod's packet.

use super::PathKind;

pub const PORT: u16 = 8474;
/// The size of the IPv4 and UDP headers.
pub const HEADER_BYTES: usize = 28;
/// The largest MTU of a pod.
pub const PACKET_BYTES_MAX: usize = 1500;
/// The MTU of a path that loses full-size packets. With either encapsulation, it fits into 1,280 bytes.
pub const REDUCED_MTU: u32 = 1200;
const MAGIC: &[u8] = b"kpp1";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeSize {
    Small,
    Reduced,
    Full,
}

impl ProbeSize {
    pub const ALL: [Self; 3] = [Self::Small, Self::Reduced, Self::Full];

    /// The size of the IP packet, unless the device's MTU is smaller.
    pub fn packet_bytes(self) -> usize {
        match self {
            Self::Small => 64,
            Self::Reduced => REDUCED_MTU as usize,
            Self::Full => PACKET_BYTES_MAX,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    pub is_answer: bool,
    /// Asks a control host to accept the sender's tunnel, which has its own authentication.
    pub wants_relay: bool,
    pub path: PathKind,
    pub token: u64,
}

impl Probe {
    /// Returns the payload of an IP packet of `packet_bytes`.
    pub fn encode(&self, packet_bytes: usize) -> Vec<u8> {
        let flags = u8::from(self.is_answer) | (u8::from(self.wants_relay) << 1);
        let mut out = MAGIC.to_vec();
        out.extend([flags, self.path as u8]);
        out.extend(self.token.to_be_bytes());
        out.resize(packet_bytes.saturating_sub(HEADER_BYTES).max(out.len()), 0);
        out
    }

    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (&[flags, path], rest) = payload.strip_prefix(MAGIC)?.split_first_chunk::<2>()?;
        Some(Self {
            is_answer: flags & 1 != 0,
            wants_relay: flags & 2 != 0,
            path: *PathKind::ALL.get(usize::from(path))?,
            token: u64::from_be_bytes(*rest.first_chunk::<8>()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_stable_and_rejects_malformed_probes() {
        let probe = Probe { is_answer: false, wants_relay: true, path: PathKind::Vxlan, token: 7 };
        let mut bytes = probe.encode(44);
        assert_eq!(bytes, b"kpp1\x02\x01\0\0\0\0\0\0\0\x07\0\0");
        assert_eq!(Probe::decode(&bytes), Some(probe));
        assert!((0..14).all(|len| Probe::decode(&bytes[..len]).is_none()));
        bytes[5] = 3;
        assert_eq!(Probe::decode(&bytes), None);
    }
}
