//! Tests of the API on a store whose disk is full.

use std::sync::Arc;

use async_trait::async_trait;
use kactor_json::json;
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_store::{Command, CommandOutcome, Log, LogStatus, ReadError, ReservePriority, Store};

use super::batch::{fixture_with_leases, renewal};
use super::fixture::ApiFixture;
use crate::{Api, PatchType};

/// Accepts only marked proposals.
struct FullLog(Store);

#[async_trait]
impl Log for FullLog {
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        if let Command::Transact { proposal, .. } = &command
            && ReservePriority::of(proposal).is_none()
        {
            return Err(ProposeError::Full);
        }
        self.0.submit(command, deadline).await
    }

    async fn read_index(&self, _: Deadline) -> Result<u64, ReadError> {
        Ok(self.0.shared_state().read().applied_index())
    }

    fn status(&self) -> LogStatus {
        self.0.status()
    }
}

#[tokio::test]
async fn encrypted_object_is_deleted_and_leases_are_renewed() {
    let fixture = fixture_with_leases(&["a", "b"]).await;
    let secret = json!({"metadata": {"name": "s", "finalizers": ["a.io/a", "a.io/b"]}});
    fixture.create("secrets", secret).await.unwrap();
    let (inner, env) = (fixture.api.store().clone(), fixture.api.env().clone());
    let store = Store::new(env.clone(), inner.shared_state().clone(), Arc::new(FullLog(inner)));
    let api = Api::new(store, env, fixture.api.config().clone()).unwrap();
    let fixture = ApiFixture { api, ..fixture };

    fixture.delete("secrets/s", json!({})).await.unwrap();
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    let refusal = fixture.patch("secrets/s", PatchType::Merge, labels).await.unwrap_err();
    assert!(refusal.code == 503 && refusal.message.contains("kactor volume list"), "{refusal}");
    for finalizers in [json!(["a.io/a"]), json!([])] {
        let patch = json!({"metadata": {"finalizers": finalizers}});
        fixture.patch("secrets/s", PatchType::Merge, patch).await.unwrap();
    }
    assert_eq!(fixture.get("secrets/s").await.unwrap_err().code, 404);

    let renewals = ["a", "b"].map(|it| renewal(&fixture, it, it, "07"));
    assert!(fixture.api.merge_patch_batch(&renewals).await.iter().all(Result::is_ok));
}
