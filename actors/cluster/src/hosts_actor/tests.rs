//! Tests for the hosts actor on an in-memory store.

use std::sync::mpsc::sync_channel;

use kactor_protocol::Incarnation;
use kactor_runtime::env::{Executor, HostRuntime};
use kactor_runtime::{ActorSystem, ChildSpec, LocalDelivery};
use kactor_store::Store;
use parking_lot::Mutex;

use super::*;
use crate::host::FIRST_REPLICA;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a host that does not create its own record, unless the caller sets `bootstrap_replica`.
fn local_host(name: &str, on_hosts: OnHosts) -> LocalHost {
    let info = || HostInfo {
        address: ([192, 0, 2, 1], 6443).into(),
        version: "0.3.0".to_owned(),
        feature_level: 100,
        started_at: Timestamp(0),
    };
    LocalHost {
        host: HostId::new(name).unwrap(),
        key_hash: KeyHash::of(name.as_bytes()),
        bootstrap_replica: None,
        info: Arc::new(info),
        on_hosts,
    }
}

#[test]
fn record_that_arrives_during_the_first_notification_is_not_missed() {
    let runtime = HostRuntime::start();
    let env = runtime.env();
    let records = ClusterRecords::new(Store::in_memory(env.clone()), "c".to_owned());
    let (sender, notifications) = sync_channel(8);
    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock();
    let on_hosts: OnHosts = {
        let gate = gate.clone();
        Arc::new(move |hosts, revision| {
            sender.send((hosts.len(), revision)).unwrap();
            drop(gate.lock());
        })
    };
    let (local, actor_records) = (local_host("b", on_hosts), records.clone());
    let system =
        ActorSystem::new(env.clone(), local.host.clone(), Incarnation(1), LocalDelivery::ByValue);
    let create = move || HostsActor::new(actor_records.clone(), local.clone(), ReplicaId(2));
    system.start(ChildSpec::new(HOSTS, Executor::Control), create).unwrap();
    assert_eq!(notifications.recv_timeout(TIMEOUT), Ok((0, records.store().revision())));

    let mut first = local_host("a", Arc::new(|_, _| {}));
    first.bootstrap_replica = Some(FIRST_REPLICA);
    runtime.block_on(write_own_record(&records, &first)).unwrap().unwrap();
    drop(closed);
    assert_eq!(notifications.recv_timeout(TIMEOUT), Ok((1, records.store().revision())));
}
