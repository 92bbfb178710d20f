//! A user-space relay between the hosts that delays, reorders, drops and duplicates packets according to a
//! [`LinkProfile`] per direction. It replaces netem, which the kernel may lack.
//!
//! Each host gets a tun device and routes to the other hosts through it. Its address does not change, and clients still
//! use the bridge. One thread polls all devices and waits for the next packet that is due.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::link_model::{LinkModel, LinkProfile, LinkStats};
use super::netns::TestNetns;
use super::tun::{PACKET_BYTES_MAX, Tun};

const DEVICE: &str = "relay";
/// How often the thread checks whether it must stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum packets in flight. Further packets are dropped, as by a router.
const PACKETS_MAX: usize = 20_000;
/// The position of the destination address in an IPv4 header.
const DESTINATION: std::ops::Range<usize> = 16..20;

type LinkModels = Arc<Mutex<BTreeMap<(usize, usize), LinkModel>>>;

/// The relay stops on drop.
pub struct PacketRelay {
    directions: LinkModels,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl PacketRelay {
    /// Sets up the devices and routes. Packets pass unchanged until a profile is set.
    ///
    /// # Panics
    /// If the kernel has no tun support.
    #[track_caller]
    pub fn start(hosts: &[(Ipv4Addr, &TestNetns)], seed: u64) -> Self {
        let mut devices = BTreeMap::new();
        for (index, (address, namespace)) in hosts.iter().enumerate() {
            let tun = Tun::new(namespace, DEVICE);
            let tun = tun.unwrap_or_else(|it| panic!("failed to create a tun device: {it}"));
            namespace.ip(&format!("link set {DEVICE} mtu {PACKET_BYTES_MAX} up"));
            devices.insert(*address, (index, tun));
        }
        // Add the routes only now; until then, traffic uses the bridge.
        for (from, namespace) in hosts {
            for (to, _) in hosts.iter().filter(|it| it.0 != *from) {
                namespace.ip(&format!("route add {to}/32 dev {DEVICE} src {from}"));
            }
        }
        let pairs = (0..hosts.len()).flat_map(|from| (0..hosts.len()).map(move |to| (from, to)));
        let directions = pairs.filter(|(from, to)| from != to).zip(0..).map(|(pair, nth)| {
            // Spread the seeds: adjacent seeds would produce the same sequence, shifted by one.
            (pair, LinkModel::new(seed.rotate_left(32) ^ (nth << 48)))
        });
        let directions: LinkModels = Arc::new(Mutex::new(directions.collect()));
        let stop = Arc::new(AtomicBool::new(false));
        let worker =
            RelayWorker { devices, directions: directions.clone(), in_flight: BTreeMap::new() };
        let stop_flag = stop.clone();
        #[expect(clippy::disallowed_methods, reason = "the harness runs outside the cluster")]
        let thread = std::thread::spawn(move || worker.run(&stop_flag));
        Self { directions, stop, thread: Some(thread) }
    }

    /// Sets the profile of the directions for which `is_selected` returns true.
    pub fn set(&self, profile: LinkProfile, is_selected: impl Fn(usize, usize) -> bool) {
        let mut directions = self.directions.lock();
        for ((from, to), direction) in directions.iter_mut() {
            if is_selected(*from, *to) {
                direction.profile = profile;
            }
        }
    }

    pub fn stats(&self, from: usize, to: usize) -> LinkStats {
        let directions = self.directions.lock();
        directions[&(from, to)].stats
    }
}

impl Drop for PacketRelay {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The state of the relay thread.
struct RelayWorker {
    devices: BTreeMap<Ipv4Addr, (usize, Tun)>,
    directions: LinkModels,
    /// Ordered by arrival time, then by send order.
    in_flight: BTreeMap<(Duration, u64), (Ipv4Addr, Vec<u8>)>,
}

impl RelayWorker {
    fn run(mut self, stop: &AtomicBool) {
        #[expect(clippy::disallowed_methods, reason = "the harness runs outside the cluster")]
        let start = Instant::now();
        let mut serial = 0;
        while !stop.load(Ordering::SeqCst) {
            let next = self.in_flight.keys().next().map(|it| it.0);
            let pause =
                next.map_or(POLL_INTERVAL, |arrival| arrival.saturating_sub(start.elapsed()));
            self.wait(pause.min(POLL_INTERVAL));
            self.read_packets(start.elapsed(), &mut serial);
            self.deliver_due(start.elapsed());
        }
    }

    /// Waits until a device has a packet, for at most `pause`.
    fn wait(&self, pause: Duration) {
        let to_pollfd =
            |it: &(usize, Tun)| libc::pollfd { fd: it.1.fd(), events: libc::POLLIN, revents: 0 };
        let mut poll_fds: Vec<libc::pollfd> = self.devices.values().map(to_pollfd).collect();
        let pause = libc::timespec {
            tv_sec: pause.as_secs() as libc::time_t,
            tv_nsec: libc::c_long::from(pause.subsec_nanos()),
        };
        let n_fds = poll_fds.len() as libc::nfds_t;
        // SAFETY: both pointers are valid for the duration of the call, and the signal mask is null.
        unsafe { libc::ppoll(poll_fds.as_mut_ptr(), n_fds, &raw const pause, std::ptr::null()) };
    }

    fn read_packets(&mut self, now: Duration, serial: &mut u64) {
        let mut directions = self.directions.lock();
        for (from, tun) in self.devices.values() {
            while let Some(packet) = tun.read() {
                let Some(to) = destination(&packet) else { continue };
                let Some((index, _)) = self.devices.get(&to) else { continue };
                let Some(direction) = directions.get_mut(&(*from, *index)) else { continue };
                for arrival in direction.transmit(now) {
                    if self.in_flight.len() < PACKETS_MAX {
                        *serial += 1;
                        self.in_flight.insert((arrival, *serial), (to, packet.clone()));
                    }
                }
            }
        }
    }

    fn deliver_due(&mut self, now: Duration) {
        while let Some(first) = self.in_flight.first_entry().filter(|it| it.key().0 <= now) {
            let (to, packet) = first.remove();
            if let Some((_, tun)) = self.devices.get(&to) {
                tun.write(&packet);
            }
        }
    }
}

/// Returns the destination of an IPv4 packet. IPv6 packets (neighbor discovery) are dropped.
fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    let bytes: [u8; 4] = packet.get(DESTINATION)?.try_into().ok()?;
    (packet[0] >> 4 == 4).then(|| Ipv4Addr::from(bytes))
}
