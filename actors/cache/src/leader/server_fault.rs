//! Tells a request that kactor failed to serve from one that a user's policy or webhook stopped.

/// The API has no reason code for these, and a webhook may deny with any status code.
const WEBHOOK_TEXTS: [&str; 3] =
    ["failed calling webhook ", "admission webhook ", "conversion webhook for "];

/// Whether a failed request counts against the actor that sent it.
pub fn is_server_fault(code: u16, message: &str) -> bool {
    code >= 500 && !WEBHOOK_TEXTS.iter().any(|it| message.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhooks_and_refusals_are_not_faults_of_the_server() {
        for (code, message, expected) in [
            (504, "request did not complete", true),
            (403, "exceeded quota", false),
            (500, r#"Internal error occurred: failed calling webhook "w": EOF"#, false),
            (503, r#"admission webhook "w" denied the request"#, false),
            (500, "conversion webhook for Widget failed", false),
        ] {
            assert_eq!(is_server_fault(code, message), expected, "{message}");
        }
    }
}
