//! HTTP requests of probes and hooks: what a user of the page would get, redirects and HTTPS included.
//!
//! Follows kubernetes pkg/probe/http. A redirect is followed while it stays on the host that was asked, by name; another host's pages
//! say nothing of this pod. Certificates are not checked: a pod's own need no authority, and the node asks for life, not for identity.

use std::future::Future;

use bytes::Bytes;
use futures::future::{self, Either};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kactor_agent::spec::{HttpGetAction, Scheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use url::{Host, Url};

use super::unchecked;

/// Requests of one probe, the redirects included.
const REQUESTS_MAX: usize = 10;
/// Of an answer's body, as much as an Event shows.
const BODY_BYTES_MAX: usize = 10 << 10;

/// The last answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Answer {
    pub status: StatusCode,
    pub body: String,
}

/// Asks `get` of a host, as `kube-PURPOSE`.
pub(super) async fn ask(
    host: &str,
    port: u16,
    get: &HttpGetAction,
    purpose: &str,
) -> Result<Answer, String> {
    let mut url = url_of(host, port, get)?;
    let asked = url.host().map(|it| it.to_owned());
    let mut headers = headers(get, purpose)?;
    for _ in 0..REQUESTS_MAX {
        let failed = |why: String| format!("Get \"{url}\": {why}");
        let (answer, location) = request(&url, &headers).await.map_err(failed)?;
        let Some(next) = location.filter(|_| is_redirect(answer.status)) else {
            return Ok(answer);
        };
        let next_url = url
            .join(&next)
            .map_err(|it| failed(format!("failed to parse Location header {next:?}: {it}")))?;
        if next_url.host().map(|it| it.to_owned()) != asked {
            return Ok(answer);
        }
        // A name that the user gave the host holds for this host's own paths alone.
        if Url::parse(&next).is_ok() {
            headers.remove(header::HOST);
        }
        url = next_url;
    }
    Err(format!("Get \"{url}\": stopped after {REQUESTS_MAX} redirects"))
}

fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

fn url_of(host: &str, port: u16, get: &HttpGetAction) -> Result<Url, String> {
    let scheme = if get.scheme == Scheme::Https { "https" } else { "http" };
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let path = if get.path.starts_with('/') { get.path.clone() } else { format!("/{}", get.path) };
    let text = format!("{scheme}://{host}:{port}{path}");
    Url::parse(&text).map_err(|it| format!("{text:?} is no URL: {it}"))
}

fn headers(get: &HttpGetAction, purpose: &str) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for it in &get.http_headers {
        let wrong = |why: &dyn std::fmt::Display| format!("header {:?}: {why}", it.name);
        let name = HeaderName::from_bytes(it.name.as_bytes()).map_err(|it| wrong(&it))?;
        let value = HeaderValue::from_str(&it.value).map_err(|it| wrong(&it))?;
        headers.append(name, value);
    }
    if !headers.contains_key(header::USER_AGENT) {
        let agent = format!("kube-{purpose}/1.36");
        headers.insert(header::USER_AGENT, agent.parse().expect("letters, digits and a slash"));
    }
    match headers.get(header::ACCEPT) {
        None => drop(headers.insert(header::ACCEPT, HeaderValue::from_static("*/*"))),
        Some(it) if it.is_empty() => drop(headers.remove(header::ACCEPT)),
        Some(_) => {}
    }
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    Ok(headers)
}

/// One request on a connection of its own; the answer and where it leads.
async fn request(url: &Url, headers: &HeaderMap) -> Result<(Answer, Option<String>), String> {
    let port = url.port_or_known_default().ok_or("it has no port")?;
    let host = match url.host().ok_or("it has no host")? {
        Host::Domain(name) => name.to_owned(),
        Host::Ipv4(ip) => ip.to_string(),
        Host::Ipv6(ip) => ip.to_string(),
    };
    let stream = TcpStream::connect((host.as_str(), port)).await;
    let stream = stream.map_err(|it| format!("dial tcp {host}:{port}: {it}"))?;
    if url.scheme() == "https" {
        let stream = unchecked::connect(&host, stream).await.map_err(|it| it.to_string())?;
        return exchange(url, headers, stream).await;
    }
    exchange(url, headers, stream).await
}

async fn exchange(
    url: &Url,
    headers: &HeaderMap,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<(Answer, Option<String>), String> {
    let said = |it: hyper::Error| it.to_string();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(said)?;
    let path = match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    };
    let mut request = http::Request::get(path).body(Empty::<Bytes>::new());
    if let Ok(request) = &mut request {
        *request.headers_mut() = headers.clone();
        let authority = HeaderValue::from_str(url.authority()).map_err(|it| it.to_string())?;
        request.headers_mut().entry(header::HOST).or_insert(authority);
    }
    let request = request.map_err(|it| it.to_string())?;
    let answer = async move {
        let answer = sender.send_request(request).await?;
        let location = answer.headers().get(header::LOCATION);
        let location = location.map(|it| String::from_utf8_lossy(it.as_bytes()).into_owned());
        let status = answer.status();
        // A body that is too long or cut off still has a beginning; the status has been told.
        let body = match Limited::new(answer.into_body(), BODY_BYTES_MAX).collect().await {
            Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
            Err(_) => String::new(),
        };
        Ok((Answer { status, body }, location))
    };
    beside(answer, connection).await.map_err(said)
}

