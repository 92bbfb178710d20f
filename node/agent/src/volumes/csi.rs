//! CSI volumes: reads a volume's API objects and builds the requests to its driver for a pod.
//!
//! The control plane attaches volumes; the node waits for that. A mounted volume is left alone, except for drivers with
//! `requiresRepublish` and volumes that were expanded. Upstream: pkg/volume/csi, whose messages are reused.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kactor_csi::{CsiError, CsiManager, CsiMountRequest};
use kactor_json::{Value, json};
use kactor_model::{csi_names, meta, quantity};
use kactor_mounts::csi::{CsiPersistentSource, CsiSource, SecretReference};
use kactor_mounts::iscsi::{self, Lun};
use kactor_mounts::volume_spec::{Volume, VolumeSource};
use kactor_pod::references::{RequiredObjects, TokenSpec, secret_entries};
use kactor_pod::spec::Pod;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};

use crate::api::{ApiCallError, core_target, get_namespaced, get_object};
use crate::volumes::error::{PodVolumeError, UnusableVolumeError};
use crate::volumes::pvc::is_read_only_pvc;
use crate::volumes::{VolumeContext, selinux};

/// How long one attempt waits for a volume to be attached, and the poll interval.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
const ATTACH_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Prefix of the volume context keys that carry pod information (`podInfoOnMount`).
const POD_INFO_PREFIX: &str = "csi.storage.k8s.io";

type StringMap = BTreeMap<String, String>;

/// Mounts the CSI volumes, replaces their sources with the mount paths, and returns those sources by volume name.
pub(super) async fn mount(
    ctx: &VolumeContext,
    pod: &Pod,
    volumes: &mut [Volume],
) -> Result<BTreeMap<String, VolumeSource>, PodVolumeError> {
    mount_each(ctx, pod, volumes, MountPhase::Initial).await
}

/// Republishes mounted volumes whose drivers require it, and expands those that have grown.
pub(super) async fn remount(
    ctx: &VolumeContext,
    pod: &Pod,
    volumes: &mut [Volume],
) -> Result<(), PodVolumeError> {
    mount_each(ctx, pod, volumes, MountPhase::Remount).await.map(drop)
}

