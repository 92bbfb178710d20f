//! Reads `server-snippet`, `configuration-snippet` and `auth-snippet`, and the annotations for `proxy_redirect`.
//!
//! Snippets are compiled into types, and no nginx ever sees them. One that has an unsupported directive blocks the
//! Ingress, because that directive may restrict access.

use std::sync::Arc;

use self::directives::{BlockKind, SnippetCompiler};
pub(super) use self::variables::DeclaredVariables;
use super::reader::Reader;
use crate::route_table::snippets::{HeaderTemplate, RedirectRule, SnippetBlock};

mod directives;
mod syntax;
mod variables;

/// Maximum number of directive names in one message, so that it fits in an Event.
const NAMES_MAX: usize = 12;
const REDIRECT_BYTES_MAX: usize = 4096;

pub(super) struct IngressSnippets {
    pub server: Option<Arc<SnippetBlock>>,
    pub route: Option<Arc<SnippetBlock>>,
    /// The headers that `auth-snippet` sets.
    pub auth_headers: Vec<HeaderTemplate>,
    pub variables: DeclaredVariables,
}

/// Call this before `auth-url` and `backend-protocol` are read.
pub(super) fn read(reader: &mut Reader<'_>) -> IngressSnippets {
    let protocol = reader.peek("backend-protocol").unwrap_or_default();
    let is_grpc = protocol.to_ascii_uppercase().starts_with("GRPC");
    let mut variables = DeclaredVariables::default();
    let parsed = [
        ("server-snippet", BlockKind::Server),
        ("configuration-snippet", BlockKind::Route),
        ("auth-snippet", BlockKind::Auth),
    ]
    .map(|(name, kind)| {
        let directives = syntax::parse(reader.read_or_block(name, Ok).unwrap_or_default());
        variables.declare_all(directives.as_deref().unwrap_or_default());
        (name, kind, directives)
    });
    let [server, mut route, auth] = parsed.map(|(name, kind, directives)| {
        let mut compiler = SnippetCompiler::new(&mut variables, is_grpc);
        let block = directives.and_then(|it| compiler.compile(&it, kind));
        let block = block.map_err(|it| reader.block(name, &it.to_string())).ok()?;
        if !compiler.ignored.is_empty() {
            let names: Vec<String> = compiler.ignored.into_iter().take(NAMES_MAX).collect();
            reader.warn(name, &format!("has directives without effect: {}", names.join(", ")));
        }
        (block != SnippetBlock::default()).then_some(block)
    });
    if let Some(rule) = redirect_rule(reader, &mut variables) {
        route.get_or_insert_default().redirect_rules.push(rule);
    }
    if auth.is_some() && !reader.has("auth-url") {
        reader.block("auth-snippet", "needs auth-url");
    }
    IngressSnippets {
        server: server.map(Arc::new),
        route: route.map(Arc::new),
        auth_headers: auth.map(|it| it.request_headers).unwrap_or_default(),
        variables,
    }
}

/// Reads `proxy-redirect-from` and `proxy-redirect-to`. They restrict nothing, so an invalid value is a warning.
fn redirect_rule(
    reader: &mut Reader<'_>,
    variables: &mut DeclaredVariables,
) -> Option<RedirectRule> {
    // `default` stands for the internal name of ingress-nginx's upstream, which no backend knows.
    let from = reader
        .read_or_warn("proxy-redirect-from", Ok)
        .filter(|it| !matches!(*it, "" | "off" | "default"));
    let to = reader.read_or_warn("proxy-redirect-to", Ok).filter(|it| !matches!(*it, "" | "off"));
    let rule = match (from, to) {
        (None, None) => return None,
        (Some(from), Some(to)) if from.len() + to.len() > REDIRECT_BYTES_MAX => {
            Err("exceeds the limit of 4 KiB")
        }
        (Some(from), Some(to)) => SnippetCompiler::new(variables, false).redirect_rule(from, to),
        _ => Err("has no effect unless both are set"),
    };
    rule.map_err(|it| reader.warn("proxy-redirect-from", &format!("with proxy-redirect-to {it}")))
        .ok()
}

/// Compiles a header as `proxy_set_header` would. The error completes a sentence about the annotation.
pub(super) fn request_header(
    variables: &mut DeclaredVariables,
    name: &str,
    value: &str,
) -> Result<Option<HeaderTemplate>, &'static str> {
    SnippetCompiler::new(variables, false).request_header(name, value)
}
