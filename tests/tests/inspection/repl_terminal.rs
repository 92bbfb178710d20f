//! `kactor repl` on a pseudo-terminal: completion, Ctrl-C, and a history that survives SIGKILL.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;

use kactor_tests::harness::terminal::Terminal;
use kactor_tests::harness::{NodeRuntime, TestCluster, wait_until};

/// Starts the REPL and waits for its first prompt.
fn start(cluster: &TestCluster) -> Terminal {
    let mut command = cluster.command(&["repl", "--data-dir"]);
    command.arg(cluster.data_dir()).env_remove("XDG_STATE_HOME");
    // With TERM=dumb, the line editor would not ask for the cursor's position.
    command.env("TERM", "xterm");
    let mut terminal = Terminal::start_with_cursor_report(&mut command, 40, 200, "\x1b[1;1R");
    wait_for_prompt(&mut terminal);
    terminal
}

/// The REPL's line editor asks for the cursor's position once the terminal is in raw mode.
fn wait_for_prompt(terminal: &mut Terminal) {
    terminal.wait_for("\x1b[6n");
    terminal.wait_for("kactor ");
}

#[test]
fn completes_names_survives_interrupts_and_remembers_lines() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let mut terminal = start(&cluster);
    for (typed, completed, output) in [
        ("vers", "version", "Kubernetes"),
        ("inspect controller/daem", "controller/daemonset", "daemon-set-controller"),
        ("why namespace/kube-sy", "namespace/kube-system", "in the namespace kube-system"),
        ("why service/default/kub", "service/default/kubernetes", "Service kubernetes"),
    ] {
        terminal.type_in(&format!("{typed}\t"));
        terminal.wait_for(completed);
        terminal.type_in("\r");
        terminal.wait_for(output);
        wait_for_prompt(&mut terminal);
    }

    terminal.type_in("top -w\r");
    for _refresh in 0..2 {
        terminal.wait_for("Press Ctrl-C to stop.");
    }
    terminal.type_in("\x03");
    wait_for_prompt(&mut terminal);

    terminal.type_in("down --purge\r");
    terminal.wait_for("the REPL is read-only; run `kactor down` in a shell");
    wait_for_prompt(&mut terminal);

    // The command blocks on the pipe, which can be opened for writing only once the command has opened it.
    let pipe = cluster.dir().join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    terminal.type_in(&format!("whatif -f {}\r", pipe.display()));
    let _writer = wait_until("the command opens the pipe", || {
        let file = File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&pipe);
        file.map_err(|it| it.to_string())
    });
    terminal.type_in("\x03");
    wait_for_prompt(&mut terminal);
    terminal.type_in("token list\r");
    terminal.wait_for("there are no tokens");
    drop(terminal);

    let mut terminal = start(&cluster);
    terminal.type_in("\x1b[A");
    terminal.wait_for("token list");
    terminal.type_in("\r");
    terminal.wait_for("there are no tokens");
    wait_for_prompt(&mut terminal);
    terminal.type_in("\x04");
    assert_eq!(terminal.wait(), 0);
}
