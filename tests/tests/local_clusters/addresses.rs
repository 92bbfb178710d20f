//! Redirects, `why` and pull errors give addresses of the machine, and nodes use its proxy.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;

use kactor_tests::harness::terminal::Terminal;
use kactor_tests::harness::wait_until;

use super::machine::Machine;

#[test]
fn redirects_and_why_lead_through_the_published_ports() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    user.ok("kactor cluster create -p 8080:30080");
    user.deploy_web("hello");
    user.ok("kubectl annotate ingress web nginx.ingress.kubernetes.io/force-ssl-redirect=true");
    let redirect = "curl -sm5 -w '%{redirect_url}' http://web.localhost:18080/a?b";
    user.soon_prints(redirect, "https://web.localhost:18443/a?b");
    user.soon_prints("kactor why ingress/web", "open http://web.localhost:18080/");
    user.prints("kactor why service/web", "is at 127.0.0.1:8080");

    for (command, colored) in
        [("why pod/none", "\x1b[3"), ("status", "mverdict"), ("doctor", "mpass")]
    {
        let script = format!("kactor {command} || true");
        let on_terminal = |prefix: &str| {
            Terminal::start(&mut user.command(&format!("{prefix} {script}")), 50, 200).read_to_end()
        };
        let output = on_terminal("");
        assert!(output.contains(colored) && output.contains("\x1b[0m"), "{output:?}");
        for plain in [on_terminal("NO_COLOR=1"), user.ok(&script)] {
            assert!(!plain.contains("\x1b[0m"), "{plain:?}");
        }
    }
}

#[test]
fn pulls_use_a_proxy_on_the_machines_loopback_and_name_what_has_failed() {
    let Some(machine) = Machine::new() else { return };
    let user = machine.user();
    let proxy = TcpListener::bind("127.0.0.1:7890").unwrap();
    proxy.set_nonblocking(true).unwrap();
    user.ok("HTTPS_PROXY=http://me:secret@127.0.0.1:7890 NO_PROXY=localhost kactor cluster create
        kubectl run typo --image localhost:15000/app:never-pushed
        kubectl run private --image registry.corp.example/team/app:1");
    let (connection, _) = wait_until("a pull", || proxy.accept().map_err(|it| it.to_string()));
    let request = BufReader::new(connection).lines().next().unwrap().unwrap();
    assert_eq!(request, "CONNECT registry.corp.example:443 HTTP/1.1");
    drop(proxy);

    user.soon_prints("kactor why pod/typo", "registry at localhost:15000 has no such tag");
    assert!(!user.ok("kactor why pod/typo").contains("refused"));
    user.soon_prints("kactor why pod/private", "proxy.kactor.internal:7890");
    let why = user.ok("kactor why pod/private");
    assert!(why.contains("loopback of this machine") && !why.contains("me:secret"), "{why}");
}
