//! The usage of a VM or a node as text, for `list`, `show` and `top`.

use proto::v1::ResourceUsage;

use crate::output::size;

/// The cells CPU, DISK R/W, NET RX/TX and UPTIME of a list. Disk and network are totals.
pub(crate) fn cells(usage: Option<&ResourceUsage>, cpus: u32) -> [String; 4] {
    let Some(usage) = usage else { return ["-"; 4].map(str::to_owned) };
    [
        cpu(usage, cpus),
        format!("{}/{}", short(usage.disk_read_bytes), short(usage.disk_written_bytes)),
        format!("{}/{}", short(usage.network_received_bytes), short(usage.network_sent_bytes)),
        duration(usage.uptime_s),
    ]
}

/// The values of the fields `cpu used`, `disk i/o`, `network i/o` and `uptime`; empty without a sample.
pub(crate) fn fields(usage: Option<&ResourceUsage>, cpus: u32) -> [String; 4] {
    let Some(usage) = usage else { return Default::default() };
    let flow =
        |verb: &str, bytes: u64, rate: u64| format!("{} {verb} ({}/s)", size(bytes), size(rate));
    [
        format!("{}; {} in total", cpu(usage, cpus), duration(usage.cpu_time_ms / 1000)),
        format!(
            "{}, {}",
            flow("read", usage.disk_read_bytes, usage.disk_read_bytes_s),
            flow("written", usage.disk_written_bytes, usage.disk_written_bytes_s)
        ),
        format!(
            "{}, {}",
            flow("received", usage.network_received_bytes, usage.network_received_bytes_s),
            flow("sent", usage.network_sent_bytes, usage.network_sent_bytes_s)
        ),
        duration(usage.uptime_s),
    ]
}

/// The load in percent of `cpus` CPUs.
pub(crate) fn cpu(usage: &ResourceUsage, cpus: u32) -> String {
    let tenths = usage.cpu_milli / u64::from(cpus.max(1));
    format!("{}.{}%", tenths / 10, tenths % 10)
}

/// `1.5G`: a size in one word, in binary units.
pub(crate) fn short(bytes: u64) -> String {
    size(bytes).replace(' ', "").replace("iB", "")
}

/// `45s`, `12m`, `3h5m`, `2d4h`.
pub(crate) fn duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h{}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_shown_in_single_words_and_in_full() {
        let usage = ResourceUsage {
            uptime_s: 11_100,
            cpu_milli: 1_010,
            cpu_time_ms: 59_999,
            disk_read_bytes: 3 << 29,
            disk_read_bytes_s: 4096,
            disk_written_bytes: 12,
            network_received_bytes: 1 << 20,
            network_sent_bytes: 2048,
            ..ResourceUsage::default()
        };
        assert_eq!(cells(Some(&usage), 4), ["25.2%", "1.5G/12B", "1M/2K", "3h5m"]);
        let [cpu, disk, ..] = fields(Some(&usage), 4);
        assert_eq!(cpu, "25.2%; 59s in total");
        assert_eq!(disk, "1.5 GiB read (4 KiB/s), 12 B written (0 B/s)");
        assert_eq!(cells(None, 4), ["-"; 4]);
    }
}
