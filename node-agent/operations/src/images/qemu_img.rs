//! Converts a disk to raw with a confined `qemu-img`.
//!
//! Every file and driver is named in the options, so `qemu-img` probes no format and follows no
//! name inside an image.

use std::os::unix::fs::FileTypeExt;

use serde_json::{Value, json};

use super::confined::Program;
use super::format::SECTOR;
use super::input::invalid;
use super::job::{Job, SIZE_MAX};
use super::{Staged, io_failure};
use crate::failure::Failure;

pub(super) const QEMU_IMG: Program = Program { name: "qemu-img", package: "qemu-utils" };

/// A disk as `qemu-img` opens it.
#[derive(Debug)]
pub(super) struct Source<'a> {
    pub(super) name: &'a str,
    pub(super) options: Value,
    /// The files that `options` names.
    pub(super) files: Vec<&'a Staged>,
}

/// The options of a file.
pub(super) fn file(staged: &Staged) -> Value {
    let is_device = staged.file().metadata().is_ok_and(|it| it.file_type().is_block_device());
    let driver = if is_device { "host_device" } else { "file" };
    json!({"driver": driver, "filename": staged.descriptor_path(), "locking": "off"})
}

/// The options of an image without a parent.
pub(super) fn image(driver: &str, staged: &Staged) -> Value {
    let mut options = json!({"driver": driver, "file": file(staged)});
    match driver {
        "qcow" | "qcow2" | "qed" | "vmdk" => options["backing"] = Value::Null,
        // The size that follows from the disk's geometry may cut off its end.
        "vpc" => options["force_size_calc"] = json!("current_size"),
        _ => {}
    }
    options
}

impl Source<'_> {
    fn driver(&self) -> &str {
        self.options["driver"].as_str().unwrap_or_default()
    }

    /// Returns the disk's size. Refuses an image that has data beyond the end of the file `data`,
    /// which `qemu-img` would read as zeros.
    pub(super) fn measure(&self, job: Job<'_>, data: &Staged) -> Result<u64, Failure> {
        let file_bytes = data.size().map_err(io_failure)?.next_multiple_of(SECTOR);
        let options = format!("json:{}", self.options);
        let arguments = ["map", "--output=json", "-f", self.driver(), options.as_str()];
        let mut size = 0;
        QEMU_IMG.spawn(self.name, &arguments, &self.files, None)?.lines(|line| {
            job.progress.report("checking", self.name, size, None)?;
            // A JSON array with one range on each line.
            let range = line.trim_matches(['[', ']', ',']);
            let Ok(range) = serde_json::from_str::<Value>(range) else { return Ok(()) };
            let number = |key: &str| range[key].as_u64().unwrap_or(0);
            let is_stored = range["data"].as_bool() == Some(true) && range["offset"].is_u64();
            if is_stored && number("offset").saturating_add(number("length")) > file_bytes {
                return Err(invalid(self.name, "it is truncated: download or copy it again"));
            }
            size = number("start").saturating_add(number("length"));
            if size > SIZE_MAX {
                return Err(invalid(self.name, "its disk is larger than the limit of 64 TiB"));
            }
            Ok(())
        })?;
        Ok(size)
    }

    pub(super) fn convert(&self, job: Job<'_>, size: u64) -> Result<Staged, Failure> {
        let raw = job.stage_disk(size)?;
        let (options, target) = (format!("json:{}", self.options), raw.descriptor_path());
        let mut arguments = vec!["convert", "-p", "-f", self.driver(), "-O", "raw"];
        if raw.is_volume() {
            arguments.extend(["-n", "--target-is-zero"]);
        }
        arguments.extend([options.as_str(), target.as_str()]);
        let mut percent = 0;
        QEMU_IMG.spawn(self.name, &arguments, &self.files, Some(&raw))?.lines(|line| {
            // "    (25.00/100%)"
            let whole = line.trim_start_matches([' ', '(']).split('.').next();
            percent = whole.and_then(|whole| whole.parse::<u64>().ok()).unwrap_or(percent).min(100);
            raw.check_room().map_err(io_failure)?;
            job.progress.report("converting", self.name, size / 100 * percent, Some(size))
        })?;
        Ok(raw)
    }
}
