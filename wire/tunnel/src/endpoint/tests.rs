//! Packet tunnels over loopback: authentication and MTU.

#![expect(clippy::disallowed_methods, reason = "the tests run directly on tokio")]

use futures::future::{BoxFuture, join};
use tokio::time::Instant;

use super::*;

struct Tokio(Instant);

impl TransportRuntime for Tokio {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep_until(&self, deadline: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep_until(self.0 + deadline))
    }
}

fn key(seed: u8) -> SecretKey {
    SecretKey::new([seed; 32])
}

fn endpoint(key: SecretKey) -> PacketTunnelEndpoint {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    PacketTunnelEndpoint::new(Arc::new(Tokio(Instant::now())), socket, key).unwrap()
}

/// Connects two endpoints and returns the result on each side.
async fn connect(
    from: &PacketTunnelEndpoint,
    to: &PacketTunnelEndpoint,
    expected: PublicKey,
) -> [Result<PacketTunnel, PacketTunnelError>; 2] {
    let dialed = from.dial(to.endpoint.local_addr().unwrap(), expected, MTU_MAX);
    let accepted = async { to.accept().await.unwrap().accept(MTU_MAX).await };
    join(dialed, accepted).await.into()
}

#[tokio::test]
async fn exchanges_keys_and_carries_full_mtu_packets() {
    let (a, b) = (endpoint(key(1)), endpoint(key(2)));
    let [tunnel_a, tunnel_b] = connect(&a, &b, key(2).public()).await.map(Result::unwrap);
    assert_eq!([tunnel_a.key(), tunnel_b.key()], [key(2).public(), key(1).public()]);
    let packet = Bytes::from(vec![7; usize::from(MTU_MAX)]);
    for (from, to) in [(&tunnel_a, &tunnel_b), (&tunnel_b, &tunnel_a)] {
        from.send(packet.clone());
        assert_eq!(to.receive().await.unwrap(), packet);
    }
    tunnel_b.close("unknown key");
    assert!(tunnel_a.receive().await.unwrap_err().to_string().contains("unknown key"));
}

#[tokio::test]
async fn rejects_unexpected_and_unproven_keys() {
    let [dialed, accepted] = connect(&endpoint(key(1)), &endpoint(key(3)), key(2).public()).await;
    let error = dialed.err().unwrap().to_string();
    assert!(error.contains("unexpected key") && accepted.is_err(), "{error}");
    let impostor = || endpoint(key(3).impersonating(&key(2)));
    let [dialed, _] = connect(&endpoint(key(1)), &impostor(), key(2).public()).await;
    assert!(dialed.is_err());
    let [_, accepted] = connect(&impostor(), &endpoint(key(1)), key(1).public()).await;
    assert!(accepted.is_err());
}

#[test]
fn public_key_round_trips_as_text() {
    // The first test of RFC 8032, 7.1.
    let seed = *b"\x9d\x61\xb1\x9d\xef\xfd\x5a\x60\xba\x84\x4a\xf4\x92\xec\x2c\xc4\
                  \x44\x49\xc5\x69\x7b\x32\x69\x19\x70\x3b\xac\x03\x1c\xae\x7f\x60";
    let text = "ed25519:d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    let public = SecretKey::new(seed).public();
    assert_eq!((public.to_string().as_str(), PublicKey::parse(text)), (text, Some(public)));
    for invalid in ["", &text[8..], &text[..71], &format!("{text}0"), &text.replace("d7", "ü")] {
        assert_eq!(PublicKey::parse(invalid), None, "{invalid}");
    }
}
