//! Mapped and changed ranges, which `thin_delta` reads from a snapshot of the pool's metadata.

use std::io::{self, BufRead, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proto_internal::Reason;

use super::{CHUNK_BYTES, Result, ThinPool, lock};
use crate::StorageError;
use crate::block::Program;

pub(super) const TOOLS_PACKAGE: &str = "thin-provisioning-tools";

/// What turns one volume into another. Ranges are in bytes, ascending and merged. They are whole
/// chunks, so the last one may end beyond the volume's device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delta {
    pub written: Vec<Range<u64>>,
    pub unmapped: Vec<Range<u64>>,
}

impl ThinPool {
    /// The chunks that a volume has, as in [`Delta`]. Covers every write that has completed.
    pub fn mapped(&self, name: &str) -> Result<Vec<Range<u64>>> {
        Ok(self.compare(name, name, &["same"])?.written)
    }

    pub fn changed(&self, old: &str, new: &str) -> Result<Delta> {
        self.compare(old, new, &["different", "right_only"])
    }

    /// `written` lists the elements of the output that count as written.
    fn compare(&self, old: &str, new: &str, written: &[&str]) -> Result<Delta> {
        let program = find_program()?;
        let _reader = lock(&self.shared.reader);
        let state = self.enter()?;
        let ids = [self.id(&state.names, old)?, self.id(&state.names, new)?];
        let metadata = self.lower()?.metadata;
        self.release_metadata_snapshot()?;
        self.send("reserve_metadata_snap")?;
        drop(state);
        // The program first reads the live superblock, which the kernel may be writing.
        let attempt = || run(&program, &metadata, ids, written, CHUNK_BYTES);
        let delta = attempt().or_else(|_| attempt());
        self.release_metadata_snapshot()?;
        delta.map_err(StorageError::io("running thin_delta for", &self.directory))
    }

    /// A snapshot that was left behind keeps deleted data allocated.
    pub(super) fn release_stale_snapshot(&self) -> Result<()> {
        let Ok(_reader) = self.shared.reader.try_lock() else { return Ok(()) };
        self.release_metadata_snapshot()
    }

    fn release_metadata_snapshot(&self) -> Result<()> {
        let report = self.read_report()?;
        if report.has_metadata_snapshot && report.is_writable() {
            self.send("release_metadata_snap")?;
        }
        Ok(())
    }
}

pub(super) fn find_program() -> Result<PathBuf> {
    Program::new("thin_delta", TOOLS_PACKAGE).find().ok_or_else(|| {
        let message = format!(
            "the program `thin_delta` is missing on this node: install the package {TOOLS_PACKAGE}"
        );
        StorageError::refused(Reason::PackageMissing, message)
    })
}

/// Reads the output as it comes: that of a large, fragmented volume has hundreds of megabytes.
pub(super) fn run(
    program: &Path,
    metadata: &Path,
    ids: [usize; 2],
    written: &[&str],
    chunk_bytes: u64,
) -> io::Result<Delta> {
    let (output, writer) = io::pipe()?;
    let mut command = Command::new(program);
    command
        .arg("--metadata-snap")
        .args([format!("--snap1={}", ids[0]), format!("--snap2={}", ids[1])])
        .arg(metadata)
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer);
    let mut child = subprocess::Child::spawn(command)?;
    let delta = parse(BufReader::new(output), written, chunk_bytes);
    let status = child.wait()?;
    let delta = delta?;
    if status.success() { Ok(delta) } else { Err(io::Error::other(status.to_string())) }
}

/// Any unknown line is an error, because a range that is missed would not be copied.
fn parse(output: impl BufRead, written: &[&str], chunk_bytes: u64) -> io::Result<Delta> {
    let (mut delta, mut is_complete) = (Delta::default(), false);
    for line in output.lines() {
        let line = line?;
        let unexpected = || io::Error::other(format!("it printed `{}`", line.trim()));
        let element = line.split_whitespace().next().unwrap_or("").trim_matches(['<', '>']);
        let ranges = match element {
            _ if written.contains(&element) => &mut delta.written,
            "left_only" => &mut delta.unmapped,
            "" | "superblock" | "diff" | "same" | "/diff" | "/superblock" => {
                is_complete |= element == "/superblock";
                continue;
            }
            _ => return Err(unexpected()),
        };
        let range = range(&line, chunk_bytes).ok_or_else(unexpected)?;
        match ranges.last_mut() {
            Some(last) if last.end > range.start => return Err(unexpected()),
            Some(last) if last.end == range.start => last.end = range.end,
            _ => ranges.push(range),
        }
    }
    if is_complete { Ok(delta) } else { Err(io::Error::other("its output is incomplete")) }
}

fn range(line: &str, chunk_bytes: u64) -> Option<Range<u64>> {
    let bytes = |attribute: &str| {
        let (chunks, _) = line.split_once(attribute)?.1.split_once('"')?;
        chunks.parse::<u64>().ok()?.checked_mul(chunk_bytes)
    };
    let start = bytes(" begin=\"")?;
    Some(start..start.checked_add(bytes(" length=\"")?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITTEN: [&str; 2] = ["different", "right_only"];
    const OUTPUT: &str = r#"<superblock uuid="" time="1" transaction="0" data_block_size="128">
  <diff left="1" right="0">
    <left_only begin="0" length="1"/>
    <different begin="1" length="2"/>
    <right_only begin="3" length="1"/>
    <same begin="4" length="4"/>
    <left_only begin="8" length="2"/>
    <right_only begin="33554431" length="1"/>
  </diff>
</superblock>"#;

    #[test]
    fn ranges_are_merged_and_in_bytes() {
        let bytes = |chunks: Range<u64>| chunks.start * CHUNK_BYTES..chunks.end * CHUNK_BYTES;
        let delta = parse(OUTPUT.as_bytes(), &WRITTEN, CHUNK_BYTES).unwrap();
        assert_eq!(delta.written, [1..4, 33_554_431..33_554_432].map(bytes));
        assert_eq!(delta.unmapped, [0..1, 8..10].map(bytes));
        let larger = parse(OUTPUT.as_bytes(), &WRITTEN, 4 * CHUNK_BYTES).unwrap();
        assert_eq!(larger.unmapped, [0..4, 32..40].map(bytes));
    }

    #[test]
    fn output_that_is_cut_off_unknown_or_unordered_is_refused() {
        for (good, bad) in [("</superblock>", ""), ("different", "moved"), ("33554431", "2")] {
            assert!(
                parse(OUTPUT.replace(good, bad).as_bytes(), &WRITTEN, CHUNK_BYTES).is_err(),
                "{good}"
            );
        }
    }
}
