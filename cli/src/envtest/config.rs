//! Turns kube-apiserver's flags into the configuration of the API server, and refuses the values that kactor lacks.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, FromArgMatches};
use kactor_access::AccessConfig;
use kactor_access::authentication::read_webhook_kubeconfig;
use kactor_api::{AuthenticationConfig, AuthorizerChain, DefaultTolerations, OptionalPlugin};
use kactor_json::{Value, json};
use kactor_pki::{PrivateKey, TlsIdentity, TokenPublicKey};

use super::flags::{GoFlags, parse_bool};
use super::switches::{conflict, is_api_served, is_gate_on};
use crate::envtest::server::{EnvtestConfig, etcd, read_file};
use crate::flags::access::AccessFlags;
use crate::flags::components::parse_port_range;

const CONFIG_VERSION: &str = "apiserver.config.k8s.io/v1";

pub fn read(flags: &GoFlags) -> anyhow::Result<EnvtestConfig> {
    check_switches(flags, "feature-gates", is_gate_on)?;
    check_switches(flags, "runtime-config", is_api_served)?;
    let (access, disabled_plugins) = (access(flags)?, disabled_plugins(flags)?);
    let (authentication, authorization) = (authentication(flags)?, authorization(flags)?);
    let read_named = |flag: &str| read_file(flag, Path::new(flags.required(flag)?));
    let read_serving = |flag: &str, name: &str| match flags.last(flag) {
        Some(_) => read_named(flag),
        None => read_file("cert-dir", &Path::new(flags.required("cert-dir")?).join(name)),
    };
    let signing_pem = read_named("service-account-signing-key-file")?;
    let token_signing_key =
        PrivateKey::from_any_pem(&signing_pem).context("--service-account-signing-key-file")?;
    let (signing_keys, mut token_keys) = (TokenPublicKey::parse_all(&signing_pem)?, Vec::new());
    for file in flags.all("service-account-key-file") {
        let pem = read_file("service-account-key-file", Path::new(file))?;
        let keys = TokenPublicKey::parse_all(&pem).context("--service-account-key-file")?;
        token_keys.extend(keys.into_iter().filter(|it| !signing_keys.contains(it)));
    }
    let node_ports =
        parse_port_range(flags.last("service-node-port-range").unwrap_or("30000-32767"));
    let seats = flags.parsed::<u16>("max-requests-inflight")?.map_or(400, u32::from)
        + flags.parsed::<u16>("max-mutating-requests-inflight")?.map_or(200, u32::from);
    ensure!(seats > 0, "--max-requests-inflight and --max-mutating-requests-inflight are both 0");
    let service_range = flags.list("service-cluster-ip-range").join(",");
    let service_range = if service_range.is_empty() { "10.0.0.0/24" } else { &service_range };
    let etcd_url = flags.required("etcd-servers")?;
    Ok(EnvtestConfig {
        listen: SocketAddr::new(
            match flags.last("bind-address") {
                Some("localhost") => Ipv4Addr::LOCALHOST.into(),
                _ => flags.parsed("bind-address")?.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            },
            flags.parsed("secure-port")?.unwrap_or(6443),
        ),
        advertise_address: flags.parsed("advertise-address")?,
        serving: TlsIdentity {
            cert_pem: read_serving("tls-cert-file", "apiserver.crt")?,
            key_pem: read_serving("tls-private-key-file", "apiserver.key")?,
        },
        client_ca_pem: flags
            .last("client-ca-file")
            .map(|_| read_named("client-ca-file"))
            .transpose()?,
        token_signing_key,
        token_keys,
        service_range: service_range.parse().context("--service-cluster-ip-range")?,
        node_ports: node_ports.map_err(|it| anyhow!("--service-node-port-range: {it}"))?,
        access,
        authentication,
        authorization,
        disabled_plugins,
        seats,
        etcd_dir: etcd::data_dir(etcd_url).with_context(|| format!("--etcd-servers {etcd_url}"))?,
    })
}

