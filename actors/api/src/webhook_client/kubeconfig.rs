//! Parses a kubeconfig file into a [`WebhookEndpoint`], using the cluster and the user of its current context.
//!
//! Only these two entries are parsed strictly, rejecting unknown and unsupported fields. Reference: client-go
//! tools/clientcmd.

use std::error::Error;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_objects::field_error::FieldError;

use super::WebhookEndpoint;
use crate::config_file::{ConfigError, ConfigErrors, ConfigNode, parse_single_document};

/// Reads a file. The error message includes the path and the cause.
pub type FileReader<'a> = &'a dyn Fn(&Path) -> Result<String, Box<dyn Error>>;

const CLUSTER_FIELDS: [&str; 8] = [
    "server",
    "tls-server-name",
    "certificate-authority",
    "certificate-authority-data",
    "insecure-skip-tls-verify",
    "disable-compression",
    "extensions",
    "proxy-url",
];
const USER_FIELDS: [&str; 11] = [
    "client-certificate",
    "client-certificate-data",
    "client-key",
    "client-key-data",
    "token",
    "tokenFile",
    "username",
    "password",
    "extensions",
    "exec",
    "auth-provider",
];
/// Replaces a long or secret value in error messages.
const OMITTED: &str = "<omitted>";

/// Reads the files that a kubeconfig references, relative to its directory.
struct ReferencedFiles<'a> {
    directory: &'a Path,
    read: FileReader<'a>,
}

impl WebhookEndpoint {
    /// Parses `text`, the contents of `file`, and reads the files that it references.
    pub fn parse(text: &str, file: &Path, read: FileReader<'_>) -> Result<Self, ConfigError> {
        let json = parse_single_document(text, "a kubeconfig")?;
        let (root, mut errors) = (ConfigNode::root(&json), ConfigErrors::default());
        let files = ReferencedFiles { directory: file.parent().unwrap_or(Path::new("")), read };
        let Some((cluster, user)) = current_context(&root, &mut errors) else {
            return errors.finish(Self::default());
        };
        let mut endpoint = parse_cluster(&cluster, &files, &mut errors);
        if let Some(user) = user {
            user.check_fields(&USER_FIELDS, &mut errors);
            let hint = "is not supported: use a client certificate or a token";
            reject_fields(&user, &["exec", "auth-provider"], hint, &mut errors);
            endpoint.client_identity = parse_client_identity(&user, &files, &mut errors);
            endpoint.authorization = authorization_header(&user, &files, &mut errors);
            let has_credentials =
                endpoint.client_identity.is_some() || endpoint.authorization.is_some();
            if has_credentials && endpoint.url.starts_with("http://") {
                let detail = "credentials require TLS: use an https server or remove them";
                errors.add(FieldError::forbidden(user.path, detail));
            }
        }
        errors.finish(endpoint)
    }
}

/// Returns the current cluster and optional user. Returns `None` only after reporting an error.
fn current_context<'a>(
    root: &ConfigNode<'a>,
    errors: &mut ConfigErrors,
) -> Option<(ConfigNode<'a>, Option<ConfigNode<'a>>)> {
    if root.string("current-context", errors).is_empty() {
        let (clusters, users) = (root.items("clusters", errors), root.items("users", errors));
        if let ([cluster], [] | [_]) = (&clusters[..], &users[..]) {
            return Some((cluster.child("cluster"), users.first().map(|it| it.child("user"))));
        }
        let detail = "needed unless there is exactly one cluster and at most one user";
        errors.add(FieldError::required(root.path.child("current-context"), detail));
        return None;
    }
    let context = find_named_entry(root, "context", root.child("current-context"), errors)?;
    let cluster = find_named_entry(root, "cluster", context.child("cluster"), errors)?;
    if context.string("user", errors).is_empty() {
        return Some((cluster, None));
    }
    Some((cluster, Some(find_named_entry(root, "user", context.child("user"), errors)?)))
}