/// Logs in to an iSCSI target once the volume is assigned to this node, and returns the resulting volume source.
pub(super) async fn iscsi_login(
    ctx: &VolumeContext,
    pod: &Pod,
    lun: &Lun,
) -> Result<VolumeSource, PodVolumeError> {
    let uid = &pod.metadata.uid;
    let secret = read_secret(ctx, pod, lun.secret.as_ref()).await?;
    // Hollow nodes only simulate the volume.
    if let (Some(volume), Some(_)) = (&lun.volume, ctx.volumes.csi()) {
        ctx.volumes.mark_lun_in_use(uid, volume).await?;
        wait_for_attach(ctx, iscsi::ATTACHER, volume).await?;
    }
    let device = ctx.volumes.iscsi_login(uid, lun, &secret).await?;
    Ok(lun.source_for_device(&device))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MountPhase {
    Initial,
    Remount,
}

async fn mount_each(
    ctx: &VolumeContext,
    pod: &Pod,
    volumes: &mut [Volume],
    phase: MountPhase,
) -> Result<BTreeMap<String, VolumeSource>, PodVolumeError> {
    let mut sources = BTreeMap::new();
    // Hollow nodes only simulate the volumes.
    let Some(csi_manager) = ctx.volumes.csi() else { return Ok(sources) };
    for volume in volumes {
        let VolumeSource::Csi(csi) = &volume.source else { continue };
        let mounter =
            CsiMounter { ctx, pod, volume: &volume.name, csi, csi_manager: &csi_manager, phase };
        let mounted =
            mounter.mount().await.map_err(|it| PodVolumeError::set_up(&volume.name, it))?;
        volume.source = mounted;
        sources.insert(volume.name.clone(), volume.source.clone());
    }
    Ok(sources)
}

/// The settings of a CSIDriver object, or the defaults if there is none.
#[derive(Debug, PartialEq, Eq)]
struct CsiDriverSettings {
    attach_required: bool,
    pod_info_on_mount: bool,
    requires_republish: bool,
    has_tokens_in_secrets: bool,
    supports_selinux_mount: bool,
    fs_group_policy: String,
    modes: Vec<String>,
    tokens: Vec<TokenSpec>,
}

impl CsiDriverSettings {
    fn from_csi_driver(driver: Option<&Value>) -> Self {
        let spec = driver.map_or(&Value::Null, |it| &it["spec"]);
        let modes = spec["volumeLifecycleModes"].as_array().into_iter().flatten();
        let modes: Vec<String> = modes.filter_map(Value::as_str).map(str::to_owned).collect();
        let tokens = spec["tokenRequests"].as_array().into_iter().flatten().map(|it| TokenSpec {
            audience: it["audience"].as_str().filter(|it| !it.is_empty()).map(str::to_owned),
            expiration_seconds: it["expirationSeconds"].as_u64().unwrap_or(3600),
        });
        Self {
            attach_required: spec["attachRequired"] != false,
            pod_info_on_mount: spec["podInfoOnMount"] == true,
            requires_republish: spec["requiresRepublish"] == true,
            has_tokens_in_secrets: spec["serviceAccountTokenInSecrets"] == true,
            supports_selinux_mount: spec["seLinuxMount"] == true,
            fs_group_policy: spec["fsGroupPolicy"].as_str().unwrap_or_default().to_owned(),
            modes: if modes.is_empty() { vec!["Persistent".to_owned()] } else { modes },
            tokens: tokens.collect(),
        }
    }

    /// Whether the node applies the pod's fsGroup to this volume.
    fn applies_fs_group(&self, csi: &CsiSource, is_read_only: bool) -> bool {
        let is_single_node = match &csi.persistent {
            Some(it) => {
                it.access_modes.iter().any(|it| it == "ReadWriteOnce" || it == "ReadWriteOncePod")
            }
            None => true,
        };
        match self.fs_group_policy.as_str() {
            "None" => false,
            _ if is_read_only => false,
            "File" => true,
            _ => !csi.fs_type.is_empty() && is_single_node,
        }
    }
}

/// Mounts one CSI volume for one pod.
struct CsiMounter<'a> {
    ctx: &'a VolumeContext,
    pod: &'a Pod,
    volume: &'a str,
    csi: &'a CsiSource,
    csi_manager: &'a Arc<CsiManager>,
    phase: MountPhase,
}

