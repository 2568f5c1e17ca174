//! The node's most recent log lines, kept in memory for the console whatever `--log` selects.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use raftkv_frontends::console::Event;
use tracing::field::{Field, Visit};
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

const EVENTS_MAX: usize = 50;
const FIELD_CHARS_MAX: usize = 400;

/// Process-wide, like the logger that fills it.
static EVENTS: Mutex<VecDeque<Event>> = Mutex::new(VecDeque::new());

/// Returns the logging layer that records the events. It leaves out the lines of the frontends and
/// of scripts, which name users and may contain their data.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let targets = [("raftkv_node", Level::INFO), ("raftkv_transport", Level::INFO)];
    RecentLogLayer.with_filter(Targets::new().with_targets(targets))
}

/// Returns the events, oldest first.
pub fn recent() -> Vec<Event> {
    EVENTS.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
}

struct RecentLogLayer;

impl<S: Subscriber> Layer<S> for RecentLogLayer {
    fn on_event(&self, line: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut event = Event::default();
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        event.time_us = since_epoch.as_micros().try_into().unwrap_or(u64::MAX);
        event.level = line.metadata().level().to_string();
        line.record(&mut Fields(&mut event));
        let mut events = EVENTS.lock().unwrap_or_else(PoisonError::into_inner);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event);
    }
}

struct Fields<'a>(&'a mut Event);

impl Visit for Fields<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.fields.insert(field.name().into(), value.chars().take(FIELD_CHARS_MAX).collect());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}
