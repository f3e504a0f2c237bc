//! The figures of a self-test.

use serde::Serialize;

use crate::output;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) passed: bool,
    pub(super) pool: String,
    pub(super) network: Option<String>,
    /// Only those that passed.
    pub(super) steps: Vec<Step>,
    /// How many of the steps are migrations. A test can pass with none.
    pub(super) migrations: usize,
    pub(super) skipped: Vec<Skipped>,
    pub(super) cleaned_up: bool,
    pub(super) duration_ms: u64,
    /// As `-o json` prints a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<serde_json::Value>,
}

/// A boot or a migration, and the checks after it.
#[derive(Debug, Default, Serialize)]
pub(super) struct Step {
    pub(super) machine: &'static str,
    /// `boot` or `migrate`.
    pub(super) action: &'static str,
    pub(super) from: Option<String>,
    pub(super) node: String,
    pub(super) total_ms: u64,
    pub(super) downtime_ms: Option<u64>,
    pub(super) disk_verified_bytes: u64,
    pub(super) gateway_ping_ms: Option<f64>,
    pub(super) peer_ping_ms: Option<f64>,
    pub(super) clock_offset_ms: i64,
    /// The uncertainty of the offset.
    pub(super) clock_error_ms: u64,
    pub(super) clock_step_ms: Option<i64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Skipped {
    pub(super) node: String,
    pub(super) reason: String,
}

impl Report {
    pub(super) fn table(&self) -> String {
        let headings = [
            "MACHINE",
            "STEP",
            "TOTAL",
            "DOWNTIME",
            "DISK",
            "GATEWAY",
            "PEER",
            "CLOCK OFFSET",
            "CLOCK STEP",
        ];
        let mut lines = Vec::new();
        if !self.steps.is_empty() {
            lines.push(output::columns(headings, self.steps.iter().map(Step::row)) + "\n");
        }
        lines.extend(self.skipped.iter().map(|it| format!("skipped {}: {}", it.node, it.reason)));
        if self.network.is_none() {
            lines.push("skipped the network check".to_owned());
        }
        let has_peer = self.steps.iter().any(|step| step.peer_ping_ms.is_some());
        if self.passed && self.migrations == 0 {
            lines.push("skipped the migrations: no other node can run the guests".to_owned());
        } else if self.passed && self.network.is_some() && !has_peer {
            lines.push("skipped the ping between nodes: it needs both machine types".to_owned());
        }
        let verdict = match (self.passed, self.migrations) {
            (false, _) => "did not pass",
            (true, 0) => "passed without migrations",
            (true, _) => "passed",
        };
        let took = output::duration_ms(self.duration_ms);
        lines.push(format!("the self-test {verdict} on pool {} ({took})", self.pool));
        lines.join("\n")
    }
}

impl Step {
    fn row(&self) -> [String; 9] {
        let cell = |text: Option<String>| output::or_dash(&text.unwrap_or_default());
        let ping = |ms: Option<f64>| cell(ms.map(|ms| format!("{ms:.2} ms")));
        let step = match &self.from {
            Some(from) => format!("{from} to {}", self.node),
            None => format!("boot on {}", self.node),
        };
        [
            self.machine.to_owned(),
            step,
            output::duration_ms(self.total_ms),
            cell(self.downtime_ms.map(output::duration_ms)),
            format!("{} ok", output::size(self.disk_verified_bytes)),
            ping(self.gateway_ping_ms),
            ping(self.peer_ping_ms),
            format!("{:+} ±{} ms", self.clock_offset_ms, self.clock_error_ms),
            cell(self.clock_step_ms.map(|ms| format!("{ms:+} ms"))),
        ]
    }
}
