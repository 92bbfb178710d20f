//! Volumes of storage drivers: what the API says of one, and what its driver is told for a pod.
//!
//! Who attaches volumes is the control plane's business; the node waits for its word. What a pod has is left as it is, but for
//! drivers that want to be asked again and volumes that have grown. Upstream: pkg/volume/csi, with its words.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kactor_csi::{Mount, Storage, StorageError};
use kactor_drivers::error::chain;
use kactor_objects::{meta, quantity, storage_names};
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_protocol::time::Timestamp;
use kactor_volumes::driven::{Driven, Persistent, SecretName};
use kactor_volumes::iscsi::{self, Lun};
use kactor_volumes::plan::{Source, Volume};
use serde_json::{Value, json};

use super::{Host, core, fetch, get, read, refusal};
use crate::claims::is_claimed_to_read;
use crate::references::{TokenWanted, Wanted, secret_entries};
use crate::spec::Pod;

/// How long one attempt waits for a volume to be attached, and how often it looks.
const ATTACH_MAX: Duration = Duration::from_secs(30);
const ATTACH_LOOK_EVERY: Duration = Duration::from_secs(1);
/// What a driver is told of the pod, where it wants to know.
const ABOUT_POD: &str = "csi.storage.k8s.io";

type Texts = BTreeMap<String, String>;

/// Has drivers mount their volumes, puts the places in their sources, and says which those are, by volume.
pub(super) async fn mount(
    host: &Host,
    pod: &Pod,
    volumes: &mut [Volume],
) -> Result<BTreeMap<String, Source>, String> {
    each(host, pod, volumes, When::First).await
}

/// For volumes that the pod has: drivers that want it are asked again, and what has grown is used.
pub(super) async fn renew(host: &Host, pod: &Pod, volumes: &mut [Volume]) -> Result<(), String> {
    each(host, pod, volumes, When::Again).await.map(drop)
}

/// Makes a disk of an iSCSI target one of this host, once no other node may have it, and says what it is then.
pub(super) async fn log_in(host: &Host, pod: &Pod, lun: &Lun) -> Result<Source, String> {
    let uid = &pod.metadata.uid;
    let secret = secrets(host, pod, lun.secret.as_ref()).await?;
    // Hollow pods pretend to have it.
    if let (Some(volume), Some(_)) = (&lun.volume, host.volumes.storage()) {
        host.volumes.expect_lun(uid, volume).await.map_err(|it| it.why)?;
        attached(host, iscsi::ATTACHER, volume).await?;
    }
    let device = host.volumes.log_in(uid, lun, &secret).await.map_err(|it| it.why)?;
    Ok(lun.at(&device))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    First,
    Again,
}

async fn each(
    host: &Host,
    pod: &Pod,
    volumes: &mut [Volume],
    when: When,
) -> Result<BTreeMap<String, Source>, String> {
    let mut out = BTreeMap::new();
    // Hollow pods pretend to have them.
    let Some(storage) = host.volumes.storage() else { return Ok(out) };
    for volume in volumes {
        let Source::Driven(driven) = &volume.source else { continue };
        let one = One { host, pod, volume: &volume.name, driven, storage: &storage, when };
        let mounted = one.mount().await;
        let name = &volume.name;
        let mounted = mounted
            .map_err(|why| format!("MountVolume.SetUp failed for volume \"{name}\" : {why}"))?;
        volume.source = mounted;
        out.insert(volume.name.clone(), volume.source.clone());
    }
    Ok(out)
}

/// What a CSIDriver says of its volumes. Without one the defaults hold.
#[derive(Debug, PartialEq, Eq)]
struct Rules {
    is_attached: bool,
    tells_of_pod: bool,
    is_mounted_again: bool,
    has_tokens_in_secrets: bool,
    group_policy: String,
    modes: Vec<String>,
    tokens: Vec<TokenWanted>,
}

