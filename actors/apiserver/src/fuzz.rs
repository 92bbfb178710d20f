//! Properties that hold for any request. Property tests sample some inputs, and cargo-fuzz searches for others
//! (`fuzz/`).

use kactor_api::ResponseFormat;

use crate::options::{self, OptionsVerb};
use crate::query::Query;
use crate::route::parse_route;

const VERBS: [OptionsVerb; 8] = [
    OptionsVerb::Get,
    OptionsVerb::List,
    OptionsVerb::Watch,
    OptionsVerb::Create,
    OptionsVerb::Update,
    OptionsVerb::Patch,
    OptionsVerb::Delete,
    OptionsVerb::DeleteCollection,
];

/// Routing a path and parsing a query for any operation never panics.
pub fn check_url(text: &str) {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    parse_route(path);
    let query = Query::parse(query);
    for verb in VERBS {
        let _ = options::parse(&query, verb, ResponseFormat::Object);
    }
    let _ = options::parse_watch(&query);
}
