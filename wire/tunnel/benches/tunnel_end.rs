//! Runs one end of a tunnel for `tests/benches/tunnel`. Its key is public, so it protects nothing.

use std::error::Error;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use kactor_tunnel::{
    Destination, Forwarder, PacketTunnel, PacketTunnelEndpoint, PublicKey, Router, SecretKey,
};
use tokio::task::JoinSet;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

struct OnePeer {
    forwarder: Forwarder,
    tunnel: PacketTunnel,
}

impl Router for OnePeer {
    fn route_outgoing(&self, _packet: &[u8]) -> Option<PacketTunnel> {
        Some(self.tunnel.clone())
    }

    fn route_incoming(&self, _peer: PublicKey, _packet: &[u8]) -> Option<Destination> {
        Some(Destination::Device)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [device, local, remote] = args.as_slice() else {
        return Err("usage: tunnel_end DEVICE LOCAL_IP:PORT REMOTE_IP:PORT".into());
    };
    let (local, remote): (SocketAddr, SocketAddr) = (local.parse()?, remote.parse()?);
    let (key, socket) = (SecretKey::new([1; 32]), UdpSocket::bind(local)?);
    let endpoint = PacketTunnelEndpoint::new(Arc::new(quinn::TokioRuntime), socket, key.clone())?;
    let forwarder = Forwarder::open(device)?;
    if !forwarder.has_offloads() {
        eprintln!("{device} has no offloads");
    }
    let tunnel = match local > remote {
        true => endpoint.dial(remote, key.public()).await?,
        false => endpoint.accept().await.ok_or("the socket failed")?.accept().await?,
    };
    let sender = Arc::new(OnePeer { forwarder, tunnel });
    let (receiver, mut loops) = (sender.clone(), JoinSet::new());
    loops.spawn(async move {
        let Err(error) = sender.forwarder.forward_outgoing(&*sender).await;
        error.to_string()
    });
    loops.spawn(async move {
        let Err(error) = receiver.forwarder.forward_incoming(&*receiver, &receiver.tunnel).await;
        error.to_string()
    });
    let reason: String = loops.join_next().await.expect("two loops were started")?;
    Err(reason.into())
}
