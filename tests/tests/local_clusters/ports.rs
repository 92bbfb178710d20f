//! The published ports carry every transfer to its end, whatever the machine's pasta does.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};

use kactor_tests::harness::wait::WAIT_TIMEOUT;
use kactor_tests::harness::wait_until;

use super::machine::{Machine, Shell};

const UPLOAD_BYTES: usize = 12_000_000;

fn connect() -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect("127.0.0.1:9000")?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
    Ok(stream)
}

/// Returns once the server has greeted the client.
fn open_session() -> std::io::Result<TcpStream> {
    let mut stream = connect()?;
    stream.read_exact(&mut [0]).map(|()| stream)
}

/// Serves the nodes' port 9000 with a script, until the cluster is deleted.
fn serve(shell: &Shell<'_>, script: &str) {
    let server = format!("busybox nc -ll -p 9000 -e sh -c 'echo; {script}'");
    shell.ok(&format!("kactor cluster exec local-1 -- setsid -f {server} &>/dev/null"));
    wait_until("the server listens", || open_session().map_err(|it| it.to_string()));
}

#[test]
fn uploads_to_a_slow_reader_arrive_whole() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    user.ok("kactor cluster create -p 9000");
    assert_eq!(open_session().unwrap_err().kind(), ErrorKind::ConnectionReset);
    // It answers only after the client's half-close.
    serve(&user, "sleep 1; wc -c");
    let upload = |_| {
        let mut stream = open_session().unwrap();
        #[expect(clippy::disallowed_methods, reason = "the test runs outside the cluster")]
        std::thread::spawn(move || {
            stream.write_all(&vec![7; UPLOAD_BYTES])?;
            stream.shutdown(Shutdown::Write)?;
            std::io::read_to_string(stream)
        })
    };
    for upload in Vec::from_iter((0..4).map(upload)) {
        assert_eq!(upload.join().unwrap().unwrap().trim(), UPLOAD_BYTES.to_string());
    }

    user.deploy_web("hello");
    user.soon_prints("kubectl exec deploy/web -- echo running", "running\n");
    let copy = "kubectl exec -i deploy/web -- sh -c 'sleep 1; busybox wc -c'";
    let script = format!("head -c {UPLOAD_BYTES} /dev/zero | {copy}");
    user.prints(&script, &UPLOAD_BYTES.to_string());
}

#[test]
fn connections_past_the_limit_are_reset_and_leave_room_for_the_api() {
    let Some(machine) = Machine::new() else { return };
    let root = machine.root();
    root.ok("ulimit -n 512; kactor cluster create -p 9000");
    serve(&root, "exec cat");
    let mut sessions = Vec::new();
    wait_until("48 connections are open", || {
        sessions.extend(std::iter::from_fn(|| open_session().ok()).take(49 - sessions.len()));
        if sessions.len() >= 48 { Ok(()) } else { Err(sessions.len().to_string()) }
    });
    assert_eq!(sessions.len(), 48);
    assert_eq!(open_session().unwrap_err().kind(), ErrorKind::ConnectionReset);
    root.prints("kubectl get nodes", "local-1");
    root.prints("kactor cluster logs", "too many are open");
    sessions.clear();
    wait_until("there is room again", || open_session().map_err(|it| it.to_string()));
}