/// Looks up `name` in `clusters`, `users` or `contexts`.
fn find_named_entry<'a>(
    root: &ConfigNode<'a>,
    section: &str,
    name: ConfigNode<'a>,
    errors: &mut ConfigErrors,
) -> Option<ConfigNode<'a>> {
    let entries = root.items(&format!("{section}s"), errors);
    let entry =
        entries.iter().find(|it| it.value["name"] == *name.value).map(|it| it.child(section));
    if entry.is_none() {
        let detail = format!("not found in {section}s");
        errors.add(FieldError::invalid(name.path, name.value.clone(), detail));
    }
    entry
}

fn reject_fields(node: &ConfigNode<'_>, fields: &[&str], cause: &str, errors: &mut ConfigErrors) {
    for field in fields.iter().map(|it| node.child(it)).filter(|it| !it.value.is_null()) {
        errors.add(FieldError::forbidden(field.path, cause));
    }
}

fn parse_cluster(
    cluster: &ConfigNode<'_>,
    files: &ReferencedFiles<'_>,
    errors: &mut ConfigErrors,
) -> WebhookEndpoint {
    cluster.check_fields(&CLUSTER_FIELDS, errors);
    reject_fields(
        cluster,
        &["proxy-url"],
        "is not supported: connect to the server directly",
        errors,
    );
    let (url, url_path) = (cluster.string("server", errors), cluster.path.child("server"));
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    match rest.and_then(|it| it.split(['/', '?', '#']).next()) {
        _ if url.is_empty() => errors.add(FieldError::required(url_path, "")),
        None | Some("") => {
            let detail = "must be a URL such as https://example.com:8443/review";
            errors.add(FieldError::invalid(url_path, url.as_str(), detail));
        }
        Some(host) if host.contains('@') => {
            let detail = "must not contain a username or password: set them in the user entry";
            errors.add(FieldError::invalid(url_path, OMITTED, detail));
        }
        Some(_) => {}
    }
    let ca_pem = files.read_pem(cluster, "certificate-authority", "CERTIFICATE", errors);
    let skip_tls_verify = cluster.boolean("insecure-skip-tls-verify", errors).unwrap_or(false);
    if skip_tls_verify && ca_pem.is_some() {
        let path = cluster.path.child("insecure-skip-tls-verify");
        errors
            .add(FieldError::forbidden(path, "may not be set together with certificate-authority"));
    }
    WebhookEndpoint {
        url,
        server_name: Some(cluster.string("tls-server-name", errors)).filter(|it| !it.is_empty()),
        ca_bundle: ca_pem.unwrap_or_default().into_bytes(),
        skip_tls_verify,
        ..WebhookEndpoint::default()
    }
}

fn parse_client_identity(
    user: &ConfigNode<'_>,
    files: &ReferencedFiles<'_>,
    errors: &mut ConfigErrors,
) -> Option<(String, String)> {
    let certificate = files.read_pem(user, "client-certificate", "CERTIFICATE", errors);
    let key = files.read_pem(user, "client-key", "PRIVATE KEY", errors);
    if certificate.is_some() != key.is_some() {
        let missing = if key.is_some() { "client-certificate" } else { "client-key" };
        let detail = "client-certificate and client-key must be set together";
        errors.add(FieldError::required(user.path.child(missing), detail));
    }
    certificate.zip(key)
}

fn authorization_header(
    user: &ConfigNode<'_>,
    files: &ReferencedFiles<'_>,
    errors: &mut ConfigErrors,
) -> Option<String> {
    // As in client-go, `tokenFile` takes precedence over `token`.
    let (field, token) = match files.read_file(user, "tokenFile", errors) {
        Some(token) => ("tokenFile", token),
        None => ("token", user.string("token", errors)),
    };
    let (name, password) = (user.string("username", errors), user.string("password", errors));
    let (token, path) = (token.trim(), user.path.child(field));
    if !token.bytes().all(|it| it.is_ascii_graphic()) {
        errors.add(FieldError::invalid(
            path.clone(),
            OMITTED,
            "must be printable ASCII without spaces",
        ));
    }
    match (token.is_empty(), name.is_empty() && password.is_empty()) {
        (true, true) => None,
        (true, false) => Some(format!("Basic {}", STANDARD.encode(format!("{name}:{password}")))),
        (false, true) => Some(format!("Bearer {token}")),
        (false, false) => {
            errors.add(FieldError::forbidden(
                path,
                "may not be set together with username or password",
            ));
            None
        }
    }
}

