//! Runs the snippets of an Ingress for one request. This file is nginx's rewrite phase, which selects the blocks that
//! apply, and may answer the request or change its path. `snippet_messages` then applies those blocks.
//!
//! No snippet can reach a backend except through a route, so each forwarded request has passed that route's checks.

use std::sync::Arc;

use http::uri::PathAndQuery;
use http::{StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::active_config::ActiveRoute;
use super::request::{ProxyRequest, is_safe_path};
use super::snippet_scope::{LIGHT_MATCH_STEPS_MAX, MATCH_STEPS_MAX, VariableScope};
use crate::proxy_error::{FailureCause, ProxyError};
use crate::route_table::snippets::{
    Comparison, IfCondition, LocationMatch, RewriteFlag, RewriteRule, RewriteStep, SnippetBlock,
    SnippetLocation,
};
use crate::route_table::{
    GUARD_SOURCE, LIGHT_STEPS_MAX, LOCATION_MARKER, PathMatch, Route, RouteRequest, RouteTable,
    canonical_path, literal_start,
};

/// How often one request may be matched against the routes.
const LOOKUPS_MAX: usize = 5;

const PATH_ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
const QUERY_ESCAPED: &AsciiSet = &PATH_ESCAPED.add(b'&').add(b'+').add(b';');

type RouteRef<'a> = Option<&'a Arc<ActiveRoute>>;

/// The state of the snippets for one request.
pub(super) struct SnippetRun {
    pub scope: VariableScope,
    /// The blocks that apply, from the outermost to the innermost.
    pub blocks: Vec<Arc<SnippetBlock>>,
    /// How many of `blocks` are server snippets.
    pub n_servers: usize,
    /// The status and the text of a `return`, or an error.
    pub answer: Option<Result<(StatusCode, Option<String>), ProxyError>>,
    pub original_target: PathAndQuery,
    /// The path and the query, if they were rewritten.
    pub target: Option<PathAndQuery>,
    /// After `break`, the route's `rewrite-target` does not apply.
    pub is_target_final: bool,
    pub is_from_backend: bool,
}

/// How a block's steps ended.
enum StepsEnd {
    Finished { is_rewritten: bool },
    Last,
    Break,
    Answered,
}

/// Returns `ingress NAMESPACE` for a route of an Ingress.
fn owner(route: &Route) -> Option<&str> {
    route.source.split('/').next()
}

/// Runs the rewrite phase if any snippet applies, and returns the route that then handles the request.
///
/// Returns `None`, and leaves the request as it was, if the expressions need more than `steps_max` and a higher limit
/// could help.
pub(super) fn start<'a>(
    table: &'a RouteTable<Arc<ActiveRoute>>,
    request: &mut ProxyRequest,
    mut active: RouteRef<'a>,
    steps_max: usize,
) -> Option<RouteRef<'a>> {
    // Any other namespace can cause a guard route, so it must not take requests from the host's server snippet.
    if table.may_have_server_snippets {
        active = active.filter(|it| it.route.source != GUARD_SOURCE);
    }
    let may_apply = table.may_have_server_snippets
        || active.is_some_and(|it| it.route.policies.snippet.is_some());
    if !may_apply || active.is_some_and(|it| it.route.fixed_status.is_some()) {
        return Some(active);
    }
    // As in ingress-nginx, the oldest server snippet covers the whole host, but here not other namespaces' paths.
    let routes = table.hosts(request.client.entrypoint).lookup(&request.host()).1;
    let server = routes
        .filter(|it| it.route.policies.server_snippet.is_some() && it.route.fixed_status.is_none())
        .filter(|it| it.route.is_served_at(request.client.destination))
        .filter(|it| active.is_none_or(|active| owner(&active.route) == owner(&it.route)))
        .min_by_key(|it| it.route.created);
    let Some(first) = server.or(active.filter(|it| it.route.policies.snippet.is_some())) else {
        return Some(active);
    };
    // ingress-nginx would drop a second server snippet, and with it any restriction in it.
    let servers = [server, active].into_iter().flatten();
    let mut blocks: Vec<_> =
        servers.filter_map(|it| it.route.policies.server_snippet.clone()).collect();
    blocks.dedup();
    let mut run = Box::new(SnippetRun {
        scope: VariableScope::new(request),
        n_servers: blocks.len(),
        blocks,
        answer: None,
        original_target: request.target(),
        target: None,
        is_target_final: false,
        is_from_backend: false,
    });
    let find = |target: &PathAndQuery| -> Result<RouteRef<'a>, ProxyError> {
        let (uri, host) = (Uri::from(target.clone()), request.host());
        let routed = RouteRequest { uri: &uri, ..request.for_routing(&host) };
        let found = table.find_within(&routed, request.client.destination, LIGHT_STEPS_MAX);
        let found = found.map_err(|_| ProxyError::URI_TOO_LONG)?;
        Ok(found.filter(|it| owner(&it.route) == owner(&first.route)))
    };
    run.scope.match_steps_max = steps_max;
    let mut result = run.select_blocks(&mut active, &find);
    if run.scope.match_steps > steps_max && run.scope.match_steps <= MATCH_STEPS_MAX {
        return None;
    }
    // What is left is `proxy_redirect`, for which a response cannot wait its turn.
    run.scope.match_steps_max = run.scope.match_steps.saturating_add(LIGHT_MATCH_STEPS_MAX);
    if result.is_ok() && run.answer.is_none() {
        result = match active.is_some_and(|it| run.makes_groups_costly(&it.route)) {
            true => Err(ProxyError::URI_TOO_LONG),
            false => run.edit_input(&mut request.headers),
        };
    }
    if let Err(error) = result {
        run.answer = Some(Err(error));
    }
    // An answer needs a route too, whose HTTPS redirect and client certificate check come first.
    let active = active.or(run.answer.is_some().then_some(first));
    request.snippets = Some(run);
    Some(active)
}

