//! Tests of PVC updates for local volumes, with a fake quota.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use kactor_interfaces::{ControlPlaneClient, NoResponseError};
use kactor_json::json;
use kactor_mounts::content::VolumePayload;
use kactor_mounts::volume_spec::Volume;
use kactor_pod::spec::Pod;
use kactor_protocol::node::ApiReply;
use kactor_runtime::env::HostRuntime;

use super::*;
use crate::volumes::backend::{VolumeBackend, VolumeBackendError};

/// A capacity for which every PVC update conflicts.
const CONFLICTING_SIZE: &str = "3k";

/// A fake disk and API server that record all calls in one list.
struct FakeBackend {
    has_quotas: bool,
    /// The HTTP status returned for a GET of the PVC.
    read_code: u16,
    limit: Mutex<u64>,
    calls: Mutex<Vec<String>>,
}

#[async_trait]
impl VolumeBackend for FakeBackend {
    async fn mount(
        &self,
        _: &Pod,
        _: &[Volume],
        _: BTreeMap<String, VolumePayload>,
        _: &str,
    ) -> Result<BTreeMap<String, PathBuf>, VolumeBackendError> {
        Ok(BTreeMap::new())
    }

    async fn unmount(&self, _: &str) -> Result<(), VolumeBackendError> {
        Ok(())
    }

    async fn write_file(
        &self,
        _: &str,
        _: &str,
        _: Vec<u8>,
    ) -> Result<PathBuf, VolumeBackendError> {
        Ok(PathBuf::new())
    }

    async fn read_file(&self, _: &str, _: &str, _: usize) -> Vec<u8> {
        Vec::new()
    }

    fn local_volumes_dir(&self) -> PathBuf {
        "/data".into()
    }

    async fn apply_quota(
        &self,
        _: &LocalVolume,
        bytes: u64,
    ) -> Result<Option<Result<QuotaUsage, QuotaUnavailable>>, VolumeBackendError> {
        if !self.has_quotas {
            return Ok(Some(Err(QuotaUnavailable::NoQuotas)));
        }
        let (mut limit, mut calls) = (self.limit.lock(), self.calls.lock());
        *limit = bytes.max(*limit);
        calls.push(format!("limit {limit}"));
        let (limit_bytes, used_bytes) = (*limit, calls.len() as u64);
        Ok(Some(Ok(QuotaUsage {
            limit_bytes,
            used_bytes,
            available_bytes: 9,
            used_inodes: 1,
            available_inodes: 9,
        })))
    }
}

#[async_trait]
impl ControlPlaneClient for FakeBackend {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        if call.verb == ApiVerb::Get {
            let body = claimed_volume("1k").claim.to_string().into();
            return Ok(ApiReply { code: self.read_code, body });
        }
        let body: Value = serde_json::from_slice(&call.body).unwrap();
        let fields = ["reason", "involvedObject.uid", "status.capacity.storage"];
        let fields = fields.map(|it| json::text(&body, it)).join(" ");
        self.calls.lock().push(format!("{} {}", call.target.resource, fields.trim()));
        let code = if json::text(&body, "status.capacity.storage") == CONFLICTING_SIZE {
            409
        } else {
            200
        };
        Ok(ApiReply { code, body: bytes::Bytes::new() })
    }
}

/// A volume whose PVC reports a capacity of 1k.
fn claimed_volume(capacity: &str) -> ClaimedVolume {
    let claim_ref = json!({"namespace": "d", "name": "c", "uid": "u"});
    let spec = json!({"capacity": {"storage": capacity}, "claimRef": claim_ref});
    ClaimedVolume {
        volume_name: "data".to_owned(),
        claim: json!({"metadata": claim_ref, "status": {"capacity": {"storage": "1k"}}}),
        volume: json!({"metadata": {"name": "v"}, "spec": spec}),
    }
}

fn recorded_calls(
    has_quotas: bool,
    read_code: u16,
    test: impl AsyncFnOnce(&VolumeContext),
) -> Vec<String> {
    let runtime = HostRuntime::start();
    let backend = Arc::new(FakeBackend {
        has_quotas,
        read_code,
        limit: Mutex::default(),
        calls: Mutex::default(),
    });
    let ctx = VolumeContext {
        volumes: backend.clone(),
        ..crate::pod_actions::tests::test_dependencies(&runtime, backend.clone()).volume_context()
    };
    runtime.block_on(test(&ctx)).unwrap();
    backend.calls.lock().clone()
}

#[test]
fn reports_unenforced_size_once_and_still_expands() {
    let calls = recorded_calls(false, 200, async |ctx| {
        set_up(ctx, "a", &claimed_volume("1k")).await.unwrap();
        set_up(ctx, "b", &claimed_volume("2k")).await.unwrap();
        assert_eq!(ctx.quotas.usage_of("a"), []);
    });
    assert_eq!(calls, ["events SizeNotEnforced u", "persistentvolumeclaims 2k"]);
}

#[test]
fn raises_quota_before_updating_pvc_and_tracks_usage() {
    let calls = recorded_calls(true, 200, async |ctx| {
        let bytes = || ctx.quotas.usage_of("a")[0].usage.bytes.map(|it| (it.total, it.used));
        set_up(ctx, "a", &claimed_volume("1k")).await.unwrap();
        assert_eq!(bytes(), Some((1000, 1)));
        expand(ctx, &claimed_volume("2k").volume).await.unwrap();
        measure(ctx, "a").await;
        assert_eq!(bytes(), Some((2000, 4)));
        ctx.quotas.forget_pod("a");
        measure(ctx, "a").await;
        assert_eq!(ctx.quotas.usage_of("a"), []);
    });
    assert_eq!(calls, ["limit 1000", "limit 2000", "persistentvolumeclaims 2k", "limit 2000"]);
}

#[test]
fn skips_pvc_update_without_a_pod() {
    let calls = recorded_calls(true, 403, async |ctx| {
        expand(ctx, &claimed_volume("2k").volume).await.unwrap()
    });
    assert_eq!(calls, ["limit 2000"]);
}

#[test]
fn pvc_conflict_does_not_block_pod() {
    let calls = recorded_calls(true, 200, async |ctx| {
        set_up(ctx, "a", &claimed_volume(CONFLICTING_SIZE)).await.unwrap();
        assert!(
            expand(ctx, &claimed_volume(CONFLICTING_SIZE).volume).await.is_err(),
            "the expansion must be retried"
        );
    });
    assert_eq!(calls, ["limit 3000", "persistentvolumeclaims 3k"].repeat(3));
}
