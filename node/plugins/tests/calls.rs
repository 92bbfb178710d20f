//! Calls over a real socket: responses, error statuses, and plugins that are missing, hung or not speaking gRPC.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::Path;
use std::time::Duration;

use kactor_plugins::{GrpcCallError, GrpcCode, GrpcResponse, PluginClient, serve};
use kactor_runtime::env::{Env, Executor, HostRuntime};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, PartialEq, Message)]
struct Text {
    #[prost(string, tag = "1")]
    text: String,
}

fn text(it: &str) -> Text {
    Text { text: it.to_owned() }
}

fn start_echo_server(env: &Env, socket: &Path) {
    let listener = UnixListener::bind(socket).unwrap();
    let served = serve(env.clone(), listener, |method, request| match method {
        "/test.Echo/Echo" => GrpcResponse::unary(request, |it: Text| Ok(it)),
        "/test.Echo/Fail" => {
            GrpcResponse::unary(request, |it: Text| Err::<Text, _>((GrpcCode::NOT_FOUND, it.text)))
        }
        other => GrpcResponse::unimplemented(other),
    });
    env.spawn(Executor::Node, served);
}

#[test]
fn returns_response_error_status_or_unimplemented() {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("echo.sock");
    let test = async {
        start_echo_server(&env, &socket);
        let plugin = PluginClient::new(env.clone(), &socket);
        let long = text(&"größer ".repeat(100_000));
        let echoed: Text = plugin.call("/test.Echo/Echo", &long, TIMEOUT).await.unwrap();
        assert_eq!(echoed, long);
        let not_found = plugin.call::<Text>("/test.Echo/Fail", &text("no ünit\n"), TIMEOUT).await;
        let not_found = not_found.unwrap_err();
        assert!(
            not_found.has_code(GrpcCode::NOT_FOUND) && not_found.is_outcome_known(),
            "{not_found}"
        );
        assert_eq!(not_found.to_string(), "rpc error: code = NotFound desc = no ünit\n");
        let unknown =
            plugin.call::<Text>("/test.Echo/Unknown", &text(""), TIMEOUT).await.unwrap_err();
        assert!(unknown.has_code(GrpcCode::UNIMPLEMENTED), "{unknown}");
    };
    runtime.block_on(test).unwrap();
    runtime.stop();
}

#[test]
fn reports_missing_hung_and_non_grpc_plugins() {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let dir = tempfile::tempdir().unwrap();
    let socket_path = |name: &str| dir.path().join(name);
    let test = async {
        let missing = PluginClient::new(env.clone(), socket_path("missing.sock"));
        let error = missing.call::<Text>("/a/B", &text(""), TIMEOUT).await.unwrap_err();
        assert!(
            matches!(error, GrpcCallError::Unreachable { .. }) && error.is_outcome_known(),
            "{error}"
        );

        let _hung_listener = UnixListener::bind(socket_path("hung.sock")).unwrap();
        let hung = PluginClient::new(env.clone(), socket_path("hung.sock"));
        let error = hung.call::<Text>("/a/B", &text(""), Duration::from_millis(50)).await;
        let error = error.unwrap_err();
        assert!(
            matches!(error, GrpcCallError::Timeout { .. }) && !error.is_outcome_known(),
            "{error}"
        );

        let listener = UnixListener::bind(socket_path("http1.sock")).unwrap();
        env.spawn(Executor::Node, async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
                let _ = stream.read_to_end(&mut Vec::new()).await;
            }
        });
        let non_grpc = PluginClient::new(env.clone(), socket_path("http1.sock"));
        let error =
            non_grpc.call::<Text>("/a/B", &text(""), TIMEOUT).await.unwrap_err().to_string();
        assert!(error.contains("http1.sock"), "{error}");
    };
    runtime.block_on(test).unwrap();
    runtime.stop();
}

#[test]
fn receives_streamed_messages() {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("stream.sock");
    let test = async {
        let listener = UnixListener::bind(&socket).unwrap();
        let served = serve(env.clone(), listener, |method, _| {
            let (sender, response) = GrpcResponse::streaming();
            for it in ["one", "two"] {
                assert!(sender.send(&text(it)));
            }
            if method == "/test.Stream/Endless" {
                std::mem::forget(sender);
            }
            response
        });
        env.spawn(Executor::Node, served);
        let plugin = PluginClient::new(env.clone(), &socket);
        let (mut received, request) = (Vec::new(), text(""));
        let finite =
            plugin.call_streaming("/test.Stream/All", &request, |it: Text| received.push(it.text));
        assert_eq!(finite.await, Ok(()));
        assert_eq!(received, ["one", "two"]);
        let endless = plugin.call_streaming("/test.Stream/Endless", &request, |_: Text| {});
        tokio::select! {
            biased;
            end = endless => panic!("the endless stream ended: {end:?}"),
            () = env.sleep(Duration::from_millis(50)) => {}
        }
    };
    runtime.block_on(test).unwrap();
    runtime.stop();
}
