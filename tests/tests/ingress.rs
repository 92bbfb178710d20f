//! The built-in ingress in a running cluster, with a test backend and reserved ports.

use std::convert::Infallible;
use std::io;
use std::process::Command;
use std::time::Duration;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::port::ReservedPort;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{NodeRuntime, TestCluster, skip, wait_until};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Sends one request on a new connection and returns the response.
async fn fetch(port: u16) -> io::Result<String> {
    fetch_from(port, "web.example.com", "").await
}

async fn fetch_from(port: u16, host: &str, headers: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let request =
        format!("GET /hello HTTP/1.1\r\nhost: {host}\r\n{headers}connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// Retries until the response has this status code.
async fn wait_for_status(port: u16, code: u16) -> String {
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    loop {
        let response = fetch(port).await.unwrap_or_else(|it| it.to_string());
        if response.starts_with(&format!("HTTP/1.1 {code} ")) {
            return response;
        }
        assert!(!timeout.is_expired(), "waited for {code}: {response}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Echoes the head of every request.
async fn serve(listener: &TcpListener) -> io::Result<Infallible> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await?);
        }
        let length = head.len();
        let response =
            format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n");
        stream.write_all(&[response.as_bytes(), &head].concat()).await?;
    }
}

/// A local address that, unlike loopback addresses, is allowed as an endpoint. Traffic to it never leaves the machine.
struct LocalAddress;

impl LocalAddress {
    const ADDRESS: &str = "198.51.100.77";

    fn add() -> Option<Self> {
        Self::ip("replace").then_some(Self)
    }

    fn ip(action: &str) -> bool {
        let address = format!("{}/32", Self::ADDRESS);
        let result = Command::new("ip").args(["address", action, &address, "dev", "lo"]).status();
        result.is_ok_and(|it| it.success())
    }
}

impl Drop for LocalAddress {
    fn drop(&mut self) {
        Self::ip("del");
    }
}

#[test]
fn ingress_is_served_from_creation_to_deletion() {
    let (http, https) = (ReservedPort::reserve(), ReservedPort::reserve());
    let ports = [&http, &https].map(|it| it.number.to_string());
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    cluster.set_env("KACTOR_TEST_START_PANICS", "ingress-class ingress-withdrawal");
    cluster.spawn_with(&["--ingress-http-port", &ports[0], "--ingress-https-port", &ports[1]]);
    cluster.wait_ready();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let Some(local_address) = LocalAddress::add() else {
        return skip("adding an IP address needs root");
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let listener = runtime.block_on(TcpListener::bind((LocalAddress::ADDRESS, 0))).unwrap();
    let port = listener.local_addr().unwrap().port();

    kubectl.wait_for(&["get", "ingressclasses", "-o", "name"], |it| it.contains("/kactor"));
    wait_for_logged_panic(&cluster, "ingress-class");
    assert!(runtime.block_on(fetch(http.number)).is_err(), "nothing listens before it is needed");
    kubectl.ok(&["create", "ingress", "web", "--rule=web.example.com/*=web:80"]);
    assert_eq!(kubectl.field("ingress/web", ".spec.ingressClassName"), "kactor");
    runtime.block_on(wait_for_status(http.number, 503));
    let records = ["get", "configmaps", "--namespace=kube-system", "-o", "yaml"];
    kubectl.wait_for(&records, |it| it.contains("web.example.com"));
    wait_until("the trace shows that the controller received the Ingress", || {
        let output = cluster.kactor(&["trace", "ingress/web", "-n", &kubectl.namespace]).combined();
        let is_controller_message =
            |it: &str| it.contains("ingress-controller") && it.contains("CacheChanged");
        if output.lines().any(is_controller_message) { Ok(()) } else { Err(output) }
    });

    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"ports": [{"port": 80}]},
    });
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": port}],
        "endpoints": [{"addresses": [LocalAddress::ADDRESS], "conditions": {"ready": true}}],
    });
    // A host address is only allowed as a backend if a pod in the namespace has it.
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
        "spec": {"hostNetwork": true, "containers": [{"name": "web", "image": "web:v1"}]},
    });
    let status = json!({
        "status": {"podIP": LocalAddress::ADDRESS, "podIPs": [{"ip": LocalAddress::ADDRESS}]},
    });
    kubectl.wait_for(&["get", "serviceaccounts", "-o", "name"], |it| it.contains("/default"));
    kubectl.set_up(&service.to_string());
    kubectl.set_up(&slice.to_string());
    kubectl.wait_for(&["get", "events"], |it| it.contains("HostEndpoint"));
    wait_until("`why` names the host's own address as the cause", || {
        let output = cluster.kactor(&["why", "ingress/web", "-n", &kubectl.namespace]).combined();
        if output.contains("own address") { Ok(()) } else { Err(output) }
    });
    kubectl.set_up(&pod.to_string());
    let status = status.to_string();
    kubectl.ok(&["patch", "pod", "web", "--subresource=status", "--type=merge", "-p", &status]);
    let response = runtime.block_on(async {
        tokio::select! {
            biased;
            result = serve(&listener) => panic!("the backend stopped: {result:?}"),
            response = wait_for_status(http.number, 200) => response.to_lowercase(),
        }
    });
    for line in ["get /hello http/1.1", "host: web.example.com", "x-forwarded-for: 127.0.0.1"] {
        assert!(response.contains(line), "{response}");
    }
    let address = "jsonpath={.status.loadBalancer.ingress[*].ip}";
    kubectl.wait_for(&["get", "ingress", "web", "-o", address], |it| it == "127.0.0.1");
    let writer = cluster.kactor(&["inspect", "requests/ingress-controller"]);
    assert!(writer.is_ok(), "{}", writer.combined());

    kubectl.ok(&["delete", "ingress", "web"]);
    wait_until("the port is closed", || match runtime.block_on(fetch(http.number)) {
        Err(_) => Ok(()),
        Ok(response) => Err(response),
    });

    kubectl.ok(&["create", "ingress", "web", "--rule=web.example.com/*=web:80"]);
    kubectl.wait_for(&["get", "ingress", "web", "-o", address], |it| it == "127.0.0.1");
    cluster.kill();
    cluster.spawn_with(&["--disable", "ingress"]);
    cluster.wait_ready();
    kubectl.wait_for(&["get", "ingress", "web", "-o", address], str::is_empty);
    wait_for_logged_panic(&cluster, "ingress-withdrawal");
    drop(local_address);
}