fn access(flags: &GoFlags) -> anyhow::Result<AccessConfig> {
    // clap checks this too, but would use the names that the flags have in `kactor up`.
    let backend = flags.last("audit-log-path").or(flags.last("audit-webhook-config-file"));
    ensure!(
        backend.is_some() == flags.last("audit-policy-file").is_some(),
        "auditing needs both --audit-policy-file and one of --audit-log-path and --audit-webhook-config-file"
    );
    let command =
        clap::Command::new("kube-apiserver").no_binary_name(true).args_override_self(true);
    let matches =
        AccessFlags::augment_args(command).try_get_matches_from(flags.access_arguments())?;
    let mut access = AccessFlags::from_arg_matches(&matches)?.to_config();
    for name in flags.list("enable-admission-plugins") {
        access
            .admission_plugins
            .extend(OptionalPlugin::parse(name).context("--enable-admission-plugins")?);
    }
    access.tolerations = DefaultTolerations {
        not_ready_seconds: flags.parsed("default-not-ready-toleration-seconds")?,
        unreachable_seconds: flags.parsed("default-unreachable-toleration-seconds")?,
        is_fast: false,
    };
    Ok(access)
}

fn disabled_plugins(flags: &GoFlags) -> anyhow::Result<Vec<String>> {
    let enabled = flags.list("enable-admission-plugins");
    let mut disabled = flags.list("disable-admission-plugins");
    if let Some(name) = disabled.iter().find(|it| enabled.contains(it)) {
        bail!("{name} is in both --enable-admission-plugins and --disable-admission-plugins");
    }
    // kactor enables it by default, and kube-apiserver does not.
    disabled.extend(Some("NodeRestriction").filter(|it| !enabled.contains(it)));
    Ok(disabled.into_iter().map(str::to_owned).collect())
}

/// Accepts the items `NAME=BOOL` of a flag only if they ask for what kactor does anyway.
fn check_switches(
    flags: &GoFlags,
    flag: &str,
    is_on: fn(&str) -> Option<bool>,
) -> anyhow::Result<()> {
    for item in flags.list(flag) {
        let (name, value) = item.split_once('=').unwrap_or((item, "true"));
        if let Some(reason) = conflict(is_on(name.trim()), value) {
            bail!("--{flag}={item} is not supported: {reason}");
        }
    }
    Ok(())
}

fn authorization(flags: &GoFlags) -> anyhow::Result<AuthorizerChain> {
    let mut modes = flags.list("authorization-mode");
    if flags.last("authorization-config").is_some() {
        ensure!(
            modes.is_empty(),
            "--authorization-config cannot be combined with --authorization-mode"
        );
        modes.push("RBAC"); // The file replaces this chain.
    }
    ensure!(
        !modes.is_empty() && modes.iter().all(|it| ["Node", "RBAC"].contains(it)),
        "--authorization-mode must list Node, RBAC or both; use --authorization-config for a webhook"
    );
    let authorizers: Vec<Value> =
        modes.iter().map(|it| json!({"type": *it, "name": it.to_lowercase()})).collect();
    let config = json!({"apiVersion": CONFIG_VERSION, "kind": "AuthorizationConfiguration", "authorizers": authorizers});
    AuthorizerChain::parse(&config.to_string(), &read_webhook_kubeconfig)
        .context("--authorization-mode")
}

/// Builds the AuthenticationConfiguration that `--anonymous-auth` and the `--oidc-*` flags stand for.
fn authentication(flags: &GoFlags) -> anyhow::Result<Option<AuthenticationConfig>> {
    let allows_anonymous = flags.last("anonymous-auth").map_or(Some(true), parse_bool);
    let allows_anonymous = allows_anonymous.context("--anonymous-auth must be true or false")?;
    let has_oidc = flags.last("oidc-issuer-url").or(flags.last("oidc-client-id")).is_some();
    if allows_anonymous && !has_oidc {
        return Ok(None);
    }
    ensure!(
        flags.last("authentication-config").is_none(),
        "--authentication-config cannot be combined with --anonymous-auth=false or the --oidc flags"
    );
    let issuers = Vec::from_iter(has_oidc.then(|| oidc_issuer(flags)).transpose()?);
    let config = json!({
        "apiVersion": CONFIG_VERSION, "kind": "AuthenticationConfiguration",
        "anonymous": {"enabled": allows_anonymous}, "jwt": issuers,
    });
    let config =
        AuthenticationConfig::parse(&config.to_string(), flags.required("service-account-issuer")?);
    Ok(Some(config.context("the --oidc flags")?))
}

