//! The codes of findings about RBAC, NetworkPolicies, Gateways and Jobs.

crate::codes! { ACCESS_CODES:
    POLICY_BLOCKS_TRAFFIC "policy-blocks-traffic" "A NetworkPolicy blocks traffic"
    POLICY_NAMES_SERVICE_PORT "policy-names-service-port" "A NetworkPolicy has the wrong port"
    POLICY_SELECTS_NO_POD "policy-selects-no-pod" "A NetworkPolicy selects no pod"
    POLICY_PEER_MATCHES_NOTHING "policy-peer-matches-nothing" "A policy's rule matches nothing"
    POLICY_RULES_IGNORED "policy-rules-ignored" "A NetworkPolicy's rules are ignored"

    REQUEST_DENIED "request-denied" "No role allows an API request"
    ROLE_LACKS_RULE "role-lacks-rule" "A role does not allow a request"
    ROLE_MISSING "role-missing" "A binding's role does not exist"
    ROLE_NOT_BOUND "role-not-bound" "No binding uses a role"
    ROLE_NOT_JUDGED "role-not-judged" "A role's rules were not judged"
    BINDING_SCOPE "binding-scope" "A binding is for another namespace"
    BINDING_SUBJECT "binding-subject" "A binding names another account"
    TOKEN_NOT_MOUNTED "token-not-mounted" "A pod has no token for the API"

    GATEWAY_CLASS_MISSING "gateway-class-missing" "A GatewayClass does not exist"
    GATEWAY_MISSING "gateway-missing" "A route's Gateway does not exist"
    ROUTE_NOT_PROCESSED "route-not-processed" "No controller has seen a route"
    ROUTE_NOT_ACCEPTED "route-not-accepted" "A Gateway does not accept a route"
    ROUTE_REFERENCE_INVALID "route-reference-invalid" "A route cannot use its backend"

    JOB_SUSPENDED "job-suspended" "A Job or CronJob is suspended"
    JOB_RUNNING "job-running" "A Job is running"
    JOB_FAILED "job-failed" "A Job has failed"
    JOB_DEADLINE_EXCEEDED "job-deadline-exceeded" "A Job ran out of time"
    JOB_POD_NEVER_STARTED "job-pod-never-started" "A Job's pod never started"
    JOB_RESULT_UNKNOWN "job-result-unknown" "A Job is gone, with no known result"
    JOB_KEPT_RUNNING "job-kept-running" "A container keeps a Job running"
    CRON_NOT_DUE "cron-not-due" "A CronJob has not run yet"
    CRON_NEVER_DUE "cron-never-due" "A schedule matches no date"
    CRON_TIME_ZONE_UNKNOWN "cron-time-zone-unknown" "A CronJob's time zone is unknown"
    CRON_SKIPS_RUNS "cron-skips-runs" "An active Job blocks the next runs"
    CRON_DEADLINE_MISSED "cron-deadline-missed" "A CronJob missed its start"
    CRON_JOBS_NEVER_END "cron-jobs-never-end" "No Job of a CronJob completes"
    CRON_RESULT_UNKNOWN "cron-result-unknown" "A CronJob's last Job is gone"
}
