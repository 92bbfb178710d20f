//! The dependencies of built-in and dynamic admission. None of them can write to the store.

use std::sync::Arc;

use kactor_runtime::env::Env;

use super::settings::AdmissionSettings;
use crate::allocate::ServiceAllocator;
use crate::authorize::authorizer::RequestAuthorizer;
use crate::conversion::Converter;
use crate::egress::EgressContext;
use crate::kinds::KindCache;
use crate::representation::ObjectCodec;
use crate::service_account::ServiceAccountTokens;
use crate::store_reader::StoreReader;

/// The dependencies of admission plugins, policies and webhooks.
pub(crate) struct AdmissionDeps {
    pub store: StoreReader,
    pub env: Env,
    pub kinds: Arc<KindCache>,
    pub codec: Arc<ObjectCodec>,
    pub converter: Arc<Converter>,
    pub authorizer: Arc<RequestAuthorizer>,
    pub tokens: Arc<ServiceAccountTokens>,
    pub client: EgressContext,
    pub allocator: ServiceAllocator,
    pub settings: Arc<AdmissionSettings>,
    /// Whether the store is a private copy for a what-if query (`Api::sandbox`). If so, nothing outside this process
    /// may be changed.
    pub is_sandbox: bool,
    /// See `ApiOptions::is_envtest`.
    pub is_envtest: bool,
}
