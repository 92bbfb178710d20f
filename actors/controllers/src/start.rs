//! Starts the cluster cache and all controllers.

use std::sync::Arc;

use kactor_api::Api;
use kactor_cache::events::EventWrite;
use kactor_cache::events::writer::{EventWriteResult, EventWriter};
use kactor_cache::reflector::{DecodeFn, SharedCache};
use kactor_model::well_known::{BOOTSTRAP_TOKEN_TYPE, SERVICE_ACCOUNT_TOKEN_TYPE};
use kactor_protocol::TraceId;
use kactor_runtime::env::{BoxFuture, Executor};
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{ActorStartError, ActorSystem, ChildSpec};
use kactor_store::StoredObject;
use serde_json::Value;

use crate::api_client::ControllerClient;
use crate::controller::Controller;
use crate::controller_actor::{ControllerActor, ReporterAccounts};
pub use crate::controller_actor::{ControllerContext, NodeLiveness, ReconcileHook};
use crate::controller_entry::ControllerEntry;
use crate::queue_metrics::WorkQueueMetrics;
use crate::selection::ControllerSelection;
pub use crate::table::ControllersConfig;
use crate::{bootstrap_tokens, cached_fields, table, token_secrets};

const VIEW: TaskSpec = TaskSpec::new(
    "view",
    Executor::Control,
    "applies the store's changes to the controllers' cache",
);
/// The trace ID of the Event writer's requests.
const UNTRACED: TraceId = TraceId::NONE;

/// Starts the host's shared cache, which watches the store until it stops.
///
/// Secrets are decrypted only for their metadata. Their annotations are dropped, because kubectl stores entire Secrets
/// in an annotation; only the annotations that identify a token Secret are kept. A bootstrap token gets
/// an annotation with its expiration.
pub fn start_cache(system: &ActorSystem, api: &Api) -> SharedCache {
    let cache = SharedCache::default();
    let (view, store, decode) = (cache.clone(), api.store().clone(), cache_decoder(api));
    system.env().start_pump(VIEW, async move || {
        view.clone().run_reflector(store.clone(), decode.clone()).await;
    });
    cache
}

/// Returns the function that decodes stored objects for the cache.
pub fn cache_decoder(api: &Api) -> DecodeFn {
    let api = api.clone();
    Arc::new(move |stored: &StoredObject| {
        stored.verify_body().ok()?;
        let value = &stored.value;
        if stored.key.resource() != "secrets" || !stored.key.group().is_empty() {
            return cached_fields::parse(&stored.key, &value.body);
        }
        let plaintext = api.decrypt_stored(stored)?;
        let mut secret: Value = serde_json::from_slice(&plaintext).ok()?;
        let secret = secret.as_object_mut()?;
        let is_token = secret.get("type").is_some_and(|it| it == SERVICE_ACCOUNT_TOKEN_TYPE);
        let lacks = |key: &str| {
            let value = secret.get("data").and_then(|it| it.get(key)?.as_str());
            value.is_none_or(str::is_empty)
        };
        let is_incomplete = is_token
            && ["token", "namespace", "ca.crt"].into_iter().any(lacks)
            && secret.get("immutable") != Some(&Value::Bool(true));
        let is_bootstrap_token = secret.get("type").is_some_and(|it| it == BOOTSTRAP_TOKEN_TYPE);
        let expiration = is_bootstrap_token.then(|| {
            bootstrap_tokens::secret_entry(secret.get("data").unwrap_or(&Value::Null), "expiration")
        });
        secret.retain(|field, _| matches!(field.as_str(), "apiVersion" | "kind" | "metadata"));
        let metadata = secret.get_mut("metadata")?.as_object_mut()?;
        if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
            let token_annotations = [token_secrets::ACCOUNT_NAME, token_secrets::ACCOUNT_UID];
            annotations.retain(|name, _| is_token && token_annotations.contains(&name.as_str()));
            if is_incomplete {
                annotations.insert(token_secrets::INCOMPLETE.to_owned(), "true".into());
            }
        }
        if let Some(expiration) = expiration {
            let annotations = serde_json::json!({bootstrap_tokens::EXPIRATION: expiration});
            metadata.insert("annotations".to_owned(), annotations);
        }
        Some(Value::Object(std::mem::take(secret)))
    })
}

/// Starts all controllers and returns their metrics. They only work while this host is the leader.
pub fn start_all(
    system: &ActorSystem,
    api: &Api,
    cache: &SharedCache,
    config: &ControllersConfig,
) -> Result<WorkQueueMetrics, ActorStartError> {
    start_selected(system, api, cache, config, &ControllerSelection::default())
}

/// Like `start_all`, for some of the controllers.
pub fn start_selected(
    system: &ActorSystem,
    api: &Api,
    cache: &SharedCache,
    config: &ControllersConfig,
    selection: &ControllerSelection,
) -> Result<WorkQueueMetrics, ActorStartError> {
    let mut context = ControllerContext::new(system, api, cache, config.liveness.clone());
    context.before_reconcile = config.before_reconcile.clone();
    context.sign = config.sign.clone();
    for entry in
        table::controllers(api, config).into_iter().filter(|it| selection.includes(it.name))
    {
        start_entry(&context, entry)?;
    }
    Ok(context.metrics)
}

impl ControllerContext {
    pub fn new(
        system: &ActorSystem,
        api: &Api,
        cache: &SharedCache,
        liveness: Option<Arc<dyn NodeLiveness>>,
    ) -> Self {
        let accounts = ReporterAccounts::default();
        Self {
            system: system.clone(),
            api: api.clone(),
            cache: cache.clone(),
            events: EventWriter::start(
                system.env(),
                cache.clone(),
                write_events(api, accounts.clone()),
            ),
            accounts,
            liveness,
            before_reconcile: None,
            sign: None,
            metrics: WorkQueueMetrics::default(),
        }
    }
}

/// Starts one controller as an actor with this name.
pub fn start<C: Controller>(
    context: &ControllerContext,
    name: &'static str,
    controller: C,
) -> Result<(), ActorStartError> {
    start_entry(context, ControllerEntry::new(name, controller))
}

/// Starts a controller's actor on the control executor. If the actor keeps failing, the failure escalates to the host.
fn start_entry(context: &ControllerContext, entry: ControllerEntry) -> Result<(), ActorStartError> {
    context.accounts.register(&entry);
    let actor_context = context.clone();
    let child = ChildSpec::new(entry.name, Executor::Control);
    let recorder = context.metrics.recorder(entry.name.trim_start_matches("controller/"));
    let factory =
        move || ControllerActor::new(entry.clone(), actor_context.clone(), recorder.clone());
    context.system.start(child, factory)?;
    Ok(())
}

/// Writes Events as the reporting controller. They are not fenced by the leader epoch, because a late Event is
/// harmless.
fn write_events(
    api: &Api,
    accounts: ReporterAccounts,
) -> kactor_cache::events::writer::EventWriteFn {
    let api = api.clone();
    Arc::new(move |reporter: Arc<str>, event: EventWrite| -> BoxFuture<EventWriteResult> {
        let name = accounts.get(&reporter);
        let client = ControllerClient {
            api: api.clone(),
            name,
            leader_epoch: None,
            trace: UNTRACED,
            sign: None,
        };
        Box::pin(async move { client.write_event(event).await })
    })
}
