//! Lets a test observe, delay or reject the requests that replicas send.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::frame::{Frame, Rejection};
use kactor_protocol::{HostId, Message, codec};
use kactor_runtime::Transport;
use kactor_runtime::env::{BoxFuture, Env};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

pub enum Interception {
    Pass,
    /// Later requests overtake this one.
    Delay(Duration),
    Reject(Rejection),
}

type Rule = Box<dyn FnMut(&HostId, &Frame) -> Interception + Send>;

#[derive(Clone, Default)]
pub struct Interceptor(Arc<Mutex<Vec<Rule>>>);

impl Interceptor {
    /// Calls `rule` with the receiver and the body of each request of type `M`.
    pub fn on<M: Message + DeserializeOwned>(
        &self,
        mut rule: impl FnMut(&HostId, &M) -> Interception + Send + 'static,
    ) {
        self.0.lock().push(Box::new(move |to, frame| {
            match frame.header.message == M::DESCRIPTOR.id {
                true => rule(to, &codec::decode(&frame.body).unwrap()),
                false => Interception::Pass,
            }
        }));
    }

    /// Returns the requests of type `M` that are sent from now on, each with its receiver.
    pub fn record<M>(&self) -> Arc<Mutex<Vec<(HostId, M)>>>
    where
        M: Message + DeserializeOwned + Clone + Send + 'static,
    {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = requests.clone();
        self.on(move |to, request: &M| {
            recorded.lock().push((to.clone(), request.clone()));
            Interception::Pass
        });
        requests
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }

    pub fn wrap(&self, env: Env, inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(InterceptedTransport { interceptor: self.clone(), env, inner })
    }

    /// The first rule that does not pass the request decides.
    fn intercept(&self, to: &HostId, frame: &Bytes) -> Option<Interception> {
        let frame = Frame::decode(frame.clone()).unwrap();
        let mut rules = self.0.lock();
        rules.iter_mut().map(|rule| rule(to, &frame)).find(|it| !matches!(it, Interception::Pass))
    }
}

struct InterceptedTransport {
    interceptor: Interceptor,
    env: Env,
    inner: Arc<dyn Transport>,
}

impl Transport for InterceptedTransport {
    fn tell(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>> {
        self.inner.tell(to, frame)
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        match self.interceptor.intercept(to, &frame) {
            None | Some(Interception::Pass) => self.inner.ask(to, frame),
            Some(Interception::Reject(rejection)) => Box::pin(async { Err(rejection) }),
            Some(Interception::Delay(delay)) => {
                let (env, inner, to) = (self.env.clone(), self.inner.clone(), to.clone());
                Box::pin(async move {
                    env.sleep(delay).await;
                    inner.ask(&to, frame).await
                })
            }
        }
    }

    fn is_connected(&self, host: &HostId) -> bool {
        self.inner.is_connected(host)
    }
}
