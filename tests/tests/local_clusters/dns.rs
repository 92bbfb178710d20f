//! Nodes resolve what the machine resolves, whatever its pasta does.

use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};

use kactor_tests::harness::wait::WAIT_TIMEOUT;
use kactor_tests::harness::wait_until;

use super::machine::Machine;

const N_ADDRESSES: u8 = 36;

#[test]
fn a_long_answer_comes_over_tcp_from_the_machines_current_name_server() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    user.ok("kactor cluster create");
    // Nothing listens at the first one.
    machine.root().ok("printf 'nameserver 127.0.0.%s\n' 53 54 >/etc/resolv.conf");
    let udp = UdpSocket::bind("127.0.0.54:53").unwrap();
    let tcp = TcpListener::bind("127.0.0.54:53").unwrap();
    udp.set_read_timeout(Some(WAIT_TIMEOUT)).and(tcp.set_nonblocking(true)).unwrap();
    let mut lookup = user.start(
        "kactor cluster exec local-1 -- getent ahostsv4 many.test. | grep -c STREAM | sed 's/^/found /'",
    );

    let mut query = [0; 512];
    let (n_bytes, client) = udp.recv_from(&mut query).unwrap();
    let mut answer = query[..n_bytes].to_vec();
    answer[2..4].copy_from_slice(&[0x83, 0x80]); // A truncated response.
    udp.send_to(&answer, client).unwrap();

    let (mut stream, _) =
        wait_until("the query over TCP", || tcp.accept().map_err(|it| it.to_string()));
    stream.read_exact(&mut query[..n_bytes + 2]).unwrap();
    answer[..2].copy_from_slice(&query[2..4]);
    (answer[2], answer[7]) = (0x81, N_ADDRESSES);
    for nth in 1..=N_ADDRESSES {
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 198, 51, 100, nth]);
    }
    let length = u16::try_from(answer.len()).unwrap().to_be_bytes();
    stream.write_all(&[&length[..], &answer].concat()).unwrap();
    assert_eq!(lookup.wait_for("found"), format!("found {N_ADDRESSES}"));
}
