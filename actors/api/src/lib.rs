//! The API server core: the write pipeline, reads and watches. Every request for cluster state goes through [`Api`].
//!
//! All kinds share one pipeline: parse → convert → default → prune or strict check → mutate → validate → propose. A
//! kind is an entry in the registry of kactor-objects. HTTP clients, controllers, the scheduler and nodes all send the
//! same [`Request`]. A write is planned synchronously against the local state and committed with `Store::propose`.
//! After a conflict it is planned again against newer state (`commit.rs`).

#![forbid(unsafe_code)]

mod access;
mod actions;
pub mod activity;
mod admission;
mod admission_output;
mod admit;
mod aggregation;
mod allocate;
pub mod api;
mod api_services;
pub mod audit;
mod authentication;
mod author;
pub mod authorize;
mod batch;
mod body;
mod body_chunk;
mod body_layout;
mod bootstrap;
mod client_cas;
mod commit;
mod component_status;
mod config_file;
mod continue_token;
mod conversion;
mod delete;
mod discovery;
mod dispatch;
mod disruption;
pub mod egress;
mod encrypt;
mod field_masks;
mod fields;
mod flow_control;
mod former_managers;
pub mod fuzz;
mod generated_name;
mod go_duration;
mod host_names;
mod identity;
mod import;
pub mod internal_client;
mod internal_keys;
mod invalid_field;
mod items;
mod key_rotation;
mod keyring;
mod kind_rules;
mod kinds;
mod outcome;
mod preflight;
mod quota_locks;
mod read;
mod representation;
pub mod request;
mod resource_metrics;
mod resource_version;
mod reviews;
mod row_template;
mod selection;
mod service_account;
mod service_range;
mod shared_events;
mod splice;
mod stage;
mod store_reader;
mod table_rows;
mod token;
mod token_trust;
mod undecryptable;
mod unset_fields;
mod user_info;
pub mod watch;
mod watch_event;
pub mod webhook_client;
mod webhooks;
mod write;
pub mod yaml;

pub use activity::{ActivityRecord, ActivitySink, NullSink, RequestOutcome};
pub use admission::default_toleration_seconds::DefaultTolerations;
pub use admission::settings::{
    AdmissionSettings, FixedPluginError, OptionalPlugin, UnknownPluginError,
};
pub use admission::trial_reason;
pub use aggregation::DiscoveryFetchError;
pub use api::{Api, ApiConfig, ApiError, ApiOptions, Endpoint};
pub use api_services::{AggregatedApi, ApiServices};
pub use audit::{AuditRecord, AuditSink};
pub use authentication::{AuthenticationConfig, TokenWebhook};
pub use author::{Author, AuthorTag, ClientSession};
pub use authorize::attributes::{Attributes, RequestTarget};
pub use authorize::chain::AuthorizerChain;
pub use authorize::decision::AuthorizationDecision;
pub use authorize::kubelet_client::{KUBELET_CLIENT_GROUP, KUBELET_CLIENT_PREFIX};
pub use body_chunk::BodyChunk;
pub use bootstrap::NAMESPACES;
pub use component_status::source::{ComponentError, ComponentHealth};
pub use config_file::ConfigError;
pub use config_file::parse as config_document;
pub use egress::{Egress, EgressError, MockEgress};
pub use encrypt::EncryptionKey;
pub use field_masks::parse_without_managed_fields;
pub use flow_control::{
    DigestTarget, FlowClassification, FlowControlConfig, FlowSchemaMatcher, LevelLimit,
    PriorityLevel, QueuingConfig, RequestDigest,
};
pub use go_duration::parse_go_duration;
pub use import::{ImportEncodeError, ImportEncoder};
pub use internal_keys::{INTERNAL_GROUP, allocation_key};
pub use items::ListItems;
pub use kactor_objects::status::{Status, StatusReason};
pub use key_rotation::{RotatedKey, RotationProgress, RotationStep, rotation_error_status};
pub use keyring::{KeyTrust, KeyringError, RotationPhase};
pub use request::{
    ApiResponseBody, ApplyConflicts, Body, Bookmarks, Caller, DeletionPropagation, DryRun,
    FieldValidation, IncludeObject, InitialEvents, Operation, Options, PatchType, Preconditions,
    Request, Resource, Response, ResponseFormat, User, VersionMatch, WatchRequest,
};
pub use resource_metrics::source::{ContainerKey, MetricsSource, NodeUsage, UsageSample};
pub use service_account::VerifiedToken;
pub use service_range::{ServiceRange, ServiceRangeError};
pub use token::{KeyIdForm, TokenError, TokenKeys};
pub use token_trust::TokenTrust;
pub use undecryptable::{IGNORE_READ_ERROR_OPTION, UndecryptableSecrets};
pub use watch::{EventType, ObjectWatch, WatchEvent};
pub use watch_event::WatcherCount;
pub use webhook_client::WebhookEndpoint;
pub use webhook_client::reviewer::ReviewVersion;
pub use webhooks::{
    AdmissionControlConfig, ManifestPlugin, StaticManifests, StaticManifestsBuilder,
};

#[cfg(test)]
#[path = "../../../wire/json/src/arbitrary.rs"]
mod arbitrary;
#[cfg(test)]
mod tests;