impl Rules {
    fn of(driver: Option<&Value>) -> Self {
        let spec = driver.map_or(&Value::Null, |it| &it["spec"]);
        let modes = spec["volumeLifecycleModes"].as_array().into_iter().flatten();
        let modes: Vec<String> = modes.filter_map(Value::as_str).map(str::to_owned).collect();
        let tokens = spec["tokenRequests"].as_array().into_iter().flatten().map(|it| TokenWanted {
            audience: it["audience"].as_str().filter(|it| !it.is_empty()).map(str::to_owned),
            expiration_seconds: it["expirationSeconds"].as_u64().unwrap_or(3600),
        });
        Self {
            is_attached: spec["attachRequired"] != false,
            tells_of_pod: spec["podInfoOnMount"] == true,
            is_mounted_again: spec["requiresRepublish"] == true,
            has_tokens_in_secrets: spec["serviceAccountTokenInSecrets"] == true,
            group_policy: spec["fsGroupPolicy"].as_str().unwrap_or_default().to_owned(),
            modes: if modes.is_empty() { vec!["Persistent".to_owned()] } else { modes },
            tokens: tokens.collect(),
        }
    }

    /// Whether files of such a volume become the pod's group's.
    fn gives_to_group(&self, driven: &Driven, is_read_only: bool) -> bool {
        let is_one_nodes = match &driven.persistent {
            Some(it) => {
                it.access_modes.iter().any(|it| it == "ReadWriteOnce" || it == "ReadWriteOncePod")
            }
            None => true,
        };
        match self.group_policy.as_str() {
            "None" => false,
            _ if is_read_only => false,
            "File" => true,
            _ => !driven.fs_type.is_empty() && is_one_nodes,
        }
    }
}

/// One volume of one pod.
struct One<'a> {
    host: &'a Host,
    pod: &'a Pod,
    volume: &'a str,
    driven: &'a Driven,
    storage: &'a Arc<Storage>,
    when: When,
}

