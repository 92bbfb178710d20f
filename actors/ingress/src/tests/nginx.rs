//! Sends the same requests through Debian's nginx and through kactor to the same backends, and compares what the
//! backends and the client see.
//!
//! nginx listens on Unix sockets, so that no other test can take its port; its configuration hard-codes the client's
//! address. The order and case of headers and the framing of bodies are not compared.

use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use self::corpus::{Case, curl_cases, raw_cases};
use super::backend::{Message, MockBackend, to_latin1};
use super::harness::{Cluster, find_program, has_program, run};
use super::tls::{Authority, write_pem};

mod corpus;

const HTPASSWD: &str = "ada:$apr1$Zq3kP0aB$s9VLCkY7OF1qVsSx4a5k50\n";
/// Headers that describe a connection or a proxy, or that differ for each message.
const IGNORED_HEADERS: &[&str] =
    &["connection", "content-length", "date", "server", "transfer-encoding", "x-request-id"];

fn describe(message: &Message, first_line: &str) -> String {
    let mut headers: Vec<_> =
        message.headers.iter().filter(|it| !IGNORED_HEADERS.contains(&it.0.as_str())).collect();
    headers.sort_by_key(|it| &it.0); // A stable sort: repeated headers keep their order.
    format!("{first_line} {headers:?} {:?}", message.body)
}

/// Describes what the backends received and what the client got. For a proxy's own error page, only the status is
/// compared.
fn observe(backends: &[MockBackend], response: Option<Message>) -> String {
    let requests = backends.iter().enumerate().flat_map(|(index, it)| {
        it.take_requests()
            .into_iter()
            .map(move |it| format!("backend {index}: {}\n", describe(&it, &it.first_line)))
    });
    let requests: String = requests.collect();
    let response = match response {
        None => "no complete response".to_owned(),
        Some(it) if requests.is_empty() || it.status() == 502 => {
            format!("{} {:?}", it.status(), it.header("www-authenticate"))
        }
        Some(it) => describe(&it, &it.status().to_string()),
    };
    format!("{requests}client: {response}")
}

async fn send(stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> Option<Message> {
    let mut stream = BufReader::new(stream);
    stream.write_all(&to_latin1(request)).await.unwrap();
    Message::read_response(&mut stream, request.starts_with("HEAD ")).await.ok()
}

fn backend_response(request: &Message) -> Option<String> {
    let body = if request.first_line.starts_with("HEAD ") { "" } else { "hello" };
    // Close each connection, so that connection reuse cannot make the two proxies behave differently.
    Some(format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\nconnection: close\r\ncontent-length: 5\r\n\r\n{body}"
    ))
}

async fn start_nginx(
    env: &kactor_runtime::env::Env,
    directory: &Path,
    backends: &[MockBackend],
) -> tokio::process::Child {
    let config = include_str!("nginx/nginx.conf")
        .replace("{WEB}", &backends[0].port.to_string())
        .replace("{API}", &backends[1].port.to_string())
        .replace("{DIRECTORY}", directory.to_str().unwrap());
    std::fs::write(directory.join("nginx.conf"), config).unwrap();
    std::fs::write(directory.join("htpasswd"), HTPASSWD).unwrap();
    write_pem(directory, "tls.pem", &Authority::new().issue("a.test"));
    let mut command = tokio::process::Command::new(find_program("nginx").unwrap());
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory);
    let mut nginx = command.kill_on_drop(true).spawn().unwrap();
    while UnixStream::connect(directory.join("https.sock")).await.is_err() {
        assert!(nginx.try_wait().unwrap().is_none(), "nginx failed to start");
        env.sleep(Duration::from_millis(10)).await;
    }
    nginx
}

#[test]
fn requests_and_responses_match_nginx() {
    if !has_program("nginx") || !has_program("curl") {
        return;
    }
    run(|env| async move {
        let backends = [
            MockBackend::start_with(&env, "web", None, backend_response).await,
            MockBackend::start_with(&env, "api", None, backend_response).await,
        ];
        let mut cluster = Cluster::default();
        cluster.service("web", &[backends[0].port]);
        cluster.service("api", &[backends[1].port]);
        cluster.secret("users", &[("auth", HTPASSWD)]);
        cluster.ingress("web", "a.test/", "web", &[("proxy-body-size", "1m")]);
        cluster.ingress("api", "a.test/api", "api", &[]);
        cluster.ingress("wiki", "a.test/wiki(/|$)(.*)", "web", &[("rewrite-target", "/$2")]);
        cluster.ingress(
            "private",
            "a.test/private",
            "web",
            &[("auth-type", "basic"), ("auth-secret", "users"), ("auth-realm", "staff")],
        );
        cluster.ingress(
            "office",
            "a.test/office",
            "web",
            &[("whitelist-source-range", "192.0.2.0/24")],
        );
        let ingress_proxy = cluster.serve(&env);
        let directory = tempfile::tempdir().unwrap();
        let mut nginx = start_nginx(&env, directory.path(), &backends).await;

        let mut results = Vec::new();
        for Case { request, difference } in raw_cases() {
            let stream = UnixStream::connect(directory.path().join("http.sock")).await.unwrap();
            let expected = observe(&backends, send(stream, &request).await);
            let actual = observe(&backends, send(ingress_proxy.connect().await, &request).await);
            results.push((request, difference, expected, actual));
        }
        let socket = directory.path().join("https.sock");
        for (target, arguments) in curl_cases() {
            let url = format!("a.test{target}");
            let mut arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            let actual = observe(&backends, ingress_proxy.curl(&url, &arguments).await);
            arguments.extend(["--unix-socket", socket.to_str().unwrap()]);
            let expected = observe(&backends, ingress_proxy.curl(&url, &arguments).await);
            assert!(expected.starts_with("backend"), "{url} {arguments:?}: {expected}");
            results.push((format!("{url} {arguments:?}"), None, expected, actual));
        }
        nginx.kill().await.unwrap();

        let n_equal = results.iter().filter(|it| it.2 == it.3).count();
        let n_forwarded =
            results.iter().filter(|it| it.2 == it.3 && it.2.starts_with("backend")).count();
        println!(
            "{} requests, {n_equal} with equal results, {n_forwarded} of them forwarded",
            results.len()
        );
        results.retain(|(_, difference, expected, actual)| match difference {
            Some(outcome) => expected == actual || !actual.contains(outcome),
            None => expected != actual,
        });
        let report = results.iter().map(|(request, _, expected, actual)| {
            format!(
                "{:.200}\n  nginx:  {expected:.700}\n  kactor: {actual:.700}\n",
                format!("{request:?}")
            )
        });
        assert!(results.is_empty(), "{}", report.collect::<String>());
        assert!(n_forwarded >= 100, "{n_forwarded}");
    });
}
