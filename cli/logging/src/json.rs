//! Formats log events as JSON lines. The fields of an event and of its spans become keys of one flat object.

use kactor_json::{Map, Value};
use kactor_text::terminal::escape_json;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use super::fields::JsonFields;

pub(super) struct JsonLayer {
    pub write: fn(String),
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for JsonLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, ctx: Context<'_, S>) {
        let Some(span) = ctx.span(id) else { return };
        let mut fields = JsonFields::default();
        attributes.record(&mut fields);
        span.extensions_mut().insert(fields);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, ctx: Context<'_, S>) {
        if let Some(span) = ctx.span(id)
            && let Some(fields) = span.extensions_mut().get_mut::<JsonFields>()
        {
            values.record(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, ctx: Context<'_, S>) {
        let mut fields = JsonFields::default();
        for span in ctx.event_scope(event).into_iter().flat_map(|it| it.from_root()) {
            if let Some(it) = span.extensions().get::<JsonFields>() {
                fields.0.extend(it.0.clone());
            }
        }
        event.record(&mut fields);
        (self.write)(line(*event.metadata().level(), event.metadata().target(), fields.0));
    }
}

pub(super) fn message_line(level: Level, message: &str) -> String {
    line(level, "kactor", Map::from_iter([("message".to_owned(), message.into())]))
}

/// The standard keys come first, for people who read the raw lines.
fn line(level: Level, module: &str, mut fields: Map) -> String {
    let mut time = String::new();
    let _ = SystemTime.format_time(&mut Writer::new(&mut time)); // Writing to a string cannot fail.
    let level = level.as_str().to_ascii_lowercase();
    let (message, module) = (fields.remove("message").unwrap_or("".into()), Value::from(module));
    let mut line =
        format!(r#"{{"time":"{time}","level":"{level}","message":{message},"module":{module}"#);
    for (key, value) in fields {
        let is_reserved = matches!(key.as_str(), "time" | "level" | "module");
        let key = Value::from(if is_reserved { format!("field_{key}").into() } else { key });
        line.push_str(&format!(",{key}:{value}"));
    }
    escape_json(&(line + "}"))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use kactor_json::json;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    thread_local!(static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) });

    #[test]
    fn event_is_one_object_with_typed_fields_and_those_of_its_spans() {
        let layer = JsonLayer { write: |line| LINES.with_borrow_mut(|it| it.push(line)) };
        let text = "\"}\n{\"forged\":\x1b\u{9b}\u{2028}";
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            let _span = tracing::info_span!("sync_pod", pod = "web").entered();
            tracing::warn!(attempts = 3, level = 2, is_ready = false, path = %text, "failed: {text}");
        });
        let line = LINES.take().remove(0);
        assert!(line.chars().all(|it| it.is_ascii() && !it.is_control()), "{line:?}");
        let mut object: Value = serde_json::from_str(&line).unwrap();
        assert!(object["time"].take().as_str().unwrap().ends_with('Z'));
        let expected = json!({
            "time": null, "level": "warn", "message": format!("failed: {text}"), "module": module_path!(),
            "attempts": 3, "field_level": 2, "is_ready": false, "path": text, "pod": "web",
        });
        assert_eq!(object, expected);
    }
}