fn wait_for_logged_panic(cluster: &TestCluster, actor: &str) {
    wait_until(&format!("{actor} has panicked"), || {
        let log = cluster.stderr();
        let is_logged = log.lines().any(|it| it.contains("actor failed") && it.contains(actor));
        is_logged.then_some(()).ok_or(log)
    });
}

/// The Ingresses redirect instead of having a backend, so a 301 means that a request was admitted.
#[test]
fn annotations_are_honored_or_stop_the_ingress() {
    let (http, https) = (ReservedPort::reserve(), ReservedPort::reserve());
    let ports = [&http, &https].map(|it| it.number.to_string());
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    cluster.spawn_with(&[
        "--ingress-http-port",
        &ports[0],
        "--ingress-https-port",
        &ports[1],
        "--ingress-class",
        "nginx",
    ]);
    cluster.wait_ready();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let wait_for = |name: &str, headers: &str, code: u16| {
        wait_until(&format!("{name} answers {code}"), || {
            let response =
                runtime.block_on(fetch_from(http.number, &format!("{name}.test"), headers));
            let response = response.unwrap_or_else(|it| it.to_string());
            if response.starts_with(&format!("HTTP/1.1 {code} ")) { Ok(()) } else { Err(response) }
        });
    };
    let nginx = |it: &str| format!("--annotation=nginx.ingress.kubernetes.io/{it}");
    let middleware = "traefik.ingress.kubernetes.io/router.middlewares";
    for (name, class, annotations) in [
        ("password", "nginx", vec![nginx("auth-type=basic"), nginx("auth-secret=users")]),
        (
            "office",
            "nginx",
            vec![nginx("whitelist-source-range=192.0.2.0/24"), nginx("proxy-buffer-size=8k")],
        ),
        (
            "middleware",
            "nginx",
            vec![format!("--annotation={middleware}=default-login@kubernetescrd")],
        ),
        ("unclaimed", "traefik", vec![]),
    ] {
        let (rule, redirect) =
            (format!("--rule={name}.test/*=web:80"), nginx("permanent-redirect=https://new.test/"));
        let mut arguments = vec!["create", "ingress", name, "--class", class, &rule, &redirect];
        arguments.extend(annotations.iter().map(String::as_str));
        kubectl.ok(&arguments);
    }
    let (login, forwarded) =
        ("authorization: Basic YWRhOnRlc3Q=\r\n", "x-forwarded-for: 192.0.2.7\r\n");
    wait_for("middleware", "", 503);
    wait_for("password", login, 503);
    wait_for("office", forwarded, 403);
    wait_for("unclaimed", "", 404);
    let warnings =
        ["get", "events", "--field-selector", "involvedObject.kind=Ingress,type=Warning"];
    let expected = [middleware, "proxy-buffer-size", "Secret \"users\"", "--ingress-class traefik"];
    kubectl.wait_for(&warnings, |events| expected.iter().all(|it| events.contains(it)));
    wait_until("`why` names the cause that the proxy reports", || {
        let output =
            cluster.kactor(&["why", "ingress/middleware", "-n", &kubectl.namespace]).combined();
        if output.contains("with RouteNotServed") { Ok(()) } else { Err(output) }
    });

    kubectl.ok(&[
        "create",
        "secret",
        "generic",
        "users",
        "--from-literal=auth=ada:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=",
    ]);
    wait_for("password", "", 401);
    wait_for("password", login, 301);
    let settings = ["--from-literal=trusted-proxies=127.0.0.1", "--from-literal=access-log=true"];
    kubectl.with_namespace("kube-system").ok(&[
        "create",
        "configmap",
        "ingress-settings",
        settings[0],
        settings[1],
    ]);
    wait_for("office", forwarded, 301);
    wait_until("the access log has the request", || {
        let log = cluster.stderr();
        let is_logged =
            log.contains("client=192.0.2.7 method=GET host=office.test path=\"/hello\" status=301");
        if is_logged { Ok(()) } else { Err(log) }
    });
}
