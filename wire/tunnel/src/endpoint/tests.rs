//! Packet tunnels over loopback: authentication, MTU, batches and peers of 0.2.

use std::time::Duration;

use quinn::{TokioRuntime, TransportConfig};

use super::*;
use crate::settings::MTU_MAX;

fn key(seed: u8) -> SecretKey {
    SecretKey::new([seed; 32])
}

fn endpoint(key: SecretKey) -> PacketTunnelEndpoint {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    PacketTunnelEndpoint::new(Arc::new(TokioRuntime), socket, key).unwrap()
}

/// Connects two endpoints and returns the result on each side.
async fn connect(
    from: &PacketTunnelEndpoint,
    to: &PacketTunnelEndpoint,
    expected: PublicKey,
) -> [Result<PacketTunnel, PacketTunnelError>; 2] {
    let dialed = from.dial(to.endpoint.local_addr().unwrap(), expected);
    let accepted = async { to.accept().await.unwrap().accept().await };
    let (dialed, accepted) = tokio::join!(dialed, accepted);
    [dialed, accepted]
}

/// Waits until the MTU has been found, and sends more than one batch.
async fn check_burst(from: &PacketTunnel, to: &PacketTunnel) {
    let full = usize::from(MTU_MAX);
    let packets: Vec<Vec<u8>> =
        (0..56_u8).map(|it| vec![it; if it == 50 { 40 } else { full }]).collect();
    let check = async {
        while from.connection.max_datagram_size().unwrap() < full {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        packets.iter().for_each(|it| from.send(Packet::single(it), 0));
        for packet in &packets {
            assert_eq!(to.receive().await.unwrap(), *packet);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), check).await.unwrap();
    assert_eq!(to.try_receive(), None);
}

/// 0.2 has quinn's own socket and congestion control, a fixed MTU and no GSO.
#[tokio::test]
async fn talks_to_a_peer_with_the_settings_of_0_2() {
    let mut settings = TransportConfig::default();
    settings.initial_mtu(1472).min_mtu(1472).mtu_discovery_config(None);
    settings.enable_segmentation_offload(false);
    let mut server = ServerConfig::with_crypto(keys::server_config(&key(2)));
    let mut client = ClientConfig::new(keys::client_config(&key(2), key(1).public()));
    server.transport_config(Arc::new(settings));
    client.transport_config(server.transport.clone());
    let old = Endpoint::server(server, "127.0.0.1:0".parse().unwrap()).unwrap();
    let (old, new) = (PacketTunnelEndpoint { endpoint: old, key: key(2) }, endpoint(key(1)));
    let dialed_by_new = connect(&new, &old, key(2).public()).await.map(Result::unwrap);
    let dialing =
        old.endpoint.connect_with(client, new.endpoint.local_addr().unwrap(), SERVER_NAME);
    let accepted = new.accept().await.unwrap().accept().await.unwrap();
    let connection = dialing.unwrap().await.unwrap();
    let dialed = PacketTunnel { connection, key: key(1).public(), splitter: Arc::default() };
    for [a, b] in [dialed_by_new, [dialed, accepted]] {
        check_burst(&a, &b).await;
        check_burst(&b, &a).await;
    }
}

#[tokio::test]
async fn exchanges_keys_and_carries_full_mtu_packets() {
    let (a, b) = (endpoint(key(1)), endpoint(key(2)));
    let [tunnel_a, tunnel_b] = connect(&a, &b, key(2).public()).await.map(Result::unwrap);
    assert_eq!([tunnel_a.key(), tunnel_b.key()], [key(2).public(), key(1).public()]);
    check_burst(&tunnel_a, &tunnel_b).await;
    check_burst(&tunnel_b, &tunnel_a).await;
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
