//! Carries the nodes' connections to a proxy on the machine's loopback.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use tokio::net::{TcpListener, TcpStream};

use super::relay;
use crate::proxy::LoopbackProxy;

const PUMP: TaskSpec =
    TaskSpec::new("local/proxy", Executor::Http(0), "leads to the machine's proxy");
const CONNECTIONS_MAX: usize = 256;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// `listener` belongs to the switch.
pub fn start(env: &Env, proxy: LoopbackProxy, listener: std::net::TcpListener) {
    let pump_env = env.clone();
    env.start_pump(PUMP.instance(proxy.port), async move || {
        let Err(error) = accept(&pump_env, &proxy, &listener).await;
        report::result(Err(format!("failed to relay the proxy: {error}")));
    });
}

async fn accept(
    env: &Env,
    proxy: &LoopbackProxy,
    listener: &std::net::TcpListener,
) -> io::Result<Infallible> {
    report::waits_for("a connection");
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener.try_clone()?)?;
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = connections.next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((client, _)) => connections.push(forward(client, proxy)),
                Err(error) => {
                    report::failure(format_args!("failed to accept a connection: {error}"));
                    env.sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
}

async fn forward(mut client: TcpStream, proxy: &LoopbackProxy) {
    let Ok(mut server) = TcpStream::connect(&proxy.addresses[..]).await else {
        return relay::reset_on_close(&client);
    };
    // Both ends see a broken connection themselves.
    let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
}
