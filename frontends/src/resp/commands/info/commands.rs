//! The INFO sections about commands: `commandstats` and `latencystats`.

use std::fmt::{self, Write};

use crate::resp::shared::ServerState;

/// Writes the calls and the time of each command since CONFIG RESETSTAT.
pub(super) fn write_calls(shared: &ServerState, text: &mut String) -> fmt::Result {
    for (name, calls) in shared.metrics.commands.called() {
        let (done, rejected) = (calls.done.value(), calls.rejected.value());
        if done == 0 && rejected == 0 {
            continue;
        }
        let usec = calls.time_ns.value().div_ceil(1_000);
        write!(
            text,
            "cmdstat_{name}:calls={done},usec={usec},usec_per_call={:.2},\
             rejected_calls={rejected},failed_calls={}\r\n",
            usec as f64 / done.max(1) as f64,
            calls.failed.value(),
        )?;
    }
    Ok(())
}

/// Writes the configured percentiles of each command's duration.
pub(super) fn write_percentiles(shared: &ServerState, text: &mut String) -> fmt::Result {
    let (commands, percentiles) = (&shared.metrics.commands, shared.parameters.percentiles());
    if !commands.tracks_latency() || percentiles.is_empty() {
        return Ok(());
    }
    for (name, calls) in commands.called() {
        let Some(latency) = calls.latency() else { continue };
        let field = |it: &f64| format!("p{it}={:.3}", latency.percentile_ns(*it) as f64 / 1e3);
        let fields: Vec<_> = percentiles.iter().map(field).collect();
        write!(text, "latency_percentiles_usec_{name}:{}\r\n", fields.join(","))?;
    }
    Ok(())
}