impl One<'_> {
    async fn mount(&self) -> Result<Source, String> {
        let found = read(self.host, target("csidrivers", &self.driven.driver)).await?;
        let rules = Rules::of(found.as_ref());
        self.check(&rules)?;
        let mut mount = self.plain(&rules);
        let mounted = match self.storage.find(&mount) {
            Some(it) if !rules.is_mounted_again => it,
            None if mount.is_renewal => return Err(chain(&StorageError::GivenBack)),
            _ => {
                self.complete(&rules, &mut mount).await?;
                self.storage.publish(&mount).await.map_err(|it| chain(&it))?
            }
        };
        let grown = match &self.driven.persistent {
            Some(persistent) if !mount.is_read_only => self.grow(&mount, persistent).await,
            _ => Ok(()),
        };
        // Also of one that fails to grow: that is when people look.
        let claim = self.driven.persistent.as_ref().map(|it| it.claim.as_str());
        self.storage.measure(&mount, self.volume, claim);
        grown?;
        Ok(Source::Mounted {
            at: mounted.at,
            needs_group: mount.group.is_some() && !mounted.has_group,
        })
    }

    fn check(&self, rules: &Rules) -> Result<(), String> {
        let mode = if self.driven.persistent.is_some() { "Persistent" } else { "Ephemeral" };
        if rules.modes.iter().any(|it| it == mode) {
            return Ok(());
        }
        let (driver, modes) = (&self.driven.driver, &rules.modes);
        Err(format!(
            "volume mode \"{mode}\" not supported by driver {driver} (only supports {modes:?})"
        ))
    }

    /// What is known without asking anybody.
    fn plain(&self, rules: &Rules) -> Mount {
        let (driven, pod) = (self.driven, &self.pod.metadata);
        let is_read_only = driven.is_read_only || is_claimed_to_read(self.pod, self.volume);
        let group = self.pod.spec.security_context.fs_group;
        let mut mount = Mount {
            driver: driven.driver.clone(),
            pod_uid: pod.uid.clone(),
            fs_type: driven.fs_type.clone(),
            is_read_only,
            is_renewal: self.when == When::Again,
            volume_context: driven.attributes.clone(),
            group: group.filter(|_| rules.gives_to_group(driven, is_read_only)),
            ..Mount::default()
        };
        match &driven.persistent {
            Some(it) => {
                (mount.name, mount.handle) = (it.name.clone(), it.handle.clone());
                mount.options = it.mount_options.clone();
                mount.access_mode = it.access_modes.first().cloned().unwrap_or_default();
                mount.is_block = it.is_block;
                mount.group = mount.group.filter(|_| !it.is_block);
            }
            None => {
                mount.is_ephemeral = true;
                mount.name = self.volume.to_owned();
                mount.handle = format!("csi-{}", storage_names::hash(&[&pod.uid, self.volume]));
            }
        }
        mount
    }

    /// What the API knows.
    async fn complete(&self, rules: &Rules, mount: &mut Mount) -> Result<(), String> {
        if let Some(persistent) = &self.driven.persistent {
            if rules.is_attached {
                if self.when == When::First {
                    self.storage.expect(mount);
                }
                mount.publish_context =
                    attached(self.host, &self.driven.driver, &persistent.handle).await?;
            }
            mount.stage_secrets =
                secrets(self.host, self.pod, persistent.stage_secret.as_ref()).await?;
        }
        mount.publish_secrets =
            secrets(self.host, self.pod, self.driven.publish_secret.as_ref()).await?;
        if rules.tells_of_pod {
            mount.pod_context = about(self.pod, mount.is_ephemeral);
        }
        if !rules.tokens.is_empty() {
            let key = format!("{ABOUT_POD}/serviceAccount.tokens");
            let tokens = self.tokens(&rules.tokens).await?;
            let told = match rules.has_tokens_in_secrets {
                true => &mut mount.publish_secrets,
                false => &mut mount.pod_context,
            };
            told.insert(key, tokens);
        }
        Ok(())
    }

    /// Of the pod's account, by audience, as JSON.
    async fn tokens(&self, wanted: &[TokenWanted]) -> Result<String, String> {
        let wanted = Wanted { tokens: wanted.iter().cloned().collect(), ..Wanted::default() };
        let fetched = fetch(self.host, self.pod, &wanted).await?;
        let mut out = json!({});
        for (wanted, token) in &fetched.tokens {
            let audience = wanted.audience.as_deref().unwrap_or_default();
            out[audience] = json!({ "token": token, "expirationTimestamp": expiration(token) });
        }
        Ok(out.to_string())
    }

    /// Its file system grows after the volume did, and the claim says so from then on.
    async fn grow(&self, mount: &Mount, persistent: &Persistent) -> Result<(), String> {
        let claim = get(self.host, self.pod, "persistentvolumeclaims", &persistent.claim).await?;
        let Some(claim) = claim else { return Ok(()) };
        let Some(bytes) = growth(&claim, &persistent.capacity) else { return Ok(()) };
        let secrets = secrets(self.host, self.pod, persistent.expand_secret.as_ref()).await?;
        let grown = self.storage.expand(mount, bytes, secrets).await;
        if !grown.map_err(|it| chain(&it))? {
            return Ok(());
        }
        // If somebody else changed the claim, the next look says it again.
        say_grown(self.host, &claim, &persistent.capacity).await.map(drop)
    }
}