impl SnippetRun {
    /// After a `rewrite`, the route may take its groups from a path that the routing table has not matched against it.
    fn makes_groups_costly(&self, route: &Route) -> bool {
        let Some((pattern, target)) = route.path.pattern().zip(self.target.as_ref()) else {
            return false;
        };
        let is_costly = |it: &PathAndQuery| {
            pattern.steps(&canonical_path(it.path()).unwrap_or_default()) > LIGHT_STEPS_MAX
        };
        (route.rewritten_path.is_some() && is_costly(target))
            || (route.policies.url_redirect.is_some() && is_costly(&self.original_target))
    }

    fn select_blocks<'a>(
        &mut self,
        active: &mut RouteRef<'a>,
        find: &dyn Fn(&PathAndQuery) -> Result<RouteRef<'a>, ProxyError>,
    ) -> Result<(), ProxyError> {
        let mut servers = self.blocks.clone();
        for server in &servers {
            if matches!(self.run_steps(server)?.0, StepsEnd::Answered) {
                return Ok(());
            }
        }
        for _ in 0..LOOKUPS_MAX {
            if let Some(target) = &self.target {
                *active = find(target)?;
            }
            let current = *active;
            let route = current.map(|it| &it.route);
            // A rewrite has led to an Ingress with a server snippet of its own, which may restrict access.
            if let Some(own) = route.and_then(|it| it.policies.server_snippet.as_ref())
                && !servers.contains(own)
            {
                servers.push(own.clone());
                if matches!(self.run_steps(own)?.0, StepsEnd::Answered) {
                    return Ok(());
                }
                continue;
            }
            (self.blocks, self.n_servers) = (servers.clone(), servers.len());
            let locations: Vec<_> = servers.iter().flat_map(|it| &it.locations).collect();
            let mut location = self.find_location(&locations, route)?;
            let snippet = route.and_then(|it| it.policies.snippet.as_ref());
            if let Some(snippet) = snippet.filter(|_| location.is_none()) {
                self.blocks.push(snippet.clone());
                // The groups of the path's own expression are the first `$1` to `$9`.
                if let Some(PathMatch::Regex(pattern)) = route.map(|it| &it.path) {
                    let path = self.scope.path.clone();
                    self.scope.capture(pattern, &path)?;
                }
                let nested: Vec<_> = snippet.locations.iter().collect();
                location = self.find_location(&nested, None)?;
            }
            self.blocks.extend(location.cloned());
            let Some(block) = location.or(snippet) else { return Ok(()) };
            let (end, selected) = self.run_steps(block)?;
            self.blocks.extend(selected);
            // `rewrite-target` follows the snippet, and ends with `break`.
            let stays = |target: &PathAndQuery| {
                location.is_none()
                    && route.is_some_and(|it| it.rewritten_path.is_some())
                    && find(target)
                        .ok()
                        .flatten()
                        .zip(current)
                        .is_some_and(|(new, old)| Arc::ptr_eq(new, old))
            };
            match end {
                StepsEnd::Answered => return Ok(()),
                StepsEnd::Last => continue,
                StepsEnd::Finished { is_rewritten: true }
                    if !self.target.as_ref().is_some_and(stays) =>
                {
                    continue;
                }
                StepsEnd::Finished { .. } => {}
                StepsEnd::Break => self.is_target_final = true,
            }
            let Some(location) = location else { return Ok(()) };
            // Without `proxy_pass`, nginx looks for a file, and finds none.
            let mut rules = location.source_rules.iter();
            let rule = rules.find(|it| it.network.is_none_or(|it| it.contains(&self.scope.client)));
            let is_denied = rule.is_some_and(|it| !it.is_allowed);
            return Err(if is_denied { ProxyError::FORBIDDEN } else { ProxyError::NOT_FOUND });
        }
        Err(ProxyError::failed(FailureCause::InvalidTemplate, "a snippet rewrites in a cycle"))
    }

    /// Returns the location that nginx would choose, unless it would choose the route.
    fn find_location<'b>(
        &mut self,
        locations: &[&'b SnippetLocation],
        route: Option<&Route>,
    ) -> Result<Option<&'b Arc<SnippetBlock>>, ProxyError> {
        if locations.is_empty() {
            return Ok(None);
        }
        let path = self.scope.path.clone();
        let route_length = match route.filter(|it| !it.is_default_backend).map(|it| &it.path) {
            None => 0,
            Some(PathMatch::Exact(_)) => usize::MAX,
            Some(PathMatch::Regex(it)) => {
                literal_start(it.as_str().trim_start_matches(LOCATION_MARKER)).len()
            }
            Some(prefix) => prefix.as_str().len(),
        };
        let mut longest: Option<(usize, &'b SnippetLocation)> = None;
        for &location in locations {
            match &location.path {
                LocationMatch::Exact(exact) if *exact == path => return Ok(Some(&location.block)),
                LocationMatch::Prefix(prefix) | LocationMatch::PriorityPrefix(prefix)
                    if path.starts_with(prefix.as_str())
                        && prefix.len() >= longest.map_or(route_length, |it| it.0 + 1) =>
                {
                    longest = Some((prefix.len(), location));
                }
                _ => {}
            }
        }
        let longest = longest.map(|it| it.1);
        if route_length < usize::MAX
            && !longest.is_some_and(|it| matches!(it.path, LocationMatch::PriorityPrefix(_)))
        {
            for &location in locations {
                if let LocationMatch::Regex(pattern) = &location.path
                    && self.scope.capture(pattern, &path)?
                {
                    return Ok(Some(&location.block));
                }
            }
        }
        Ok(longest.map(|it| &it.block))
    }

    /// Also returns the last `if` block whose condition held. As in nginx, the settings of earlier ones are lost.
    fn run_steps(
        &mut self,
        block: &SnippetBlock,
    ) -> Result<(StepsEnd, Option<Arc<SnippetBlock>>), ProxyError> {
        let (mut selected, mut is_rewritten) = (None, false);
        for step in &block.steps {
            let end = match step {
                RewriteStep::Set(name, value) => {
                    let value = self.scope.expand(value)?;
                    self.scope.custom.insert(name.clone(), value);
                    continue;
                }
                RewriteStep::If(condition, inner) => {
                    if !self.holds(condition)? {
                        continue;
                    }
                    selected = Some(inner.clone());
                    self.run_steps(inner)?.0
                }
                RewriteStep::Return(status, text) => {
                    let text = text.as_ref().map(|it| self.scope.expand(it)).transpose()?;
                    self.answer = Some(Ok((*status, text)));
                    StepsEnd::Answered
                }
                RewriteStep::Rewrite(rule) => self.rewrite(rule)?,
                RewriteStep::Break => StepsEnd::Break,
            };
            match end {
                StepsEnd::Finished { is_rewritten: by_step } => is_rewritten |= by_step,
                _ => return Ok((end, selected)),
            }
        }
        Ok((StepsEnd::Finished { is_rewritten }, selected))
    }

    fn holds(&mut self, condition: &IfCondition) -> Result<bool, ProxyError> {
        let subject = self.scope.expand(&condition.subject)?;
        let is_met = match &condition.comparison {
            Comparison::IsTrue => !subject.is_empty() && subject != "0",
            Comparison::Equals(text) => subject == self.scope.expand(text)?,
            Comparison::Matches(pattern) => self.scope.capture(pattern, &subject)?,
        };
        Ok(is_met != condition.is_negated)
    }

    fn rewrite(&mut self, rule: &RewriteRule) -> Result<StepsEnd, ProxyError> {
        let scope = &mut self.scope;
        let path = scope.path.clone();
        if !scope.capture(&rule.pattern, &path)? {
            return Ok(StepsEnd::Finished { is_rewritten: false });
        }
        let mut query = scope.expand_escaping(&rule.query, Some(QUERY_ESCAPED))?;
        if rule.keeps_query && !scope.query.is_empty() {
            query += if query.is_empty() { "" } else { "&" };
            query += &scope.query;
        }
        let mark = if query.is_empty() { "" } else { "?" };
        if matches!(rule.flag, RewriteFlag::Redirect | RewriteFlag::Permanent) {
            let is_permanent = rule.flag == RewriteFlag::Permanent;
            let status =
                if is_permanent { StatusCode::MOVED_PERMANENTLY } else { StatusCode::FOUND };
            let url = scope.expand_escaping(&rule.path, Some(PATH_ESCAPED))?;
            self.answer = Some(Ok((status, Some(format!("{url}{mark}{query}")))));
            return Ok(StepsEnd::Answered);
        }
        let mut path = scope.expand(&rule.path)?;
        if !path.starts_with('/') {
            path.insert(0, '/');
        }
        let target = format!("{}{mark}{query}", utf8_percent_encode(&path, PATH_ESCAPED));
        // A capture group can produce a dot segment.
        let target = PathAndQuery::try_from(target).ok().filter(|it| is_safe_path(it.path()));
        self.target = Some(target.ok_or(ProxyError::BAD_REQUEST)?);
        (scope.path, scope.query) = (path, query);
        Ok(match rule.flag {
            RewriteFlag::Last => StepsEnd::Last,
            RewriteFlag::Break => StepsEnd::Break,
            _ => StepsEnd::Finished { is_rewritten: true },
        })
    }
}
