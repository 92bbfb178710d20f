//! Fetches the ConfigMaps, Secrets and service account tokens that a pod references.

use std::sync::Arc;

use kactor_interfaces::ControlPlaneClient;
use kactor_json::json;
use kactor_mounts::content::POD_BYTES_MAX;
use kactor_pod::references::{
    self, FetchedObjects, RequiredObjects, config_map_entries, secret_entries,
};
use kactor_pod::spec::Pod;
use kactor_protocol::node::{ApiVerb, CallApi};
use kactor_runtime::env::Env;

use crate::api::{ApiCallError, core_target, get_namespaced};
use crate::token_cache::{ClockReading, TokenCache};

/// Why a pod's references could not be fetched.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReferenceFetchError {
    #[error(transparent)]
    Api(#[from] ApiCallError),
    #[error("the pod's ConfigMaps and Secrets take more than {} bytes", POD_BYTES_MAX)]
    TooLarge,
}

#[derive(Clone)]
pub(crate) struct ReferenceFetcher {
    pub env: Env,
    pub control_plane: Arc<dyn ControlPlaneClient>,
    pub tokens: Arc<TokenCache>,
}

impl ReferenceFetcher {
    pub async fn fetch(
        &self,
        pod: &Pod,
        required: &RequiredObjects,
    ) -> Result<FetchedObjects, ReferenceFetchError> {
        let mut fetched = FetchedObjects::default();
        let mut bytes = 0;
        let mut add_to_total = |entries: &references::ObjectData| {
            bytes += entries.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
            match bytes > POD_BYTES_MAX {
                true => Err(ReferenceFetchError::TooLarge),
                false => Ok(()),
            }
        };
        for name in &required.config_maps {
            if let Some(object) =
                get_namespaced(self.control_plane.as_ref(), pod, "configmaps", name).await?
            {
                add_to_total(
                    fetched.config_maps.entry(name.clone()).or_insert(config_map_entries(&object)),
                )?;
            }
        }
        for name in &required.secrets {
            if let Some(object) =
                get_namespaced(self.control_plane.as_ref(), pod, "secrets", name).await?
            {
                add_to_total(
                    fetched.secrets.entry(name.clone()).or_insert(secret_entries(&object)),
                )?;
            }
        }
        for token in &required.tokens {
            let (uid, now) = (&pod.metadata.uid, ClockReading::now(&self.env));
            let jwt = match self.tokens.get(uid, token, now) {
                Some(jwt) => jwt,
                None => {
                    let jwt = self.request_token(pod, token).await?;
                    self.tokens.put(uid, token, jwt.clone(), now);
                    jwt
                }
            };
            fetched.tokens.insert(token.clone(), jwt);
        }
        Ok(fetched)
    }

    async fn request_token(
        &self,
        pod: &Pod,
        request: &references::TokenSpec,
    ) -> Result<String, ApiCallError> {
        let account = pod.spec.service_account_name.as_deref().unwrap_or("default");
        let mut target = core_target("serviceaccounts", &pod.metadata.namespace, account);
        target.subresource = Some("token".to_owned());
        let audiences: Vec<&String> = request.audience.iter().collect();
        let body = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {
                "audiences": audiences,
                "expirationSeconds": request.expiration_seconds,
                "boundObjectRef": {
                    "apiVersion": "v1", "kind": "Pod",
                    "name": pod.metadata.name, "uid": pod.metadata.uid,
                },
            },
        });
        let call = CallApi {
            verb: ApiVerb::Create,
            target,
            options: vec![],
            body: body.to_string().into(),
        };
        let reply = self.control_plane.call(call).await?;
        let response = kactor_json::parse(&reply.body).unwrap_or_default();
        match response["status"]["token"].as_str() {
            Some(token) if reply.code < 300 => Ok(token.to_owned()),
            _ => Err(ApiCallError::rejected(reply.code, &reply.body)),
        }
    }
}