/// Waits until the volume is attached to this node, and stays so; what its attacher says of it.
async fn attached(host: &Host, driver: &str, handle: &str) -> Result<Texts, String> {
    let node = &host.config.node_name;
    let name = storage_names::attachment(driver, handle, node);
    let volume = storage_names::volume(driver, handle);
    let until = host.env.monotonic() + ATTACH_MAX;
    loop {
        // First: what is attached before that may be another attachment by then.
        let node = ApiTarget { namespace: None, ..core("nodes", "", node) };
        let node = read(host, node).await?.unwrap_or_default();
        let is_kept = is_kept(&node["status"], &volume);
        let found = read(host, target("volumeattachments", &name)).await?;
        // One that is deleted is being detached, whatever it still says.
        let found = found.filter(|it| it["metadata"]["deletionTimestamp"].is_null());
        // Of an iSCSI disk it only says whose turn it is: the node attaches that by itself.
        let is_due = found.is_some() && driver == iscsi::ATTACHER;
        let status = found.map(|mut it| it["status"].take()).unwrap_or_default();
        let is_attached = status["attached"] == true || is_due;
        if is_attached && is_kept {
            return Ok(texts(&status["attachmentMetadata"]));
        }
        if let Some(why) = status["attachError"]["message"].as_str() {
            return Err(why.to_owned());
        }
        if host.env.monotonic() >= until {
            if is_attached {
                return Err(format!("volume {volume} not attached according to node status"));
            }
            if driver == iscsi::ATTACHER {
                let cure = "`kubectl get volumeattachments` shows which node has it";
                return Err(format!("volume {handle} is not given to this node: {cure}"));
            }
            return Err(format!(
                "timed out waiting for external-attacher of {driver} CSI driver to attach volume {handle}"
            ));
        }
        host.env.sleep(ATTACH_LOOK_EVERY).await;
    }
}

async fn secrets(host: &Host, pod: &Pod, name: Option<&SecretName>) -> Result<Texts, String> {
    let Some(SecretName { namespace, name }) = name else { return Ok(Texts::new()) };
    let namespace =
        namespace.as_deref().filter(|it| !it.is_empty()).unwrap_or(&pod.metadata.namespace);
    let found = read(host, core("secrets", namespace, name)).await?;
    let found = found.ok_or_else(|| format!("secret {namespace}/{name} not found"))?;
    let text = |it: Vec<u8>| String::from_utf8_lossy(&it).into_owned();
    Ok(secret_entries(&found).into_iter().map(|(key, value)| (key, text(value))).collect())
}

/// Tells a claim how large its volume is by now; `false` if the claim has changed since it was read.
pub(crate) async fn say_grown(host: &Host, claim: &Value, capacity: &str) -> Result<bool, String> {
    let namespace = claim["metadata"]["namespace"].as_str().unwrap_or_default();
    let mut target = core("persistentvolumeclaims", namespace, meta::name(claim));
    target.subresource = Some("status".to_owned());
    let body = grown_status(claim, capacity).to_string().into();
    let call = CallApi { verb: ApiVerb::MergePatch, target, options: vec![], body };
    let reply = host.control.call(call).await.map_err(|it| it.to_string())?;
    match reply.code {
        200..300 | 404 => Ok(true),
        409 => Ok(false),
        code => Err(refusal(code, &reply.body)),
    }
}

fn target(resource: &str, name: &str) -> ApiTarget {
    ApiTarget {
        group: "storage.k8s.io".to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: None,
        name: Some(name.to_owned()),
    }
}

/// Whether the volume stays attached: the control plane knows that it is in use here, and has not given it up before.
fn is_kept(node_status: &Value, volume: &str) -> bool {
    let (in_use, attached) = (&node_status["volumesInUse"], &node_status["volumesAttached"]);
    in_use.as_array().is_some_and(|it| it.iter().any(|it| it == volume))
        && attached.as_array().is_some_and(|it| it.iter().any(|it| it["name"] == volume))
}

