//! The fio jobs, and their results.

use anyhow::{Context, bail};
use serde_json::Value;

/// One fio job, and the figure that is taken from its result.
pub(super) struct Job {
    pub(super) name: &'static str,
    pub(super) options: &'static str,
    /// A JSON pointer into the job's result.
    figure: &'static str,
    /// What the figure is divided by.
    unit: f64,
}

pub(super) const JOBS: [Job; 4] = [
    Job {
        name: "4 KiB synchronous write, ms",
        options: "--rw=randwrite --bs=4k --sync=dsync",
        figure: "/write/lat_ns/mean",
        unit: 1e6,
    },
    Job {
        name: "4 KiB writes/s, depth 16",
        options: "--rw=randwrite --bs=4k --iodepth=16",
        figure: "/write/iops",
        unit: 1.0,
    },
    Job {
        name: "4 KiB reads/s, depth 16",
        options: "--rw=randread --bs=4k --iodepth=16",
        figure: "/read/iops",
        unit: 1.0,
    },
    Job {
        name: "1 MiB writes, MiB/s",
        options: "--rw=write --bs=1M --iodepth=2",
        figure: "/write/bw_bytes",
        unit: 1_048_576.0,
    },
];

/// The index of the sequential writes in [`JOBS`].
pub(super) const SEQUENTIAL: usize = 3;

impl Job {
    pub(super) fn figure(&self, result: &Value) -> anyhow::Result<f64> {
        match result.pointer(self.figure).and_then(Value::as_f64) {
            Some(value) if value > 0.0 && result["error"] == 0 => Ok(value / self.unit),
            _ => bail!("fio reported an error, or no {}: {result}", self.figure),
        }
    }
}

/// The array of the jobs' results in fio's output, which may begin with warnings.
pub(super) fn results(text: &str) -> anyhow::Result<Value> {
    let json = &text[text.find('{').unwrap_or(0)..];
    let mut all: Value = serde_json::from_str(json).with_context(|| text.to_owned())?;
    Ok(all["jobs"].take())
}
