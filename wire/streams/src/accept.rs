//! Parses the `Accept` header, for the API server and the kubelet API.

use http::HeaderMap;
use http::header::ACCEPT;

/// Maximum number of `Accept` clauses; further ones are ignored.
const CLAUSES_MAX: usize = 64;

/// One clause of an `Accept` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptClause {
    pub media_type: String,
    pub parameters: Vec<(String, String)>,
    /// In thousandths; 1000 is the highest preference.
    pub quality: u16,
}

impl AcceptClause {
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    pub fn matches(&self, media_type: &str) -> bool {
        let kind = media_type.split('/').next().unwrap_or_default();
        self.media_type == media_type
            || self.media_type == "*/*"
            || self.media_type.strip_suffix("/*").is_some_and(|it| it == kind)
    }
}

/// Returns the clauses of the request's `Accept` with a non-zero quality, best first.
pub fn accept_clauses(headers: &HeaderMap) -> Vec<AcceptClause> {
    let mut clauses: Vec<AcceptClause> = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|it| it.to_str().ok())
        .flat_map(|it| it.split(','))
        .filter(|it| !it.trim().is_empty())
        .take(CLAUSES_MAX)
        .map(parse_clause)
        .filter(|it| it.quality > 0)
        .collect();
    // The sort is stable, so ties keep their order. Among equal qualities, wildcards come last.
    clauses.sort_by_key(|it| (std::cmp::Reverse(it.quality), it.media_type.matches('*').count()));
    clauses
}

fn parse_clause(text: &str) -> AcceptClause {
    let mut parts = text.split(';').map(str::trim);
    let media_type = parts.next().unwrap_or_default().to_ascii_lowercase();
    let mut quality = 1000;
    let mut parameters = Vec::new();
    for part in parts {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim().trim_matches('"'));
        if name == "q" {
            let parsed = value.parse::<f32>().unwrap_or(0.0).clamp(0.0, 1.0);
            quality = (parsed * 1000.0) as u16;
        } else {
            parameters.push((name, value.to_owned()));
        }
    }
    AcceptClause { media_type, parameters, quality }
}