impl CsiMounter<'_> {
    async fn mount(&self) -> Result<VolumeSource, PodVolumeError> {
        let csi_driver = get_object(
            self.ctx.control_plane.as_ref(),
            storage_target("csidrivers", &self.csi.driver),
        )
        .await?;
        let settings = CsiDriverSettings::from_csi_driver(csi_driver.as_ref());
        self.check_lifecycle_mode(&settings)?;
        let mut mount = self.base_request();
        let mounted = match self.csi_manager.find_published(&mount) {
            Some(it) if !settings.requires_republish => it,
            None if mount.is_republish => {
                return Err(CsiError::Unpublished.into());
            }
            _ => {
                self.complete_request(&settings, &mut mount).await?;
                self.csi_manager.publish(&mount).await?
            }
        };
        let expanded = match &self.csi.persistent {
            Some(persistent) if !mount.is_read_only => self.expand(&mount, persistent).await,
            _ => Ok(()),
        };
        // Collect usage even if the expansion failed, because that is when users need it.
        let claim = self.csi.persistent.as_ref().map(|it| it.claim_name.as_str());
        self.csi_manager.measure(&mount, self.volume, claim);
        expanded?;
        Ok(VolumeSource::CsiMounted {
            target_path: mounted.target_path,
            needs_fs_group: mount.fs_group.is_some()
                && !mounted.has_fs_group
                && settings.applies_fs_group(self.csi, mount.is_read_only),
        })
    }

    fn check_lifecycle_mode(&self, settings: &CsiDriverSettings) -> Result<(), PodVolumeError> {
        let mode = if self.csi.persistent.is_some() { "Persistent" } else { "Ephemeral" };
        if settings.modes.iter().any(|it| it == mode) {
            return Ok(());
        }
        let (driver, modes) = (self.csi.driver.clone(), settings.modes.clone());
        Err(UnusableVolumeError::LifecycleMode { mode: mode.to_owned(), driver, modes }.into())
    }

    /// Builds the parts of the request that need no API calls.
    fn base_request(&self) -> CsiMountRequest {
        let (csi, pod) = (self.csi, &self.pod.metadata);
        let is_read_only = csi.is_read_only || is_read_only_pvc(self.pod, self.volume);
        let mut mount = CsiMountRequest {
            driver: csi.driver.clone(),
            pod_uid: pod.uid.clone(),
            fs_type: csi.fs_type.clone(),
            is_read_only,
            is_republish: self.phase == MountPhase::Remount,
            volume_context: csi.attributes.clone(),
            // A driver with VOLUME_MOUNT_GROUP always gets the group; fsGroupPolicy governs only what the node does
            // itself.
            fs_group: self.pod.spec.security_context.fs_group,
            ..CsiMountRequest::default()
        };
        match &csi.persistent {
            Some(it) => {
                (mount.name, mount.handle) = (it.name.clone(), it.handle.clone());
                mount.options = it.mount_options.clone();
                mount.access_mode = it.access_modes.first().cloned().unwrap_or_default();
                mount.is_block = it.is_block;
                mount.fs_group = mount.fs_group.filter(|_| !it.is_block);
            }
            None => {
                mount.is_ephemeral = true;
                mount.name = self.volume.to_owned();
                mount.handle = format!("csi-{}", csi_names::hash(&[&pod.uid, self.volume]));
            }
        }
        mount
    }

    /// Adds the parts of the request that come from the API server.
    async fn complete_request(
        &self,
        settings: &CsiDriverSettings,
        mount: &mut CsiMountRequest,
    ) -> Result<(), PodVolumeError> {
        if let Some(persistent) = &self.csi.persistent {
            if settings.supports_selinux_mount && !persistent.is_block && !mount.is_republish {
                let read = async { selinux::container_file_label(Path::new("/")) };
                if let Some(file_label) = self.ctx.env.blocking(read).await.flatten() {
                    mount.selinux_label = selinux::mount_label(self.pod, self.volume, &file_label)?;
                }
            }
            if settings.attach_required {
                if self.phase == MountPhase::Initial {
                    self.csi_manager.mark_in_use(mount);
                }
                mount.publish_context =
                    wait_for_attach(self.ctx, &self.csi.driver, &persistent.handle).await?;
            }
            mount.stage_secrets =
                read_secret(self.ctx, self.pod, persistent.stage_secret.as_ref()).await?;
        }
        mount.publish_secrets =
            read_secret(self.ctx, self.pod, self.csi.publish_secret.as_ref()).await?;
        if settings.pod_info_on_mount {
            mount.pod_context = pod_info(self.pod, mount.is_ephemeral);
        }
        if !settings.tokens.is_empty() {
            let key = format!("{POD_INFO_PREFIX}/serviceAccount.tokens");
            let tokens = self.tokens(&settings.tokens).await?;
            let destination = match settings.has_tokens_in_secrets {
                true => &mut mount.publish_secrets,
                false => &mut mount.pod_context,
            };
            destination.insert(key, tokens);
        }
        Ok(())
    }

    /// Returns the pod's service account tokens by audience, as JSON.
    async fn tokens(&self, required: &[TokenSpec]) -> Result<String, PodVolumeError> {
        let required = RequiredObjects {
            tokens: required.iter().cloned().collect(),
            ..RequiredObjects::default()
        };
        let fetched = self.ctx.references.fetch(self.pod, &required).await?;
        let mut by_audience = json!({});
        for (spec, token) in &fetched.tokens {
            let audience = spec.audience.as_deref().unwrap_or_default();
            by_audience[audience] =
                json!({ "token": token, "expirationTimestamp": expiration(token) });
        }
        Ok(by_audience.to_string())
    }

    /// Expands the file system after the volume was expanded, and updates the PVC's status.
    async fn expand(
        &self,
        mount: &CsiMountRequest,
        persistent: &CsiPersistentSource,
    ) -> Result<(), PodVolumeError> {
        let claim = get_namespaced(
            self.ctx.control_plane.as_ref(),
            self.pod,
            "persistentvolumeclaims",
            &persistent.claim_name,
        )
        .await?;
        let Some(claim) = claim else { return Ok(()) };
        let Some(bytes) = pending_expansion(&claim, &persistent.capacity) else { return Ok(()) };
        let secrets = read_secret(self.ctx, self.pod, persistent.expand_secret.as_ref()).await?;
        let expanded = self.csi_manager.expand(mount, bytes, secrets).await;
        if !expanded? {
            return Ok(());
        }
        // If the PVC update conflicts, the next refresh retries it.
        patch_pvc_capacity(self.ctx, &claim, &persistent.capacity).await.map(drop)
    }
}

