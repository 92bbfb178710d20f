//! Serves the steps of `kactor rotate`, once every host supports rotated keys, and reports unfinished rotations
//! and the Secrets that no key decrypts.

use kactor_api::{
    Api, IGNORE_READ_ERROR_OPTION, RotatedKey, RotationProgress, RotationStep, Status,
    StatusReason, UndecryptableSecrets,
};
use kactor_cluster::records::ClusterRecords;
use kactor_protocol::store::Key;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Executor;
use kactor_state::LEVEL_ROTATED_KEYS;
use parking_lot::Mutex;

pub async fn rotate_key(
    api: &Api,
    records: &ClusterRecords,
    step: RotationStep,
    deadline: Deadline,
) -> Result<RotationProgress, Status> {
    let caught_up = api.store().read_index(deadline).await;
    caught_up.map_err(|it| Status::service_unavailable(it.to_string()))?;
    check_feature_level(records)?;
    let step_api = api.clone();
    // Encrypting many Secrets must not delay the other requests of this HTTP thread.
    let work = async move { step_api.rotate_key(step, deadline).await };
    api.env().run_on(Executor::Blocking, work).await
}

/// An older kactor would fail to decrypt Secrets and would accept revoked tokens. Once the cluster has the required
/// feature level, such a version can neither start nor join.
pub fn check_feature_level(records: &ClusterRecords) -> Result<(), Status> {
    if records.store().shared_state().read().feature_level() >= LEVEL_ROTATED_KEYS {
        return Ok(());
    }
    let hosts = records.hosts();
    let older = hosts.iter().filter(|(_, it)| it.feature_level < LEVEL_ROTATED_KEYS);
    let older: Vec<&str> = older.map(|(name, _)| name.as_str()).collect();
    let requirement = format!("key rotation requires feature level {LEVEL_ROTATED_KEYS}");
    Err(match older.is_empty() {
        true => Status::service_unavailable(format!(
            "{requirement}, which the leader has not enabled yet"
        )),
        false => Status::new(
            StatusReason::Conflict,
            format!("{requirement}; upgrade kactor on {} first", older.join(", ")),
        ),
    })
}

/// Returns the problems for `kactor status`.
pub fn problems(api: &Api) -> Vec<String> {
    let describe = |key| {
        let name = match key {
            RotatedKey::Secrets => "secrets-key",
            RotatedKey::Token => "token-key",
        };
        format!(
            "a key rotation is unfinished; unless it is running, run `kactor rotate {name}` again"
        )
    };
    match api.unfinished_rotations() {
        Ok(keys) => keys.into_iter().map(describe).collect(),
        Err(status) => vec![status.message.clone()],
    }
}

/// Returns a message for each Secret that this host cannot decrypt.
pub fn undecryptable_secrets(api: &Api, secrets: &Mutex<UndecryptableSecrets>) -> Vec<String> {
    let describe = |key: &Key| {
        let (namespace, name) = (key.namespace(), key.name());
        format!(
            "secret/{name} in namespace {namespace} cannot be decrypted, so lists of Secrets fail; if no control \
             host can read it, delete it with `kubectl delete --raw \
             '/api/v1/namespaces/{namespace}/secrets/{name}?{IGNORE_READ_ERROR_OPTION}=true'` and create it again"
        )
    };
    secrets.lock().refresh(api).iter().map(describe).collect()
}