impl ReferencedFiles<'_> {
    /// Reads the file that a field references. Returns an empty string after reporting an error.
    fn read_file(
        &self,
        node: &ConfigNode<'_>,
        field: &str,
        errors: &mut ConfigErrors,
    ) -> Option<String> {
        let name = Some(node.string(field, errors)).filter(|it| !it.is_empty())?;
        let detail = match (self.read)(&self.directory.join(&name)) {
            Ok(text) if text.trim().is_empty() => "the file is empty".to_owned(),
            Ok(text) => return Some(text),
            Err(error) => error.to_string(),
        };
        errors.add(FieldError::invalid(node.path.child(field), name, detail));
        Some(String::new())
    }

    /// Reads PEM from the file in `FIELD` or from `FIELD-data`. It must contain a block whose label ends with `label`.
    fn read_pem(
        &self,
        node: &ConfigNode<'_>,
        field: &str,
        label: &str,
        errors: &mut ConfigErrors,
    ) -> Option<String> {
        let data_field = format!("{field}-data");
        let data: String = node.string(&data_field, errors).split_whitespace().collect();
        let (path, text) = match self.read_file(node, field, errors) {
            None if data.is_empty() => return None,
            None => {
                let bytes = STANDARD.decode(data).unwrap_or_default();
                let text = String::from_utf8_lossy(&bytes);
                (node.path.child(&data_field), text.trim_start_matches('\u{feff}').to_owned())
            }
            Some(_) if !data.is_empty() => {
                let detail = format!("may not be set together with {data_field}");
                errors.add(FieldError::forbidden(node.path.child(field), detail));
                return Some(String::new());
            }
            Some(failed_read) if failed_read.is_empty() => return Some(failed_read),
            Some(text) => (node.path.child(field), text),
        };
        if !has_block(&text, label) {
            let encoding = if path.as_str().ends_with("-data") { "PEM, in base64" } else { "PEM" };
            errors.add(FieldError::invalid(
                path,
                OMITTED,
                format!("must contain a {label} in {encoding}"),
            ));
        }
        Some(text)
    }
}