/// Waits until the volume is attached to this node and protected from detaching. Returns the attachment metadata.
async fn wait_for_attach(
    ctx: &VolumeContext,
    driver: &str,
    handle: &str,
) -> Result<StringMap, PodVolumeError> {
    let node = &ctx.config.node_name;
    let name = csi_names::attachment_name(driver, handle, node);
    let volume = csi_names::unique_volume_name(driver, handle);
    let deadline = ctx.env.monotonic() + ATTACH_TIMEOUT;
    loop {
        // Read the Node before the VolumeAttachment. If the attachment were read first, it could be detached and
        // replaced before the volume is marked as in use.
        let node = ApiTarget { namespace: None, ..core_target("nodes", "", node) };
        let node = get_object(ctx.control_plane.as_ref(), node).await?.unwrap_or_default();
        let is_in_use = is_attached_and_in_use(&node["status"], &volume);
        let attachment =
            get_object(ctx.control_plane.as_ref(), storage_target("volumeattachments", &name))
                .await?;
        // A VolumeAttachment that is being deleted is being detached, regardless of its status.
        let attachment = attachment.filter(|it| it["metadata"]["deletionTimestamp"].is_null());
        // For iSCSI, the VolumeAttachment only assigns the volume to a node; the node attaches it itself.
        let is_assigned = attachment.is_some() && driver == iscsi::ATTACHER;
        let status = attachment.map(|mut it| it["status"].take()).unwrap_or_default();
        let is_attached = status["attached"] == true || is_assigned;
        if is_attached && is_in_use {
            return Ok(string_map(&status["attachmentMetadata"]));
        }
        if let Some(message) = status["attachError"]["message"].as_str() {
            return Err(UnusableVolumeError::AttachFailed { message: message.to_owned() }.into());
        }
        if ctx.env.monotonic() >= deadline {
            let (driver, handle) = (driver.to_owned(), handle.to_owned());
            let error = if is_attached {
                UnusableVolumeError::NotInNodeStatus { volume }
            } else if driver == iscsi::ATTACHER {
                UnusableVolumeError::NoAttachment { handle }
            } else {
                UnusableVolumeError::AttachTimeout { driver, handle }
            };
            return Err(error.into());
        }
        ctx.env.sleep(ATTACH_POLL_INTERVAL).await;
    }
}

