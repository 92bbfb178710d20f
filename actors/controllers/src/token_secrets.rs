//! Token controller: fills in `kubernetes.io/service-account-token` Secrets, and deletes them with their
//! ServiceAccount.
//!
//! Follows Kubernetes' pkg/controller/serviceaccount/tokens_controller. Only the API can sign tokens, so its admission
//! plugin (in `kactor-api`) adds the missing data whenever this controller patches the Secret.

// The cache keeps only these two annotations, and only for token Secrets (`start.rs`).
use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Meta, ObjectChange};
pub(crate) use kactor_model::well_known::SERVICE_ACCOUNT_NAME_ANNOTATION as ACCOUNT_NAME;
pub(crate) use kactor_model::well_known::SERVICE_ACCOUNT_UID_ANNOTATION as ACCOUNT_UID;
use kactor_protocol::store::Key;
use serde_json::json;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::{Observations, Plan, PlanOperation};

/// An annotation that exists only in the cache, which has no Secret data. It means that the token, namespace or CA
/// certificate is missing.
pub(crate) const INCOMPLETE: &str = "kactor.internal/token-incomplete";

pub struct TokenSecretController;

impl Controller for TokenSecretController {
    const NAME: &'static str = "token-secrets-controller";
    const WATCHES: Watches = Watches::Only(&[watches::SECRETS, watches::SERVICE_ACCOUNTS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let key = &change.key;
        let is_account = key.resource() == "serviceaccounts" && key.group().is_empty();
        if key.resource() == "secrets" && key.group().is_empty() {
            return vec![key.clone()];
        }
        // Scanning is cheap: ServiceAccounts are rarely created or deleted, and a namespace has few Secrets.
        if !is_account || (change.before.is_some() && change.after.is_some()) {
            return Vec::new();
        }
        let contents = cache.contents(key.namespace());
        contents
            .filter(|it| it.key.resource() == "secrets")
            .filter(|it| it.annotation(ACCOUNT_NAME) == Some(key.name()))
            .map(|it| it.key.clone())
            .collect()
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(secret) = ctx.cache.meta(ctx.key).filter(|it| !it.is_terminating()) else {
            return plan;
        };
        let Some(name) = secret.annotation(ACCOUNT_NAME).filter(|it| !it.is_empty()) else {
            return plan;
        };
        let Ok(account) = Key::new("", "serviceaccounts", secret.namespace(), name) else {
            plan.delete(secret); // the name is not a valid ServiceAccount name
            return plan;
        };
        let uid = secret.annotation(ACCOUNT_UID);
        match ctx.cache.meta(&account) {
            Some(it)
                if uid.is_none_or(str::is_empty)
                    || (uid == Some(it.uid.as_str())
                        && secret.annotation(INCOMPLETE).is_some()) =>
            {
                let uid = json!({ACCOUNT_UID: it.uid.as_str()});
                plan.patch(secret, json!({"metadata": {"annotations": uid}}));
            }
            Some(it) if uid == Some(it.uid.as_str()) => {}
            // The ServiceAccount is missing or has another UID. Confirm with a live read, because deletion is
            // irreversible.
            _ => delete_if_gone(&mut plan, secret, account, ctx.observations),
        }
        plan
    }
}

fn delete_if_gone(plan: &mut Plan, secret: &Meta, account: Key, observations: &Observations) {
    match observations.live_read(&account) {
        None => drop(plan.add(account, PlanOperation::Get)),
        Some(Ok(Some(uid))) if secret.annotation(ACCOUNT_UID) == Some(uid.as_str()) => {}
        Some(Ok(Some(_))) if secret.annotation(ACCOUNT_UID).is_none() => {}
        Some(Ok(_)) => drop(plan.delete(secret)),
        Some(Err(failure)) if failure.code == 404 => drop(plan.delete(secret)),
        Some(Err(_)) => {}
    }
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use kactor_cache::fixture::{self, key_of};
    use kactor_protocol::Timestamp;

    use super::*;
    use crate::plan::{PlannedRequestOutcome, RequestFailure, RequestVerb};

    #[track_caller]
    fn check(cluster: &str, live: Option<u16>, expect: Expect) {
        let fixture = fixture::parse(cluster);
        let failure =
            |code| RequestFailure { code, reason: String::new(), message: "not found".to_owned() };
        let outcomes = live.map(|code| PlannedRequestOutcome {
            key: key_of("sa/robot"),
            verb: RequestVerb::Get,
            result: Err(failure(code)),
        });
        let observations =
            Observations { outcomes: outcomes.into_iter().collect(), ..Observations::default() };
        let now = Timestamp::from_seconds(9);
        let ctx = ReconcileContext {
            cache: fixture.cache(),
            key: fixture.subject(),
            observations: &observations,
            now,
        };
        expect.assert_eq(&TokenSecretController.reconcile(&ctx, &mut ()).to_string());
    }

    const WITH_ACCOUNT_NAME: &str =
        r#".metadata.annotations={"kubernetes.io/service-account.name":"robot"}"#;
    const WITH_ACCOUNT_UID: &str = r#".metadata.annotations={"kubernetes.io/service-account.name":"robot","kubernetes.io/service-account.uid":"uid-sa-robot"}"#;

    #[test]
    fn patches_secret_created_before_account() {
        check(
            &format!("secret/t {WITH_ACCOUNT_NAME} <- subject\nsa/robot"),
            None,
            expect![[r#"
                patch secret/t {"metadata":{"annotations":{"kubernetes.io/service-account.uid":"uid-sa-robot"}}}
            "#]],
        );
        check(&format!("secret/t {WITH_ACCOUNT_UID} <- subject\nsa/robot"), None, expect![""]);
        check("secret/t <- subject", None, expect![""]);
    }

    #[test]
    fn deletes_secret_after_live_read_of_account() {
        let secret = format!("secret/t {WITH_ACCOUNT_UID} <- subject");
        check(
            &secret,
            None,
            expect![[r#"
            get sa/robot
        "#]],
        );
        check(
            &secret,
            Some(404),
            expect![[r#"
            delete secret/t
        "#]],
        );
        check(&secret, Some(503), expect![""]);
        check(
            &format!("secret/t {} <- subject", WITH_ACCOUNT_NAME.replace("robot", "no/name")),
            None,
            expect![[r#"
            delete secret/t
        "#]],
        );
        check(
            &format!("{secret}\nsa/robot uid=other"),
            Some(404),
            expect![[r#"
            delete secret/t
        "#]],
        );
    }

    #[test]
    fn account_creation_and_deletion_requeue_secrets() {
        let mut fixture = fixture::parse(&format!("secret/t {WITH_ACCOUNT_NAME}\nsecret/other"));
        let created = fixture.apply_line("sa/robot");
        assert_eq!(
            crate::testing::affected_keys(&TokenSecretController, &created, fixture.cache()),
            [key_of("secret/t")]
        );
        let deletion = fixture.delete(&key_of("sa/robot"));
        assert_eq!(
            crate::testing::affected_keys(&TokenSecretController, &deletion, fixture.cache()),
            [key_of("secret/t")]
        );
    }
}