/// The answer, while the connection does its work. One that has closed has said all it will.
async fn beside<T>(answer: impl Future<Output = T>, connection: impl Future) -> T {
    let (answer, connection) = (std::pin::pin!(answer), std::pin::pin!(connection));
    match future::select(answer, connection).await {
        Either::Left((answer, _)) => answer,
        Either::Right((_, answer)) => answer.await,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::sync::Arc;

    use kactor_runtime::env::Machine;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use serde_json::json;

    use super::*;

    type Asked = Arc<std::sync::Mutex<Vec<String>>>;

    /// Answers each connection as `answers` says of its path, and notes what it was asked.
    fn serve(answers: &'static [(&'static str, &'static str)]) -> (u16, Asked) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let asked = Asked::default();
        let noted = asked.clone();
        std::thread::Builder::new()
            .spawn(move || {
                while let Ok((mut stream, _)) = listener.accept() {
                    let (mut text, mut buffer) = (String::new(), [0; 1024]);
                    while !text.contains("\r\n\r\n") {
                        let n = stream.read(&mut buffer).unwrap();
                        text.push_str(&String::from_utf8_lossy(&buffer[..n]));
                    }
                    let path = text.split(' ').nth(1).unwrap().to_owned();
                    let answer = answers.iter().find(|it| it.0 == path).map_or("404", |it| it.1);
                    noted.lock().unwrap().push(text);
                    write!(stream, "HTTP/1.1 {answer}\r\ncontent-length: 2\r\n\r\nok").unwrap();
                }
            })
            .unwrap();
        (port, asked)
    }

    fn get(port: u16, path: &str, headers: serde_json::Value) -> Result<Answer, String> {
        let get = json!({"port": port, "path": path, "httpHeaders": headers});
        let get: HttpGetAction = serde_json::from_value(get).unwrap();
        let machine = Machine::start();
        machine.block_on(async move { ask("127.0.0.1", port, &get, "probe").await }).unwrap()
    }

    #[test]
    fn the_request_names_itself_and_the_host_that_the_user_gave() {
        let (port, asked) = serve(&[("/healthz?full", "200")]);
        let answer = get(port, "healthz?full", json!([{"name": "Host", "value": "web.example"}]));
        assert_eq!(answer, Ok(Answer { status: StatusCode::OK, body: "ok".to_owned() }));
        let text = asked.lock().unwrap().join("").to_lowercase();
        assert!(text.starts_with("get /healthz?full http/1.1\r\n"), "{text}");
        assert!(text.contains("host: web.example\r\n") && text.contains("accept: */*"), "{text}");
        assert!(text.contains("user-agent: kube-probe/") && text.matches("host: ").count() == 1);
    }

    #[test]
    fn redirects_are_followed_on_the_host_and_end_somewhere() {
        let (port, asked) = serve(&[
            ("/a", "302\r\nlocation: /b"),
            ("/b", "307\r\nlocation: c?d"),
            ("/c?d", "503"),
            ("/away", "301\r\nlocation: http://192.0.2.1/"),
            ("/nowhere", "304"),
            ("/round", "302\r\nlocation: /round"),
        ]);
        let status = |path| get(port, path, json!([])).map(|it| it.status.as_u16());
        assert_eq!(status("/a"), Ok(503), "the last answer counts");
        assert_eq!(asked.lock().unwrap().len(), 3);
        assert_eq!(status("/away"), Ok(301), "another host is not asked");
        assert_eq!(status("/nowhere"), Ok(304));
        let why = status("/round").unwrap_err();
        assert!(why.ends_with("stopped after 10 redirects"), "{why}");
    }

    #[test]
    fn a_certificate_for_another_name_and_of_the_first_version_is_good_enough() {
        const THIRD_VERSION: [u8; 5] = [0xA0, 3, 2, 1, 2];
        let made = rcgen::generate_simple_self_signed(["other.example".to_owned()]).unwrap();
        let mut certificate = made.cert.der().to_vec();
        let at = certificate.windows(5).position(|it| it == THIRD_VERSION).unwrap();
        certificate[at + 4] = 0;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let key = provider.key_provider.load_private_key(key).unwrap();
        let shown = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.into()], key));
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(shown));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let serve = move || {
            let connection = rustls::ServerConnection::new(Arc::new(config)).unwrap();
            let mut stream = rustls::StreamOwned::new(connection, listener.accept().unwrap().0);
            assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
            write!(stream, "HTTP/1.1 200\r\ncontent-length: 2\r\n\r\nok").unwrap();
            let _ = stream.read(&mut [0; 1024]); // Until it hangs up.
        };
        std::thread::Builder::new().spawn(serve).unwrap();
        let get = json!({"port": port, "path": "/", "scheme": "HTTPS"});
        let get: HttpGetAction = serde_json::from_value(get).unwrap();
        let machine = Machine::start();
        let answer = machine.block_on(async move { ask("127.0.0.1", port, &get, "probe").await });
        assert_eq!(answer.unwrap(), Ok(Answer { status: StatusCode::OK, body: "ok".to_owned() }));
    }

    #[test]
    fn a_closed_port_is_told_in_words() {
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let why = get(closed, "/", json!([])).unwrap_err();
        assert!(why.starts_with("Get \"http://127.0.0.1:") && why.contains("refused"), "{why}");
    }
}