async fn read_secret(
    ctx: &VolumeContext,
    pod: &Pod,
    name: Option<&SecretReference>,
) -> Result<StringMap, PodVolumeError> {
    let Some(SecretReference { namespace, name }) = name else { return Ok(StringMap::new()) };
    let namespace =
        namespace.as_deref().filter(|it| !it.is_empty()).unwrap_or(&pod.metadata.namespace);
    let secret =
        get_object(ctx.control_plane.as_ref(), core_target("secrets", namespace, name)).await?;
    let secret = secret.ok_or_else(|| UnusableVolumeError::SecretNotFound {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    })?;
    let to_string = |it: Vec<u8>| String::from_utf8_lossy(&it).into_owned();
    Ok(secret_entries(&secret).into_iter().map(|(key, value)| (key, to_string(value))).collect())
}

/// Updates a PVC's status with the new capacity. Returns `false` if the PVC has changed since it was read.
pub(crate) async fn patch_pvc_capacity(
    ctx: &VolumeContext,
    claim: &Value,
    capacity: &str,
) -> Result<bool, PodVolumeError> {
    let namespace = claim["metadata"]["namespace"].as_str().unwrap_or_default();
    let mut target = core_target("persistentvolumeclaims", namespace, meta::name(claim));
    target.subresource = Some("status".to_owned());
    let body = expanded_status_patch(claim, capacity).to_string().into();
    let call = CallApi { verb: ApiVerb::MergePatch, target, options: vec![], body };
    let reply = ctx.control_plane.call(call).await.map_err(ApiCallError::from)?;
    match reply.code {
        200..300 | 404 => Ok(true),
        409 => Ok(false),
        code => Err(ApiCallError::rejected(code, &reply.body).into()),
    }
}

fn storage_target(resource: &str, name: &str) -> ApiTarget {
    ApiTarget {
        group: "storage.k8s.io".to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: None,
        name: Some(name.to_owned()),
    }
}

/// Whether the volume will stay attached: the Node lists it both as in use and as attached.
fn is_attached_and_in_use(node_status: &Value, volume: &str) -> bool {
    let (in_use, attached) = (&node_status["volumesInUse"], &node_status["volumesAttached"]);
    in_use.as_array().is_some_and(|it| it.iter().any(|it| it == volume))
        && attached.as_array().is_some_and(|it| it.iter().any(|it| it["name"] == volume))
}

fn string_map(object: &Value) -> StringMap {
    let entries = object.as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.to_string(), value.as_str()?.to_owned()))).collect()
}

fn pod_info(pod: &Pod, is_ephemeral: bool) -> StringMap {
    let meta = &pod.metadata;
    let account = pod.spec.service_account_name.as_deref().unwrap_or("default");
    let ephemeral = if is_ephemeral { "true" } else { "false" };
    [
        ("pod.name", meta.name.as_str()),
        ("pod.namespace", meta.namespace.as_str()),
        ("pod.uid", meta.uid.as_str()),
        ("serviceAccount.name", account),
        ("ephemeral", ephemeral),
    ]
    .into_iter()
    .map(|(key, value)| (format!("{POD_INFO_PREFIX}/{key}"), value.to_owned()))
    .collect()
}

/// Returns the token's expiry time from its claims.
fn expiration(token: &str) -> Option<String> {
    crate::token_cache::expiry(token).map(|it| it.to_string())
}

/// Returns the volume's size if it exceeds the capacity in the PVC's status.
pub(crate) fn pending_expansion(claim: &Value, capacity: &str) -> Option<i64> {
    let size = |it: &Value| quantity::from_json(it).ok().map(|it| it.value());
    let (actual, reported) =
        (size(&json!(capacity))?, size(&claim["status"]["capacity"]["storage"])?);
    (actual > reported).then_some(actual)
}

