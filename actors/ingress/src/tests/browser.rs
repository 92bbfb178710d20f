//! Logs in to a site with several cookies in Chromium, which uses HTTP/2 and sends each cookie as its own field.

use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use super::backend::{Message, MockBackend};
use super::harness::{Cluster, has_program, run};

const FORM: &str = "<form method=post action=/login><input name=user value=ada></form><script>document.forms[0].submit()</script>";

/// Like many servers, this site reads only the first `Cookie` header.
fn site(request: &Message) -> Option<String> {
    let cookies: Vec<&str> = request.header("cookie").unwrap_or_default().split("; ").collect();
    let has = |names: &[&str]| names.iter().all(|it| cookies.contains(it));
    let (head, body) = match request.first_line.split(' ').nth(1)? {
        "/" => ("200 OK\r\nset-cookie: theme=dark\r\nset-cookie: csrf=1; Secure", FORM),
        "/login" if has(&["theme=dark", "csrf=1"]) && request.body == "user=ada" => {
            ("303 See Other\r\nlocation: /account\r\nset-cookie: session=7; Secure; HttpOnly", "")
        }
        "/account" if has(&["theme=dark", "csrf=1", "session=7"]) => ("200 OK", "Welcome, ada"),
        _ => ("403 Forbidden", "Not logged in"),
    };
    Some(format!(
        "HTTP/1.1 {head}\r\ncontent-type: text/html\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    ))
}

#[test]
fn chromium_logs_in_with_several_cookies() {
    if !has_program("chromium") || !has_program("ip") {
        return;
    }
    // Chromium aborts its requests when an address of the machine changes, which the container tests cause. A private
    // network namespace avoids that. Without the privilege to create one, the container tests do not run either.
    if unshare(CloneFlags::CLONE_NEWNET).is_ok() {
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    }
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("shop", &[MockBackend::start_with(&env, "shop", None, site).await.port]);
        cluster.ingress("shop", "shop.test/", "shop", &[]);
        let (served, profile) = (cluster.serve(&env), tempfile::tempdir().unwrap());
        let mut command = tokio::process::Command::new("chromium");
        command.args([
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-component-update",
            "--no-first-run",
            "--disable-background-networking",
            "--no-proxy-server",
        ]);
        command.args(["--ignore-certificate-errors", "--virtual-time-budget=20000", "--dump-dom"]);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        command.arg("--host-resolver-rules=MAP shop.test 127.0.0.1, MAP * ~NOTFOUND");
        command.arg(format!("https://shop.test:{}/", served.https.address().port()));
        command.env("HOME", profile.path());
        let output = command.kill_on_drop(true).output().await.expect("failed to run chromium");
        let page = String::from_utf8_lossy(&output.stdout);
        assert!(
            page.contains("Welcome, ada"),
            "{page}\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
    });
}
