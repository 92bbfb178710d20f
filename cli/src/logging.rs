//! Sets up the log of a process.

use std::io::IsTerminal;

use kactor_text::terminal;
use tracing_subscriber::EnvFilter;

/// Crate names that released filters use, and the current ones.
const RENAMED_CRATES: [(&str, &str); 4] = [
    ("kactor_gateway", "kactor_apiserver"),
    ("kactor_ports", "kactor_interfaces"),
    ("kactor_relay", "kactor_api_proxy"),
    ("kactor_view", "kactor_cache"),
];

/// `KACTOR_LOG` replaces the default filter.
pub fn filter(default: &str) -> EnvFilter {
    let configured = std::env::var("KACTOR_LOG").ok();
    let parsed = configured.and_then(|it| EnvFilter::try_new(with_current_names(&it)).ok());
    parsed.unwrap_or_else(|| EnvFilter::new(default))
}

fn with_current_names(filter: &str) -> String {
    let translate = |directive: &str| {
        let (name, rest) =
            directive.split_at(directive.find([':', '[', '=']).unwrap_or(directive.len()));
        match RENAMED_CRATES.iter().find(|(released, _)| *released == name) {
            Some((_, current)) => format!("{current}{rest}"),
            // A target is a prefix, so this one would also select kactor_apiserver and kactor_api_proxy.
            None if name == "kactor_api" && !rest.starts_with(':') => format!("{name}::{rest}"),
            None => directive.to_owned(),
        }
    };
    filter.split(',').map(translate).collect::<Vec<_>>().join(",")
}

pub fn log_to_stderr(default: &str) {
    tracing_subscriber::fmt()
        .with_env_filter(filter(default))
        .fmt_fields(terminal::EscapedFields)
        .with_writer(std::io::stderr)
        // If a log write fails, for example on a full disk, printing that error would also fail and cause a panic.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal())
        .init();
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn released_filters_select_the_same_code() {
        for (filter, expected) in [
            ("warn,kactor_gateway=debug", [false, true, false, false]),
            ("kactor_gateway::health=debug,kactor_view", [false, true, true, false]),
            ("kactor_gateway::watch=debug", [false, false, false, false]),
            ("kactor_apiserver=debug,kactor_relay=debug", [false, true, false, true]),
            ("kactor_api=debug", [true, false, false, false]),
            ("kactor_api::commit=debug", [true, false, false, false]),
            ("debug,kactor_api=off", [false, true, true, true]),
        ] {
            let layer = EnvFilter::try_new(with_current_names(filter)).unwrap();
            let subscriber = tracing_subscriber::registry().with(layer);
            let selected = tracing::subscriber::with_default(subscriber, || {
                [
                    tracing::enabled!(target: "kactor_api::commit", Level::DEBUG),
                    tracing::enabled!(target: "kactor_apiserver::health", Level::DEBUG),
                    tracing::enabled!(target: "kactor_cache::reflector", Level::DEBUG),
                    tracing::enabled!(target: "kactor_api_proxy::forward", Level::DEBUG),
                ]
            });
            assert_eq!(selected, expected, "{filter}");
        }
    }
}