/// Builds the PVC status patch, conditional on the resourceVersion that was read.
fn expanded_status_patch(claim: &Value, capacity: &str) -> Value {
    let conditions = claim["status"]["conditions"].as_array().into_iter().flatten();
    let is_resize_condition =
        |it: &Value| it["type"] == "FileSystemResizePending" || it["type"] == "Resizing";
    let remaining: Vec<&Value> = conditions.filter(|it| !is_resize_condition(it)).collect();
    let mut status = json!({ "capacity": { "storage": capacity }, "conditions": remaining });
    if claim["status"]["allocatedResourceStatuses"].is_object() {
        status["allocatedResourceStatuses"] = json!({ "storage": null });
    }
    let meta = &claim["metadata"];
    json!({
        "metadata": { "uid": meta["uid"], "resourceVersion": meta["resourceVersion"] },
        "status": status,
    })
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    #[test]
    fn applies_fs_group_according_to_policy() {
        let csi = |fs_type: &str, mode: &str| CsiSource {
            fs_type: fs_type.to_owned(),
            persistent: Some(CsiPersistentSource {
                access_modes: vec![mode.to_owned()],
                ..CsiPersistentSource::default()
            }),
            ..CsiSource::default()
        };
        let rwo = "ReadWriteOnce";
        for (policy, volume, is_read_only, expected) in [
            (None, csi("ext4", rwo), false, true),
            (None, csi("ext4", "ReadWriteOncePod"), false, true),
            (None, csi("", rwo), false, false),
            (None, csi("ext4", rwo), true, false),
            (None, csi("ext4", "ReadWriteMany"), false, false),
            (Some("File"), csi("", "ReadWriteMany"), false, true),
            (Some("File"), csi("ext4", rwo), true, false),
            (Some("None"), csi("ext4", rwo), false, false),
        ] {
            let settings = CsiDriverSettings::from_csi_driver(Some(
                &json!({"spec": {"fsGroupPolicy": policy}}),
            ));
            let applies = settings.applies_fs_group(&volume, is_read_only);
            assert_eq!(applies, expected, "{policy:?} {volume:?} {is_read_only}");
        }
    }

    #[test]
    fn volume_must_be_attached_and_in_use() {
        for (in_use, attached, expected) in
            [("v", "v", true), ("other", "v", false), ("v", "other", false)]
        {
            let status = json!({"volumesInUse": [in_use], "volumesAttached": [{"name": attached}]});
            assert_eq!(is_attached_and_in_use(&status, "v"), expected, "{status}");
        }
        assert!(!is_attached_and_in_use(&Value::Null, "v"));
    }

    #[test]
    fn uses_defaults_without_csi_driver_object() {
        let settings = CsiDriverSettings::from_csi_driver(None);
        assert!(
            settings.attach_required && !settings.pod_info_on_mount && !settings.requires_republish
        );
        assert_eq!(settings.modes, ["Persistent"]);
        assert!(
            !CsiDriverSettings::from_csi_driver(Some(&json!({"spec": {"attachRequired": false}})))
                .attach_required
        );
    }

    #[test]
    fn patches_pvc_after_expansion() {
        let claim = |capacity: &str| {
            json!({"metadata": {"uid": "u", "resourceVersion": "7"}, "status": {
                "capacity": {"storage": capacity},
                "conditions": [{"type": "FileSystemResizePending"}, {"type": "Other"}],
                "allocatedResourceStatuses": {"storage": "NodeResizePending"},
            }})
        };
        assert_eq!(pending_expansion(&claim("1Gi"), "2Gi"), Some(2 << 30));
        for capacity in ["2Gi", "2048Mi", "3Gi"] {
            assert_eq!(pending_expansion(&claim(capacity), "2Gi"), None, "{capacity}");
        }
        let expected = json!({
            "metadata": {"uid": "u", "resourceVersion": "7"},
            "status": {
                "capacity": {"storage": "2Gi"},
                "conditions": [{"type": "Other"}],
                "allocatedResourceStatuses": {"storage": null},
            },
        });
        assert_eq!(expanded_status_patch(&claim("1Gi"), "2Gi"), expected);
    }

    #[test]
    fn reads_token_expiry() {
        let token = format!("h.{}.s", URL_SAFE_NO_PAD.encode(r#"{"exp":3600}"#));
        assert_eq!(expiration(&token).as_deref(), Some("1970-01-01T01:00:00Z"));
        assert_eq!(expiration("none"), None);
    }
}