fn has_block(pem: &str, label: &str) -> bool {
    let is_begin_line =
        |it: &str| it.starts_with("-----BEGIN ") && it.ends_with(&format!("{label}-----"));
    pem.lines().any(|it| is_begin_line(it.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERTIFICATE: &str =
        "-----BEGIN CERTIFICATE-----\r\nAAAA\r\n-----END CERTIFICATE-----\r\n";
    const KEY: &str = "-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\n";
    const SERVER: &str = "server: 'https://hook.example.com/review'";

    fn parse_text(text: &str) -> Result<WebhookEndpoint, String> {
        let read = |path: &Path| match path.to_str().unwrap() {
            "/etc/hook/ca.pem" | "/keys/client.pem" => Ok(CERTIFICATE.to_owned()),
            "/etc/hook/keys/client.key" => Ok(KEY.to_owned()),
            "/etc/hook/token" => Ok("from-file\r\n".to_owned()),
            "/etc/hook/empty" => Ok("\n".to_owned()),
            other => Err(format!("{other}: no such file").into()),
        };
        WebhookEndpoint::parse(text, Path::new("/etc/hook/config"), &read)
            .map_err(|it| it.to_string())
    }

    fn parse(cluster: &str, user: &str) -> Result<WebhookEndpoint, String> {
        parse_text(&format!(
            "clusters:\r\n- {{name: other, cluster: {{unknown: 1}}}}\r\n- {{name: c, cluster: \
                 {{{cluster}}}}}\r\nusers: [{{name: u, user: {{{user}}}}}]\r\ncontexts: [{{name: x, context: \
                 {{cluster: c, user: u}}}}]\r\ncurrent-context: x\r\n"
        ))
    }

    #[test]
    fn uses_cluster_and_user_of_current_context() {
        let cluster = format!("{SERVER}, certificate-authority: ca.pem, tls-server-name: hook");
        let user = "client-certificate: /keys/client.pem, client-key: keys/client.key, token: t0k";
        let expected = WebhookEndpoint {
            url: "https://hook.example.com/review".to_owned(),
            server_name: Some("hook".to_owned()),
            ca_bundle: CERTIFICATE.into(),
            skip_tls_verify: false,
            client_identity: Some((CERTIFICATE.to_owned(), KEY.to_owned())),
            authorization: Some("Bearer t0k".to_owned()),
        };
        assert_eq!(parse(&cluster, user), Ok(expected.clone()));
        assert!(!format!("{expected:?}").contains("t0k"));

        let data =
            format!("{SERVER}, certificate-authority-data: {}", STANDARD.encode(CERTIFICATE));
        assert_eq!(parse(&data, "").unwrap().ca_bundle, expected.ca_bundle);
        for (user, header) in [
            ("token: old, tokenFile: token", Some("Bearer from-file")),
            ("username: a, password: b", Some("Basic YTpi")),
            ("", None),
        ] {
            assert_eq!(parse(SERVER, user).unwrap().authorization.as_deref(), header, "{user}");
        }
    }

    #[test]
    fn user_and_context_are_optional() {
        let clusters = "clusters: [{name: c, cluster: {server: 'http://hook:9765/audit'}}]\n";
        let context = "contexts: [{name: x, context: {cluster: c, user: ''}}]\ncurrent-context: x";
        for text in [clusters.to_owned(), format!("{clusters}users: []\n{context}")] {
            assert_eq!(parse_text(&text).unwrap().url, "http://hook:9765/audit");
        }
    }

    #[test]
    fn reports_errors_with_path_and_without_secrets() {
        let server_with = |extra: &str| format!("{SERVER}, {extra}");
        for (cluster, user, expected) in [
            (String::new(), "", "clusters[1].cluster.server: Required"),
            ("server: hook".to_owned(), "", "server: Invalid value: \"hook\": must be a URL"),
            ("server: 'https://a:secret@hook'".to_owned(), "", "set them in the user entry"),
            ("server: 'http://hook'".to_owned(), "token: secret", "users[0].user: Forbidden: cred"),
            (server_with("ca: x"), "", "cluster.ca: Forbidden: unknown field"),
            (server_with("proxy-url: x"), "", "proxy-url: Forbidden: is not supported"),
            (server_with("certificate-authority: ca"), "", "\"ca\": /etc/hook/ca: no such file"),
            (server_with("certificate-authority: token"), "", "must contain a CERTIFICATE in PEM"),
            (
                server_with("certificate-authority-data: '!'"),
                "",
                "-data: Invalid value: \"<omitted>\"",
            ),
            (
                server_with("certificate-authority: ca.pem, certificate-authority-data: AA"),
                "",
                "together with",
            ),
            (
                server_with("certificate-authority: ca.pem, insecure-skip-tls-verify: true"),
                "",
                "together with",
            ),
            (SERVER.to_owned(), "client-certificate: ca.pem", "user.client-key: Required"),
            (SERVER.to_owned(), "client-certificate: ca.pem, client-key: ca.pem", "a PRIVATE KEY"),
            (SERVER.to_owned(), "exec: {command: x}", "user.exec: Forbidden: is not supported"),
            (SERVER.to_owned(), "tokenFile: empty", "the file is empty"),
            (SERVER.to_owned(), "token: 'a secret'", "must be printable ASCII"),
            (SERVER.to_owned(), "token: secret, username: a", "user.token: Forbidden"),
        ] {
            let actual = parse(&cluster, user).unwrap_err();
            assert!(actual.contains(expected), "{cluster} {user}: {actual}");
            assert!(!actual.contains("secret") && !actual.contains("; "), "{actual}");
        }
        for (text, expected) in [
            ("", "one document"),
            ("[1]", "current-context: Required"),
            ("current-context: x", "not found in contexts"),
        ] {
            let actual = parse_text(text).unwrap_err();
            assert!(actual.contains(expected), "{text}: {actual}");
        }
    }
}
