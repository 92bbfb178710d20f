//! The UDP datagram with which two hosts test a path. It travels between the gateway addresses of their pod CIDRs, so
//! it is routed like a pod's packet.

use std::num::NonZeroU16;

use super::PathKind;

pub const PORT: u16 = 8474;
/// The size of the IPv4 and UDP headers.
pub const HEADER_BYTES: usize = 28;
/// The largest MTU of a pod.
pub const PACKET_BYTES_MAX: usize = 1500;
/// The MTU of a path that loses full-size packets. With either encapsulation, it fits into 1,280 bytes.
pub const REDUCED_MTU: u32 = 1200;
/// The socket priority of a TCP probe, by which the host's firewall lets it out. It is a class of no usual qdisc.
pub const TCP_PRIORITY: u32 = 0x6b70_0000;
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
    /// Only in an answer. It uses bits and padding that 0.3 ignores, and sends as zeros.
    pub tcp: Option<TcpOffer>,
}

/// Where the answering host accepts a TCP probe on this path, and what it knows itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpOffer {
    pub port: NonZeroU16,
    /// Its own TCP probes to the asking host fail on this path.
    pub has_failed: bool,
    /// Its firewall may forward only packets from the pod CIDR. No probe is forwarded, so none would notice.
    pub wants_gateway_source: bool,
}

impl Probe {
    /// Returns the payload of an IP packet of `packet_bytes`.
    pub fn encode(&self, packet_bytes: usize) -> Vec<u8> {
        let flags = u8::from(self.is_answer)
            | (u8::from(self.wants_relay) << 1)
            | (u8::from(self.tcp.is_some_and(|it| it.has_failed)) << 2)
            | (u8::from(self.tcp.is_some_and(|it| it.wants_gateway_source)) << 3);
        let mut out = MAGIC.to_vec();
        out.extend([flags, self.path as u8]);
        out.extend(self.token.to_be_bytes());
        out.extend(self.tcp.iter().flat_map(|it| it.port.get().to_be_bytes()));
        out.resize(packet_bytes.saturating_sub(HEADER_BYTES).max(out.len()), 0);
        out
    }

    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (&[flags, path], rest) = payload.strip_prefix(MAGIC)?.split_first_chunk::<2>()?;
        let (token, rest) = rest.split_first_chunk::<8>()?;
        let port = rest.first_chunk::<2>().and_then(|it| NonZeroU16::new(u16::from_be_bytes(*it)));
        Some(Self {
            is_answer: flags & 1 != 0,
            wants_relay: flags & 2 != 0,
            path: *PathKind::ALL.get(usize::from(path))?,
            token: u64::from_be_bytes(*token),
            tcp: port.map(|port| TcpOffer {
                port,
                has_failed: flags & 4 != 0,
                wants_gateway_source: flags & 8 != 0,
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_stable_and_rejects_malformed_probes() {
        let probe = Probe {
            is_answer: false,
            wants_relay: true,
            path: PathKind::Vxlan,
            token: 7,
            tcp: None,
        };
        let mut bytes = probe.encode(44);
        assert_eq!(bytes, b"kpp1\x02\x01\0\0\0\0\0\0\0\x07\0\0");
        assert_eq!(Probe::decode(&bytes), Some(probe));
        assert!((0..14).all(|len| Probe::decode(&bytes[..len]).is_none()));
        let port = NonZeroU16::new(0x8001).unwrap();
        let tcp = Some(TcpOffer { port, has_failed: true, wants_gateway_source: true });
        let answer = Probe { is_answer: true, tcp, ..probe };
        assert_eq!(answer.encode(44), b"kpp1\x0f\x01\0\0\0\0\0\0\0\x07\x80\x01");
        assert_eq!(Probe::decode(&answer.encode(64)), Some(answer));
        bytes[5] = 3;
        assert_eq!(Probe::decode(&bytes), None);
    }
}
