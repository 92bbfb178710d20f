//! What a claim is told of its folder, with a pretended quota.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use kactor_protocol::node::ApiReply;
use kactor_runtime::env::Machine;
use kactor_volumes::content::Files;
use kactor_volumes::plan::Volume;
use serde_json::json;

use super::*;
use crate::ports::{ControlPlane, Unanswered, VolumeFailure, VolumeHost};
use crate::spec::Pod;

/// A size at which somebody else changes the claim, again and again.
const CONTESTED: &str = "3k";

/// A disk and an API that note, in one order, what is done to them.
struct World {
    has_quotas: bool,
    /// What the API answers to whoever reads the claim.
    read_code: u16,
    limit: Mutex<u64>,
    done: Mutex<Vec<String>>,
}

#[async_trait]
impl VolumeHost for World {
    async fn mount(
        &self,
        _: &Pod,
        _: &[Volume],
        _: BTreeMap<String, Files>,
        _: &str,
    ) -> Result<BTreeMap<String, PathBuf>, VolumeFailure> {
        Ok(BTreeMap::new())
    }

    async fn unmount(&self, _: &str) -> Result<(), VolumeFailure> {
        Ok(())
    }

    async fn write_file(&self, _: &str, _: &str, _: Vec<u8>) -> Result<PathBuf, VolumeFailure> {
        Ok(PathBuf::new())
    }

    async fn read_file(&self, _: &str, _: &str, _: usize) -> Vec<u8> {
        Vec::new()
    }

    fn folders(&self) -> PathBuf {
        "/data".into()
    }

    async fn keep_size(
        &self,
        _: &str,
        bytes: u64,
    ) -> Result<Option<Result<Fill, Unkept>>, VolumeFailure> {
        if !self.has_quotas {
            return Ok(Some(Err(Unkept::NoQuotas)));
        }
        let (mut limit, mut done) = (self.limit.lock().unwrap(), self.done.lock().unwrap());
        *limit = bytes.max(*limit);
        done.push(format!("limit {limit}"));
        let (limit_bytes, used_bytes) = (*limit, done.len() as u64);
        Ok(Some(Ok(Fill {
            limit_bytes,
            used_bytes,
            available_bytes: 9,
            used_inodes: 1,
            available_inodes: 9,
        })))
    }
}

#[async_trait]
impl ControlPlane for World {
    async fn call(&self, call: CallApi) -> Result<ApiReply, Unanswered> {
        if call.verb == ApiVerb::Get {
            let body = claimed("1k").claim.to_string().into();
            return Ok(ApiReply { code: self.read_code, body });
        }
        let body: Value = serde_json::from_slice(&call.body).unwrap();
        let said = ["reason", "involvedObject.uid", "status.capacity.storage"];
        let said = said.map(|it| tree::text(&body, it)).join(" ");
        self.done.lock().unwrap().push(format!("{} {}", call.target.resource, said.trim()));
        let code =
            if tree::text(&body, "status.capacity.storage") == CONTESTED { 409 } else { 200 };
        Ok(ApiReply { code, body: bytes::Bytes::new() })
    }
}

/// Its claim knows of 1k.
fn claimed(capacity: &str) -> Claimed {
    let named = json!({"namespace": "d", "name": "c", "uid": "u"});
    let spec = json!({"capacity": {"storage": capacity}, "claimRef": named});
    Claimed {
        own: "data".to_owned(),
        claim: json!({"metadata": named, "status": {"capacity": {"storage": "1k"}}}),
        volume: json!({"metadata": {"name": "v"}, "spec": spec}),
    }
}

fn done(has_quotas: bool, read_code: u16, test: impl AsyncFnOnce(&Host)) -> Vec<String> {
    let machine = Machine::start();
    let world =
        Arc::new(World { has_quotas, read_code, limit: Mutex::default(), done: Mutex::default() });
    let host =
        Host { volumes: world.clone(), ..crate::perform::tests::host(&machine, world.clone()) };
    machine.block_on(test(&host)).unwrap();
    world.done.lock().unwrap().clone()
}

#[test]
fn a_claim_hears_once_that_its_size_is_not_kept_and_grows_all_the_same() {
    let done = done(false, 200, async |host| {
        begin(host, "a", &claimed("1k")).await.unwrap();
        begin(host, "b", &claimed("2k")).await.unwrap();
        assert_eq!(host.sizes.usage_of("a"), []);
    });
    assert_eq!(done, ["events SizeNotEnforced u", "persistentvolumeclaims 2k"]);
}

#[test]
fn the_quota_grows_before_the_claim_says_so_and_its_use_is_known() {
    let done = done(true, 200, async |host| {
        let bytes = || host.sizes.usage_of("a")[0].usage.bytes.map(|it| (it.total, it.used));
        begin(host, "a", &claimed("1k")).await.unwrap();
        assert_eq!(bytes(), Some((1000, 1)));
        grow(host, &claimed("2k").volume).await.unwrap();
        measure(host, "a").await;
        assert_eq!(bytes(), Some((2000, 4)));
        host.sizes.forget_pod("a");
        measure(host, "a").await;
        assert_eq!(host.sizes.usage_of("a"), []);
    });
    assert_eq!(done, ["limit 1000", "limit 2000", "persistentvolumeclaims 2k", "limit 2000"]);
}

#[test]
fn a_claim_without_a_pod_is_left_to_its_next_one() {
    let done = done(true, 403, async |host| grow(host, &claimed("2k").volume).await.unwrap());
    assert_eq!(done, ["limit 2000"]);
}

#[test]
fn a_claim_that_others_change_holds_up_no_pod() {
    let done = done(true, 200, async |host| {
        begin(host, "a", &claimed(CONTESTED)).await.unwrap();
        assert!(grow(host, &claimed(CONTESTED).volume).await.is_err(), "so it is tried again");
    });
    assert_eq!(done, ["limit 3000", "persistentvolumeclaims 3k"].repeat(3));
}
