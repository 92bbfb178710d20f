//! The published ports carry every transfer to its end, whatever the machine's pasta does.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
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
    serve(&user, &format!("sleep 1; head -c {UPLOAD_BYTES} | wc -c; cat; echo closed"));
    let upload = |_| {
        let mut stream = open_session().unwrap();
        #[expect(clippy::disallowed_methods, reason = "the test runs outside the cluster")]
        std::thread::spawn(move || {
            stream.write_all(&vec![7; UPLOAD_BYTES])?;
            // Nothing follows the last bytes that could push them on.
            let (mut reader, mut answer) = (BufReader::new(&stream), String::new());
            reader.read_line(&mut answer)?;
            stream.shutdown(Shutdown::Write)?;
            reader.read_to_string(&mut answer).map(|_| answer)
        })
    };
    for upload in Vec::from_iter((0..8).map(upload)) {
        assert_eq!(upload.join().unwrap().unwrap(), format!("{UPLOAD_BYTES}\nclosed\n"));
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
    let error = open_session().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset, "nothing listens yet");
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