fn oidc_issuer(flags: &GoFlags) -> anyhow::Result<Value> {
    let (url, client) = (flags.required("oidc-issuer-url")?, flags.required("oidc-client-id")?);
    let claim = flags.last("oidc-username-claim").unwrap_or("sub");
    let prefix = match flags.last("oidc-username-prefix") {
        None if claim != "email" => format!("{url}#"),
        None | Some("-") => String::new(),
        Some(prefix) => prefix.to_owned(),
    };
    let rule = |item: &str| {
        let (claim, value) = item.split_once('=').unwrap_or((item, ""));
        json!({"claim": claim.trim(), "requiredValue": value.trim()})
    };
    let rules: Vec<Value> = flags.all("oidc-required-claim").into_iter().map(rule).collect();
    let mut issuer = json!({
        "issuer": {"url": url, "audiences": [client]},
        "claimMappings": {"username": {"claim": claim, "prefix": prefix}},
        "claimValidationRules": rules,
    });
    if let Some(claim) = flags.last("oidc-groups-claim") {
        let prefix = flags.last("oidc-groups-prefix").unwrap_or_default();
        issuer["claimMappings"]["groups"] = json!({"claim": claim, "prefix": prefix});
    }
    if let Some(file) = flags.last("oidc-ca-file") {
        issuer["issuer"]["certificateAuthority"] =
            read_file("oidc-ca-file", Path::new(file))?.into();
    }
    Ok(issuer)
}

#[cfg(test)]
mod tests {
    use super::super::flags::API_SERVER;
    use super::*;

    #[test]
    fn accepts_only_what_kactor_does() {
        const OIDC: &str = "--oidc-issuer-url=https://a.example --oidc-client-id=c --oidc-groups-claim=g \
                            --oidc-required-claim=a=b --anonymous-auth=false";
        for (line, refused) in [
            ("--feature-gates=APIServerIdentity=true,kube:APIServingWithRoutine=false", None),
            ("--feature-gates=APIServerIdentity=false", Some("APIServerIdentity=false")),
            ("--feature-gates=Unknown=true", Some("Unknown")),
            ("--runtime-config=apps/v1,batch/v1/jobs=true,api/alpha=false", None),
            ("--runtime-config=api/all=true", Some("api/all")),
            ("--runtime-config=apps/v1=false", Some("apps/v1=false")),
            ("--runtime-config=resource.k8s.io/v1alpha3=true", Some("v1alpha3")),
            ("--enable-admission-plugins=AlwaysPullImages,NodeRestriction", None),
            ("--enable-admission-plugins=EventRateLimit", Some("EventRateLimit")),
            (
                "--enable-admission-plugins=Priority --disable-admission-plugins=Priority",
                Some("Priority"),
            ),
            ("--authorization-mode=Node", None),
            ("--authorization-mode=ABAC", Some("--authorization-mode")),
            ("--audit-policy-file=p --audit-log-path=a --audit-log-path=b", None),
            ("--audit-log-path=a", Some("--audit-policy-file")),
            ("--oidc-client-id=c", Some("--oidc-issuer-url")),
            (OIDC, None),
        ] {
            let line = format!("--authorization-mode=RBAC --service-account-issuer=i {line}");
            let argv: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let error = read(&GoFlags::parse(API_SERVER, &argv).unwrap()).err().unwrap();
            // The keys are read after the other flags have been accepted.
            let expected = refused.unwrap_or("--service-account-signing-key-file is required");
            assert!(format!("{error:#}").contains(expected), "{line}: {error:#}");
        }
    }
}
