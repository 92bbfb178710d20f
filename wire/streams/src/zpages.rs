//! `/statusz` and `/flagz` of the API server and the kubelet API, as text or as objects of `config.k8s.io`.
//!
//! Reference: Kubernetes apiserver pkg/server/{statusz,flagz}.

use std::collections::BTreeMap;
use std::time::Duration;

use http::HeaderMap;
use serde_json::{Value, json};

use crate::accept::{AcceptClause, accept_clauses};

pub const TEXT: &str = "text/plain; charset=utf-8";
pub const JSON: &str = "application/json";
pub const YAML: &str = "application/yaml";
/// The media types to list when none is acceptable.
pub const MEDIA_TYPES: [&str; 3] = [JSON, YAML, "text/plain"];

const GROUP: &str = "config.k8s.io";
const DEPRECATED_VERSION: &str = "v1alpha1";
const VERSIONS: [&str; 2] = ["v1beta1", DEPRECATED_VERSION];
const TEXT_NOTICE: &str =
    "Warning: This text is for debugging. Its format may change, so do not parse it.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZPage {
    Statusz,
    Flagz,
}

/// What the pages say about a component.
pub struct ComponentInfo<'a> {
    pub name: &'a str,
    /// In RFC 3339.
    pub start_time: String,
    pub uptime: Duration,
    /// Such as `v1.2.3+build`.
    pub version: &'a str,
    /// The component's endpoints for debugging.
    pub paths: &'a [&'a str],
    /// They must not contain credentials.
    pub flags: Option<&'a BTreeMap<String, String>>,
}

pub struct ZPageResponse {
    pub content_type: &'static str,
    /// For `YAML` this is JSON, which is valid YAML.
    pub body: String,
    pub warning: Option<String>,
}

impl ZPage {
    /// Returns `None` if the client accepts none of the page's forms.
    pub fn respond(
        self,
        component: &ComponentInfo<'_>,
        headers: &HeaderMap,
    ) -> Option<ZPageResponse> {
        let clauses = accept_clauses(headers);
        if clauses.is_empty() {
            return Some(self.text_response(component));
        }
        clauses.iter().find_map(|clause| match clause.parameter("as") {
            Some(kind) if kind == self.kind() => self.structured_response(component, clause),
            Some(_) => None,
            None => clause.matches("text/plain").then(|| self.text_response(component)),
        })
    }

    fn kind(self) -> &'static str {
        match self {
            Self::Statusz => "Statusz",
            Self::Flagz => "Flagz",
        }
    }

    fn text_response(self, component: &ComponentInfo<'_>) -> ZPageResponse {
        let lines: Vec<String> = match self {
            Self::Statusz => {
                let seconds = component.uptime.as_secs();
                vec![
                    format!("Started: {}", component.start_time),
                    format!(
                        "Up: {} hr {:02} min {:02} sec",
                        seconds / 3600,
                        seconds / 60 % 60,
                        seconds % 60
                    ),
                    format!("Binary version: {}", component.binary_version()),
                    format!("Emulation version: {}", component.emulation_version()),
                    format!("Paths: {}", component.paths.join(" ")),
                ]
            }
            Self::Flagz => {
                let flags = component.flags.into_iter().flatten();
                flags.map(|(name, value)| format!("{name}={value}")).collect()
            }
        };
        let (name, page) = (component.name, self.kind().to_ascii_lowercase());
        let body = format!("\n{name} {page}\n{TEXT_NOTICE}\n\n{}\n", lines.join("\n"));
        ZPageResponse { content_type: TEXT, body, warning: None }
    }

    fn structured_response(
        self,
        component: &ComponentInfo<'_>,
        clause: &AcceptClause,
    ) -> Option<ZPageResponse> {
        let content_type = [JSON, YAML].into_iter().find(|it| clause.matches(it))?;
        let version = clause.parameter("v")?;
        if clause.parameter("g") != Some(GROUP) || !VERSIONS.contains(&version) {
            return None;
        }
        let mut object = match (self, component.flags) {
            (Self::Statusz, _) => json!({
                "startTime": component.start_time,
                "uptimeSeconds": component.uptime.as_secs(),
                "goVersion": "",
                "binaryVersion": component.binary_version(),
                "emulationVersion": component.emulation_version(),
                "paths": component.paths,
            }),
            (Self::Flagz, Some(flags)) => json!({"flags": flags}),
            (Self::Flagz, None) => json!({}),
        };
        object["kind"] = Value::from(self.kind());
        object["apiVersion"] = Value::from(format!("{GROUP}/{version}"));
        object["metadata"] = json!({"name": component.name});
        let warning = (version == DEPRECATED_VERSION).then(|| {
            let page = self.kind().to_ascii_lowercase();
            format!(
                "This version of the {page} endpoint is deprecated. Please use a newer version."
            )
        });
        Some(ZPageResponse { content_type, body: format!("{object}\n"), warning })
    }
}

impl ComponentInfo<'_> {
    fn binary_version(&self) -> &str {
        self.version.trim_start_matches('v')
    }

    /// `MAJOR.MINOR`.
    fn emulation_version(&self) -> String {
        self.binary_version().split('.').take(2).collect::<Vec<_>>().join(".")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn respond(page: ZPage, accept: &str) -> Option<ZPageResponse> {
        let flags = BTreeMap::from([("max-pods".to_owned(), "5".to_owned())]);
        let component = ComponentInfo {
            name: "kubelet",
            start_time: "2020-01-01T00:00:00Z".to_owned(),
            uptime: Duration::from_secs(3723),
            version: "v1.2.3+kactor-0.1.0",
            paths: &["/flagz", "/healthz"],
            flags: Some(&flags),
        };
        let mut headers = HeaderMap::new();
        headers.insert(http::header::ACCEPT, accept.parse().unwrap());
        page.respond(&component, &headers)
    }

    #[test]
    fn structured_forms_must_be_requested_in_full() {
        for (accept, expected) in [
            ("", Some((TEXT, false))),
            ("application/json, */*", Some((TEXT, false))),
            ("application/json;g=config.k8s.io;v=v1beta1;as=Statusz", Some((JSON, false))),
            (
                "text/plain;q=0.5, application/yaml;g=config.k8s.io;v=v1alpha1;as=Statusz",
                Some((YAML, true)),
            ),
            ("application/json", None),
            ("application/json;g=config.k8s.io;v=v1beta1;as=Flagz", None),
            ("application/json;g=config.k8s.io;v=v2;as=Statusz", None),
            ("application/json;v=v1beta1;as=Statusz", None),
            ("text/plain;g=config.k8s.io;v=v1beta1;as=Statusz", None),
        ] {
            let actual =
                respond(ZPage::Statusz, accept).map(|it| (it.content_type, it.warning.is_some()));
            assert_eq!(actual, expected, "{accept}");
        }
    }

    #[test]
    fn pages_describe_the_component() {
        let structured =
            |kind: &str| format!("application/json;g=config.k8s.io;v=v1beta1;as={kind}");
        for (page, accept, expected) in [
            (ZPage::Statusz, String::new(), "Up: 1 hr 02 min 03 sec\n"),
            (ZPage::Statusz, structured("Statusz"), r#""emulationVersion":"1.2""#),
            (ZPage::Flagz, String::new(), "\nmax-pods=5\n"),
            (ZPage::Flagz, structured("Flagz"), r#""flags":{"max-pods":"5"}"#),
        ] {
            let body = respond(page, &accept).unwrap().body;
            assert!(body.contains(expected) && body.contains("kubelet"), "{body}");
        }
    }
}
