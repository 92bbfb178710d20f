//! Commits several of the scheduler's bindings in one transaction, so that they can share the guard on their node.
//!
//! Each request is authorized, admitted and audited on its own, and a rejected request does not affect the others.

use futures::future::{BoxFuture, join_all};
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;

use super::{BindTransaction, PodBinding};
use crate::actions::action_response;
use crate::admission_output::AdmissionOutput;
use crate::api::Api;
use crate::authorize::decision::AuthorizationDecision;
use crate::commit::CommitOutcome;
use crate::dispatch::{authorization_attributes, check_scope};
use crate::fields::{self, BodyKind};
use crate::request::{DryRun, Operation, Request, Resource, Response};

type AdmissionResult<'a> = Result<(PodBinding<'a>, AdmissionOutput), Status>;

impl Api {
    /// Handles one caller's `pods/binding` requests for distinct pods, and returns the responses in order. The pods and
    /// their nodes must not exceed `WRITES_PER_TRANSACTION_MAX`. Pods that exceed the transaction's size get a 409.
    pub fn bind_batch(
        &self,
        mut requests: Vec<Request>,
    ) -> BoxFuture<'_, Vec<Result<Response, Status>>> {
        Box::pin(async move {
            if requests.len() == 1 {
                return vec![self.handle(requests.remove(0)).await];
            }
            let kind = match self.local_kind(&Resource::new("", "v1", "pods")) {
                Ok(kind) => kind,
                Err(status) => return requests.iter().map(|_| Err(status.clone())).collect(),
            };
            let started_at = self.env().wall();
            for Request { caller, operation, resource, .. } in &mut requests {
                self.auditor().record_received(started_at, caller, operation.verb(), resource);
            }
            let tracked = self.track(requests.first());
            let mut admissions = Vec::with_capacity(requests.len());
            for request in &requests {
                admissions.push(self.admit_binding(request, &kind));
            }
            let (decisions, admitted): (Vec<_>, Vec<_>) =
                tracked.run(join_all(admissions)).await.into_iter().unzip();
            let responses = tracked.run(std::pin::pin!(self.commit_bindings(admitted))).await;
            for ((request, decision), response) in requests.iter().zip(&decisions).zip(&responses) {
                self.record_outcome(started_at, request, Some(decision), response);
            }
            responses
        })
    }

    /// Authorizes, decodes and admits one request.
    async fn admit_binding<'a>(
        &'a self,
        request: &'a Request,
        kind: &'a Kind,
    ) -> (AuthorizationDecision, AdmissionResult<'a>) {
        let attributes = authorization_attributes(request);
        let decision = self.authorize_with_webhooks(&attributes, request.deadline).await;
        let admission = async {
            decision.to_result(&attributes)?;
            check_scope(kind, request)?;
            let subresource = kind.subresource("binding").filter(|_| is_binding(request));
            let subresource =
                subresource.ok_or_else(|| Status::bad_request("only bindings can be batched"))?;
            let (mut binding, _) = fields::decode(request, BodyKind::of_subresource(subresource))?;
            let output = self.admit_action(request, kind, subresource, &mut binding).await?;
            Ok((PodBinding::new(self, request, kind, binding)?, output))
        };
        let result = admission.await;
        (decision, result)
    }

    async fn commit_bindings(
        &self,
        admitted: Vec<AdmissionResult<'_>>,
    ) -> Vec<Result<Response, Status>> {
        let transaction = BindTransaction(admitted.iter().flatten().map(|it| &it.0).collect());
        let committed = match transaction.0.first() {
            Some(first) => {
                self.commit(first.context.request, first.context.kind, &transaction).await
            }
            None => Ok((Vec::new(), CommitOutcome::NotWritten)),
        };
        let (results, revisions) = match committed {
            Ok((results, CommitOutcome::Committed { revisions, .. })) => (results, revisions),
            Ok((results, CommitOutcome::NotWritten)) => (results, Vec::new()),
            Err(status) => (vec![Err(status); transaction.0.len()], Vec::new()),
        };
        let mut results = results.into_iter();
        let respond = |admission: AdmissionResult<'_>| {
            let (_, AdmissionOutput { warnings, annotations }) = admission?;
            let index = results.next().expect("each admitted binding has a result")?;
            Ok(Response { warnings, annotations, ..action_response(revisions.get(index).copied()) })
        };
        admitted.into_iter().map(respond).collect()
    }
}

/// Whether the request binds a pod. A dry run does not, and cannot share a transaction with requests that do.
fn is_binding(request: &Request) -> bool {
    let Resource { group, resource, subresource, .. } = &request.resource;
    (group.as_str(), resource.as_str(), subresource.as_deref()) == ("", "pods", Some("binding"))
        && request.operation == Operation::Create
        && request.options.dry_run != DryRun::All
}