fn texts(of: &Value) -> Texts {
    let entries = of.as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

fn about(pod: &Pod, is_ephemeral: bool) -> Texts {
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
    .map(|(key, value)| (format!("{ABOUT_POD}/{key}"), value.to_owned()))
    .collect()
}

/// When the token ends, as it says itself.
fn expiration(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    Some(Timestamp::from_seconds(claims["exp"].as_u64()?).to_string())
}

/// How large the volume is, if the claim does not know yet that it has grown.
pub(crate) fn growth(claim: &Value, capacity: &str) -> Option<i64> {
    let size = |it: &Value| quantity::of_json(it).ok().map(|it| it.value());
    let (now, known) = (size(&json!(capacity))?, size(&claim["status"]["capacity"]["storage"])?);
    (now > known).then_some(now)
}

/// A patch that holds for the claim as it was read.
fn grown_status(claim: &Value, capacity: &str) -> Value {
    let conditions = claim["status"]["conditions"].as_array().into_iter().flatten();
    let is_over = |it: &Value| it["type"] == "FileSystemResizePending" || it["type"] == "Resizing";
    let left: Vec<&Value> = conditions.filter(|it| !is_over(it)).collect();
    let mut status = json!({ "capacity": { "storage": capacity }, "conditions": left });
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
    use super::*;

    #[test]
    fn files_are_given_to_a_group_as_the_driver_wants_it() {
        let driven = |fs_type: &str, mode: &str| Driven {
            fs_type: fs_type.to_owned(),
            persistent: Some(Persistent {
                access_modes: vec![mode.to_owned()],
                ..Persistent::default()
            }),
            ..Driven::default()
        };
        let once = "ReadWriteOnce";
        for (policy, volume, is_read_only, expected) in [
            (None, driven("ext4", once), false, true),
            (None, driven("ext4", "ReadWriteOncePod"), false, true),
            (None, driven("", once), false, false),
            (None, driven("ext4", once), true, false),
            (None, driven("ext4", "ReadWriteMany"), false, false),
            (Some("File"), driven("", "ReadWriteMany"), false, true),
            (Some("File"), driven("ext4", once), true, false),
            (Some("None"), driven("ext4", once), false, false),
        ] {
            let rules = Rules::of(Some(&json!({"spec": {"fsGroupPolicy": policy}})));
            let gives = rules.gives_to_group(&volume, is_read_only);
            assert_eq!(gives, expected, "{policy:?} {volume:?} {is_read_only}");
        }
    }

    #[test]
    fn a_volume_is_kept_that_is_in_use_and_not_given_up() {
        for (in_use, attached, expected) in
            [("v", "v", true), ("other", "v", false), ("v", "other", false)]
        {
            let status = json!({"volumesInUse": [in_use], "volumesAttached": [{"name": attached}]});
            assert_eq!(is_kept(&status, "v"), expected, "{status}");
        }
        assert!(!is_kept(&Value::Null, "v"));
    }

    #[test]
    fn a_driver_without_an_object_has_the_defaults() {
        let rules = Rules::of(None);
        assert!(rules.is_attached && !rules.tells_of_pod && !rules.is_mounted_again);
        assert_eq!(rules.modes, ["Persistent"]);
        assert!(!Rules::of(Some(&json!({"spec": {"attachRequired": false}}))).is_attached);
    }

    #[test]
    fn a_claim_learns_that_its_volume_has_grown() {
        let claim = |known: &str| {
            json!({"metadata": {"uid": "u", "resourceVersion": "7"}, "status": {
                "capacity": {"storage": known},
                "conditions": [{"type": "FileSystemResizePending"}, {"type": "Other"}],
                "allocatedResourceStatuses": {"storage": "NodeResizePending"},
            }})
        };
        assert_eq!(growth(&claim("1Gi"), "2Gi"), Some(2 << 30));
        for known in ["2Gi", "2048Mi", "3Gi"] {
            assert_eq!(growth(&claim(known), "2Gi"), None, "{known}");
        }
        let expected = json!({
            "metadata": {"uid": "u", "resourceVersion": "7"},
            "status": {
                "capacity": {"storage": "2Gi"},
                "conditions": [{"type": "Other"}],
                "allocatedResourceStatuses": {"storage": null},
            },
        });
        assert_eq!(grown_status(&claim("1Gi"), "2Gi"), expected);
    }

    #[test]
    fn a_token_says_when_it_ends() {
        let token = format!("h.{}.s", URL_SAFE_NO_PAD.encode(r#"{"exp":3600}"#));
        assert_eq!(expiration(&token).as_deref(), Some("1970-01-01T01:00:00Z"));
        assert_eq!(expiration("none"), None);
    }
}
